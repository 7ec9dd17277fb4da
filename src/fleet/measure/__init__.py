"""Measuring a node. A figure that cannot be measured is left out and the failure is reported; it is never zero."""

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from fleet.measure.facts import Paths, Reservations
    from fleet.measure.gpu_file import read_gpu_file
    from fleet.measure.gpus import MachineGpus, this_driver
    from fleet.measure.simulated import SimulatedFleet
    from fleet.measure.simulated_node import SimulatedNode, nodes_from, read_nodes
    from fleet.measure.this_machine import ThisMachine
else:

    def __getattr__(name: str) -> object:
        """Import these on first use: the reconciler needs only one module of this package."""
        modules = ("facts", "this_machine", "gpu_file", "gpus", "simulated_node", "simulated")
        for module in modules if name in __all__ else ():
            names = vars(import_module(f"{__name__}.{module}"))
            if name in names:
                return names[name]
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


__all__ = [
    "MachineGpus",
    "Paths",
    "Reservations",
    "SimulatedFleet",
    "SimulatedNode",
    "ThisMachine",
    "nodes_from",
    "read_gpu_file",
    "read_nodes",
    "this_driver",
]
