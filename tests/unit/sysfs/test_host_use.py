"""Which devices the host uses itself."""

import pytest

from fleet.sysfs.host_use import has_ipv4_address, read_host_uses
from tests.support.sysfs_tree import SysfsTree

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
