"""When a node is under pressure. CPU and memory are judged apart, and the state is kept among the node's metrics.

| state   | a sample speaks for a change if                          | it changes after              |
|---------|----------------------------------------------------------|-------------------------------|
| calm    | the node is short                                        | `PRESSURE_SECONDS`            |
| pressed | the node is below half the threshold, or lacks a figure  | `ENDING_SHARE` of that time   |

Such a sample adds the time since the previous one to a count, and any other takes it off. A gap clears the count.
"""

from collections.abc import Iterable, Mapping
from typing import Any, Final

from fleet.model.config.cluster_config import ClusterConfig
from fleet.model.nodes.figures import whole_or_none
from fleet.model.nodes.load import GuestLoad, NodeLoad

CAUSES: Final = ("cpu", "memory")
FLAGS: Final = {cause: f"under_{cause}_pressure" for cause in CAUSES}
COUNTS: Final = {cause: f"{cause}_pressure_change_ms" for cause in CAUSES}
STATE_METRICS: Final = frozenset({*FLAGS.values(), *COUNTS.values()})
ENDING_LEVEL: Final = 0.5
ENDING_SHARE: Final = 0.4
GAP_SECONDS: Final = 180
# If the other guests together want no more, the most starved one is alone on its node.
OTHER_GUESTS_THREADS: Final = 0.25


def short_of_cpu(
    load: NodeLoad, config: ClusterConfig, level: float = 1.0, guests: Iterable[GuestLoad] = ()
) -> bool | None:
    """Whether guests wait for each other while their CPUs are busy; None if unknown.

    `level` scales the threshold of the wait. `guests` are read only if the node's own figures show a shortage.
    """
    if load.guests_cpu_use is None or load.guests_cpu_wait is None or load.cpu_busy is None or not load.cpu_capacity:
        return None
    wanted = load.guests_cpu_use + load.guests_cpu_wait
    is_busy = 100 * load.cpu_busy >= config.pressure_cpu_busy_percent * load.cpu_capacity
    guests_wait = 100 * load.guests_cpu_wait >= level * config.pressure_cpu_wait_percent * wanted
    return is_busy and guests_wait and wanted - _wanted_by_most_starved(guests) > OTHER_GUESTS_THREADS


def _wanted_by_most_starved(guests: Iterable[GuestLoad]) -> float:
    """One busy vCPU is assumed at least, which also serves if the guests have no figures."""
    guest = max(guests, key=lambda guest: guest.cpu_wait or 0.0, default=GuestLoad())
    return max(1.0, (guest.cpu_use or 0.0) + (guest.cpu_wait or 0.0))


def short_of_memory(load: NodeLoad, config: ClusterConfig, level: float = 1.0) -> bool | None:
    """Whether tasks stall for memory or the host swaps in; None if both are unknown. `level` scales the thresholds."""
    signs = []
    if load.pressure_memory is not None:
        signs.append(100 * load.pressure_memory >= level * config.pressure_memory_percent)
    if load.swap_in_bytes_per_second is not None:
        signs.append(load.swap_in_bytes_per_second >= level * config.pressure_swap_in_mb * 1024**2)
    return any(signs) if signs else None


def causes_of(metrics: Mapping[str, Any]) -> tuple[str, ...]:
    """Return what the node is pressed for, by its stored metrics."""
    return tuple(cause for cause, flag in FLAGS.items() if metrics.get(flag) is True)


def advance(
    old: Mapping[str, Any],
    load: NodeLoad,
    elapsed_seconds: float,
    config: ClusterConfig,
    guests: Iterable[GuestLoad] = (),
) -> dict[str, Any]:
    """Return the `STATE_METRICS` after a sample. A calm node has none."""
    state: dict[str, Any] = {}
    step_ms = round(1000 * max(elapsed_seconds, 0))
    for cause in CAUSES:
        is_pressed = old.get(FLAGS[cause]) is True
        level = ENDING_LEVEL if is_pressed else 1.0
        is_short = short_of_cpu(load, config, level, guests) if cause == "cpu" else short_of_memory(load, config, level)
        looks_pressed = bool(is_short)
        count_ms = whole_or_none(old.get(COUNTS[cause])) or 0
        if elapsed_seconds > GAP_SECONDS:
            count_ms = 0
        elif looks_pressed == is_pressed:
            count_ms -= step_ms
        else:
            count_ms += step_ms
            if count_ms >= 1000 * config.pressure_seconds * (ENDING_SHARE if is_pressed else 1):
                is_pressed = looks_pressed
                count_ms = 0
        if is_pressed:
            state[FLAGS[cause]] = True
        if count_ms > 0:
            state[COUNTS[cause]] = count_ms
    return state
