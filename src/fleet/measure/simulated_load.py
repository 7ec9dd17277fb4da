"""A model of a host's scheduler, which gives a simulated node the load of the guests that it holds."""

from collections.abc import Mapping

from fleet.model.nodes.load import CPU_DIGITS, GuestLoad, NodeLoad


def share_cpus(threads: float, demands: Mapping[str, float], base: float = 0) -> tuple[NodeLoad, dict[str, GuestLoad]]:
    """`demands` are the threads that each guest would use, and `base` those of the host itself.

    If they exceed `threads`, all get the same part of their demand and wait for the rest.
    """
    wanted = sum(demands.values())
    granted = threads / (wanted + base) if wanted + base > threads else 1.0

    def served(demand: float) -> GuestLoad:
        return GuestLoad(round(demand * granted, CPU_DIGITS), round(demand * (1 - granted), CPU_DIGITS))

    together = served(wanted)
    node = NodeLoad(
        cpu_capacity=threads,
        cpu_busy=served(wanted + base).cpu_use,
        guests_cpu_use=together.cpu_use,
        guests_cpu_wait=together.cpu_wait,
    )
    return node, {uuid: served(demand) for uuid, demand in demands.items()}
