"""What the operator wants to offer, what the host has, and why the two differ."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import NamedTuple

from fleet.model.hardware.device_file import DeviceEntry
from fleet.sysfs.host_use import read_host_uses
from fleet.sysfs.pci import PciFunction, read_bus
from fleet.sysfs.topology import Cell, read_cells, read_slow_cpus


@dataclass(frozen=True, slots=True, kw_only=True)
class Setup:
    cpus: frozenset[int] = frozenset()
    entries: Sequence[DeviceEntry] = ()
    counted: Collection[str] = ()  # the names of the node's custom resources
    gpus: Collection[str] | None = ()  # the addresses of its GPUs; None: unknown
    simulated: bool = False  # fleet's guests have no threads to confine


@dataclass(frozen=True, slots=True)
class HostFacts:
    cells: Sequence[Cell]
    bus: Mapping[str, PciFunction] = field(default_factory=dict)
    uses: Mapping[str, str] = field(default_factory=dict)  # why the host needs a device, by address
    slow_cpus: frozenset[int] = frozenset()


class Problem(NamedTuple):
    """Its text becomes an event whenever it changes, so it has no figure that varies."""

    text: str
    is_invalid: bool = True  # False: the configuration is right, but a guest is in the way or a step is still due


def read_host(root: Path, *, with_devices: bool) -> HostFacts:
    host = HostFacts(read_cells(root), slow_cpus=read_slow_cpus(root))
    return replace(host, bus=read_bus(root), uses=read_host_uses(root)) if with_devices else host
