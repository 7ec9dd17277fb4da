"""The cores, pages and devices of a simulated host, and the check that no two guests use the same."""

from fleet.model.domains.driver_errors import Fault, HypervisorError
from fleet.model.hardware.hardware import Assignment, CellOffer, DeviceGroup, HardwareOffer, PagePool, PciDevice
from tests.overlap.violation import Violation

DEVICE = "nvme"
CELL_MB = 1024  # in huge pages, and as much outside them
REQUESTS = {
    "dedicated": {"dedicated": True},
    "paged": {"huge_pages_mb": 2},
    "device": {"custom_resources": {DEVICE: 1}},
    "all": {"dedicated": True, "huge_pages_mb": 2, "custom_resources": {DEVICE: 1}},
}
REFITS = ("dedicated=0", "dedicated=1", "huge_pages_mb=0", "huge_pages_mb=2", f"{DEVICE}=0", f"{DEVICE}=1", "cpus=3")


def offer_of(layout: str) -> HardwareOffer:
    """Two cells with two cores and one device each. All hosts use the same numbers, so a stale definition collides."""
    threads = 1 if layout == "no-smt" else 2
    first_cpu = 20 if layout == "renumbered" else 10
    cells = []
    for number in range(2):
        firsts = (first_cpu + 2 * number, first_cpu + 2 * number + 1)
        group = DeviceGroup(DEVICE, (PciDevice(f"0000:0{number}:00.0", "1b36:0010"),))
        cell = CellOffer(
            number=number,
            memory_mb=CELL_MB,
            cores=() if layout == "bare" else tuple((first, first + 4)[:threads] for first in firsts),
            pools=() if layout == "bare" or (layout, number) == ("fewer-pages", 0) else (PagePool(2, CELL_MB // 2),),
            groups=() if layout == "bare" else (group,),
            shared_threads=2,
        )
        cells.append(cell)
    return HardwareOffer(cells=tuple(cells))


def require_present(offer: HardwareOffer | None, hardware: Assignment) -> None:
    cells = offer.cells if offer else ()
    if missing := set(hardware.groups) - {group for cell in cells for group in cell.groups}:
        raise HypervisorError(Fault.DEVICE_MISSING, f"the host lacks {missing}")
    if missing := set(hardware.cores) - {core for cell in cells for core in cell.cores}:
        raise HypervisorError(Fault.HARDWARE_CHANGED, f"the host lacks the cores {missing}")
    if hardware.page_size_mb and not any(cell.pools for cell in cells if cell.number == hardware.cell):
        raise HypervisorError(Fault.HARDWARE_CHANGED, f"cell {hardware.cell} has no huge pages")


def check_exclusive(host) -> None:
    users: dict[object, str] = {}
    for guest in host.guests.values():
        if guest.is_active:
            for part in (*guest.used_hardware.cpus, *guest.used_hardware.devices):
                if users.setdefault(part, guest.spec.name) != guest.spec.name:
                    both = f"{users[part]} and {guest.spec.name}"
                    raise Violation("two guests use one core or device", f"{both} have {part} of {host.name}")
