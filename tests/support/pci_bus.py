"""A stand-in for the kernel's view of PCI devices. The test machines have no GPU and no IOMMU."""

from pathlib import Path

GPU = "0x030200"
AUDIO = "0x040300"
USB = "0x0c0330"
NIC = "0x020000"
BRIDGE = "0x060400"


def add_device(bus: Path, address: str, kind: str, driver: str = "", *, group: int | None = None) -> None:
    """Add a device below `bus / "devices"`."""
    device = bus / "devices" / address
    device.mkdir(parents=True)
    (device / "class").write_text(f"{kind}\n")
    if driver:
        (device / "driver").symlink_to(bus / "drivers" / driver)
    if group is not None:
        members = bus / "iommu_groups" / str(group) / "devices"
        members.mkdir(parents=True, exist_ok=True)
        (members / address).symlink_to(device)
        (device / "iommu_group").symlink_to(members.parent)
