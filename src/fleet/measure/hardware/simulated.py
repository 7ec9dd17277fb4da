"""The cells, pages and network cards of a simulated node."""

from collections.abc import Mapping, Sequence

from fleet.measure.facts import NO_LOAD
from fleet.measure.hardware.facts import HostFacts
from fleet.measure.simulated_node import SimulatedNode
from fleet.model.hardware.device_file import DeviceEntry
from fleet.sysfs.pci import PciFunction
from fleet.sysfs.topology import CellPages


class SimulatedHardware:
    """The virtual functions of a name go to the cells in turn."""

    def __init__(self, node: SimulatedNode) -> None:
        self._node = node
        self._bus: dict[str, PciFunction] = {}
        self._entries = []
        for bus, (name, count) in enumerate(node.virtual_functions.items(), start=0x18):
            addresses = tuple(f"0000:{bus:02x}:{2 + index // 8:02x}.{index % 8}" for index in range(count))
            self._entries.append(DeviceEntry(name=name, addresses=addresses))
            for index, address in enumerate(addresses):
                self._bus[address] = PciFunction(
                    address=address,
                    kind="8086:154c",
                    class_code="0x020000",
                    cell=index % node.cells,
                    iommu_group=address,
                )

    def entries(self) -> Sequence[DeviceEntry]:
        return self._entries

    def host(self, *, with_devices: bool) -> HostFacts:
        return HostFacts(self._node.topology(), self._bus)

    def pages(self) -> Sequence[CellPages]:
        return self._node.pages()

    def promised_pages(self) -> Mapping[int, int]:
        return {}

    def load(self, cpus: frozenset[int]) -> tuple[float, ...]:
        return NO_LOAD  # the load of a simulated machine leaves dedicated guests out already
