"""A stand-in for the kernel's view of PCI devices. The test machines have no GPU and no IOMMU."""

from pathlib import Path

from tests.support.hosts.sysfs_tree import SysfsTree

GPU = "0x030200"
AUDIO = "0x040300"
USB = "0x0c0330"
NIC = "0x020000"
BRIDGE = "0x060400"


def add_device(root: Path, address: str, class_code: str, driver: str = "", *, group: int | None = None) -> None:
    """Without `group`, the host has no IOMMU."""
    tree = SysfsTree(root, {0: [(0,)]})
    tree.device(address, "10de:20b0", class_code=class_code, driver=driver, group=group, iommu=group is not None)
