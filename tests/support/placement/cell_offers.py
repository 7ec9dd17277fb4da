"""Short descriptions of the hardware that nodes offer, for placement."""

from collections.abc import Mapping, Sequence

from fleet.model.capacity.resources import LOCKED_MEMORY
from fleet.model.capacity.supply import Supply
from fleet.model.hardware.hardware import CellOffer, DeviceGroup, HardwareOffer, PagePool, PciDevice

DEVICE = "nvme"


def cell(
    number: int,
    cores: int = 0,
    *,
    threads: int = 2,
    memory_mb: int = 16_384,
    pages_mb: Mapping[int, int] | None = None,
    groups: Sequence[int] = (),
) -> CellOffer:
    """`pages_mb` has the MiB by page size, and `groups` the number of devices in each IOMMU group."""
    firsts = range(100 * number, 100 * number + cores * threads, threads)
    return CellOffer(
        number=number,
        memory_mb=memory_mb,
        cores=tuple(tuple(range(first, first + threads)) for first in firsts),
        pools=tuple(PagePool(size_mb, total_mb // size_mb) for size_mb, total_mb in (pages_mb or {}).items()),
        groups=device_groups(number, groups),
        shared_threads=4,
    )


def device_groups(bus: int, sizes: Sequence[int]) -> tuple[DeviceGroup, ...]:
    def devices(slot: int, size: int) -> tuple[PciDevice, ...]:
        return tuple(PciDevice(f"0000:{bus:02x}:{slot:02x}.{function}", "144d:a808") for function in range(size))

    return tuple(DeviceGroup(DEVICE, devices(slot, size)) for slot, size in enumerate(sizes))


def supplies_of(*cells: CellOffer, lockable_mb: int = 60_000) -> tuple[Supply, ...]:
    return (*HardwareOffer(cells=cells).supplies(), Supply(LOCKED_MEMORY, lockable_mb))
