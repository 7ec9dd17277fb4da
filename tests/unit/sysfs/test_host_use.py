"""Which devices the host uses itself."""

import os
from pathlib import Path

import pytest

from fleet.sysfs.host_use import has_ipv4_address, read_host_uses
from tests.support.hosts.sysfs_tree import BUS, SysfsTree

DISK = "0000:3b:00.0"
CARD = "0000:18:00.0"


@pytest.mark.parametrize("multipath", [False, True])
@pytest.mark.parametrize(
    ("file", "content", "use"),
    [
        ("proc/self/mountinfo", "26 1 NUMBER / /boot rw - vfat /dev/root rw", "is mounted at /boot"),
        ("sys/fs/btrfs/5e1f/devices/nvme1n1p1", "", "is mounted"),
        ("proc/swaps", "/dev/nvme1n1p1 partition 1024 0 -2", "is swap space"),
        ("sys/class/block/nvme1n1p1/holders/dm-0/dm/name", "vg-root", "is part of vg-root"),
        ("sys/class/block/nvme1n1p1/holders/md0/dev", "9:0", "is part of md0"),
        ("proc/spl/kstat/zfs/tank/state", "ONLINE", "is part of the ZFS pool tank"),
    ],
)
def test_disk_in_use_names_only_its_controller(tmp_path, multipath, file, content, use):
    tree = SysfsTree(tmp_path)
    number = tree.nvme_disk(DISK, 1, multipath=multipath)
    tree.nvme_disk("0000:3c:00.0", 11, multipath=multipath)
    tree.write(f"run/udev/data/b{number}", "E:ID_FS_LABEL=tank\nE:ID_FS_TYPE=zfs_member")
    assert read_host_uses(tmp_path) == {}

    tree.write(file, content.replace("NUMBER", number))

    assert read_host_uses(tmp_path) == {DISK: f"nvme1n1p1 {use}"}


@pytest.mark.parametrize(("mode", "is_used"), [("rb", False), ("wb", True), ("r+b", True)])
def test_raw_disk_is_in_use_while_a_process_can_write_to_it(tmp_path, mode, is_used):
    """This process is real, and /dev/zero stands in for the disk."""
    SysfsTree(tmp_path).link("sys/class/block/zero", f"{BUS}/{DISK}/block/zero")
    process = Path(f"/proc/{os.getpid()}")
    (tmp_path / "proc").mkdir(exist_ok=True)
    (tmp_path / "proc/7").symlink_to(process)
    use = f"zero is open in the process {(process / 'comm').read_text().strip()}"

    with Path("/dev/zero").open(mode):
        assert read_host_uses(tmp_path) == ({DISK: use} if is_used else {})
    assert read_host_uses(tmp_path) == {}


def test_device_with_a_driver_in_user_space_is_in_use(tmp_path):
    tree = SysfsTree(tmp_path)
    tree.link(f"sys/bus/pci/drivers/uio_pci_generic/{DISK}", f"{BUS}/{DISK}")
    tree.link(f"sys/bus/pci/drivers/vfio-pci/{CARD}", f"{BUS}/{CARD}")

    assert read_host_uses(tmp_path) == {DISK: "it is bound to uio_pci_generic, as for DPDK or SPDK"}


def test_virtual_function_that_is_merely_up_is_not_in_use(tmp_path):
    tree = SysfsTree(tmp_path)
    idle, bridged, addressed = tree.card(CARD, 3)
    tree.interface(CARD, "eno1", up=True)
    tree.interface(idle, "v0", up=True, ipv6="fe80")
    tree.interface(bridged, "v1", upper="br0")
    tree.interface(addressed, "v2", ipv6="2001")
    assert read_host_uses(tmp_path) == {
        CARD: "eno1 is up",
        bridged: "v1 carries br0",
        addressed: "v2 has an IP address",
    }


def test_ipv4_addresses_come_from_the_kernel():
    assert has_ipv4_address("lo")
    assert not has_ipv4_address("absent0")
