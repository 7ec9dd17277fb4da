"""The cores, huge pages and devices of a node and of an instance."""

from collections.abc import Mapping, Sequence

from pydantic import Field

from fleet.api.schemas import NullIfEmpty, ResponseModel
from fleet.model.capacity.resources import CELL_MEMORY, CORES, LOCKED_MEMORY
from fleet.model.capacity.supply import Supply
from fleet.model.hardware.hardware import Assignment, DeviceGroup, core_of, is_device, page_size_of
from fleet.services.monitoring.hardware_map import Holder


class ResourceSum(ResponseModel):
    total: int
    used: int


class HolderAnswer(ResponseModel):
    instance: str
    name: str
    namespace: str
    amount: int
    incoming: bool = Field(description="The instance is moving to this node")


class HardwarePart(ResponseModel):
    """Amounts are threads, MiB or devices."""

    total: int = Field(description="0: it is held, but no longer offered")
    used: int
    holders: list[HolderAnswer]


class CoreAnswer(HardwarePart):
    cpus: list[int] = Field(description="The host's numbers of its threads")


class PagePoolAnswer(HardwarePart):
    size_mb: int


class DeviceAnswer(ResponseModel):
    name: str = Field(description="The resource that a request names")
    address: str = Field(description="On the host's PCI bus")
    kind: str = Field(description="The vendor and device id, such as `8086:154c`")


class DeviceGroupAnswer(HardwarePart):
    """The devices of one IOMMU group, which go to one instance."""

    devices: list[DeviceAnswer]
    kept_for: NullIfEmpty = Field(description="Only this namespace gets them until their release; `?`: none does")


class CellAnswer(ResponseModel):
    number: int | None = Field(description="null for the last entry, if parts belong to no known NUMA cell")
    cores: list[CoreAnswer] = Field([])
    memory: HardwarePart | None = Field(None, description="For dedicated guests without huge pages")
    huge_pages: list[PagePoolAnswer] = Field([])
    device_groups: list[DeviceGroupAnswer] = Field([])


class NodeHardware(ResponseModel):
    cells: list[CellAnswer]
    locked_memory: HardwarePart | None = Field(description="Outside huge pages; it is never overcommitted")
    problems: list[str] = Field(description="Why the node withholds hardware, and which guests are bound to a cell")


class InstanceHardware(ResponseModel):
    cell: int | None = Field(description="The NUMA cell of its memory; null without cores and pages")
    cores: list[list[int]] = Field(description="The host's CPU numbers of each core")
    devices: list[DeviceAnswer]


def node_hardware(parts: Mapping[Supply, Sequence[Holder]], problems: Sequence[str]) -> NodeHardware:
    cells: dict[int | None, CellAnswer] = {}
    locked_memory = None
    for part, holders in parts.items():
        if part.name == LOCKED_MEMORY:
            locked_memory = HardwarePart.of(part, holders=holders)
            continue
        cell = cells.setdefault(part.cell, CellAnswer.model_validate({"number": part.cell}))
        if part.name == CORES:
            cell.cores.append(CoreAnswer.of(part, holders=holders, cpus=core_of(part)))
        elif part.name == CELL_MEMORY:
            cell.memory = HardwarePart.of(part, holders=holders)
        elif is_device(part):
            devices = _devices(DeviceGroup.of(part))
            cell.device_groups.append(DeviceGroupAnswer.of(part, holders=holders, devices=devices))
        else:
            cell.huge_pages.append(PagePoolAnswer.of(part, holders=holders, size_mb=page_size_of(part)))
    for cell in cells.values():  # the ledger sorts them as text
        cell.cores.sort(key=lambda core: core.cpus)
        cell.huge_pages.sort(key=lambda pool: pool.size_mb)
    ordered = sorted(cells.values(), key=lambda cell: (cell.number is None, cell.number))
    return NodeHardware(cells=ordered, locked_memory=locked_memory, problems=list(problems))


def instance_hardware(assignment: Assignment) -> InstanceHardware:
    devices = [device for group in assignment.groups for device in _devices(group)]
    return InstanceHardware.of(assignment, devices=devices)


def _devices(group: DeviceGroup) -> list[DeviceAnswer]:
    return [DeviceAnswer.of(device, name=group.name) for device in group.devices]
