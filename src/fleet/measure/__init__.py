"""Measuring a node. A figure that cannot be measured is left out and the failure is reported; it is never zero."""

from fleet.measure.facts import Paths, Reservations
from fleet.measure.gpu_file import read_gpu_file
from fleet.measure.gpus import MachineGpus, this_driver
from fleet.measure.simulated import SimulatedFleet
from fleet.measure.simulated_node import SimulatedNode, nodes_from, read_nodes
from fleet.measure.this_machine import ThisMachine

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
