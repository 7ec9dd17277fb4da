"""Which PCI devices the host itself needs, for a disk or a network interface behind them."""

import fcntl
import os
import re
import socket
import struct
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from fleet.model.hardware.device_file import ADDRESS
from fleet.sysfs import ROOT
from fleet.sysfs.files import entries_of, target_of, text_of

IFF_UP: Final = 0x1
SIOCGIFADDR: Final = 0x8915
LINK_LOCAL_SCOPE: Final = "20"
USER_SPACE_DRIVERS: Final = ("uio_pci_generic", "igb_uio")  # unlike vfio-pci, they let libvirt take a device in use


def read_host_uses(root: Path) -> dict[str, str]:
    """Return one use for each such address, such as `nvme0n1p2 is mounted at /`."""
    uses: dict[str, str] = {}
    for device, use in (*_used_disks(root), *_used_interfaces(root), *_driven_from_user_space(root)):
        # A device's path has all that it depends on. A virtual function lies beside its card, not below it.
        for address in filter(ADDRESS.fullmatch, device.resolve().parts):
            uses.setdefault(address, use)
    return uses


def _used_disks(root: Path) -> Iterator[tuple[Path, str]]:
    blocks = root / "sys/class/block"
    mounts = [line.split() for line in text_of(root / "proc/self/mountinfo").splitlines()]
    mount_points = {fields[2]: fields[4] for fields in reversed(mounts)}
    swaps = {line.split()[0] for line in text_of(root / "proc/swaps").splitlines()}
    # These also show the mounts that a daemon's sandbox hides, and every member of a btrfs.
    patterns = ("ext4/*", "xfs/*", "f2fs/*", "btrfs/*/devices/*")
    mounted = {entry.name for pattern in patterns for entry in (root / "sys/fs").glob(pattern)}
    writers = _device_writers(root)
    for block in entries_of(blocks):
        number = text_of(block / "dev")
        if number in mount_points:
            use = f"is mounted at {mount_points[number]}"
        elif block.name in mounted:
            use = "is mounted"
        elif f"/dev/{block.name}" in swaps:
            use = "is swap space"
        elif holders := entries_of(block / "holders"):  # LVM, RAID, encryption or multipath
            use = f"is part of {text_of(holders[0] / 'dm/name') or holders[0].name}"
        elif pool := _imported_zfs_pool(root, number):
            use = f"is part of the ZFS pool {pool}"
        elif block.name in writers:  # such as a raw OSD of Ceph, or a foreign guest
            use = f"is open in the process {writers[block.name]}"
        else:
            continue
        paths = [block]
        # With native multipath, nvme0n1 is a virtual device. Its path through controller 3 is nvme0c3n1.
        if namespace := re.match(r"(nvme[0-9]+)(n[0-9]+)", block.name):
            paths += blocks.glob(f"{namespace[1]}c*{namespace[2]}")
        for path in paths:
            yield path, f"{block.name} {use}"


def _device_writers(root: Path) -> dict[str, str]:
    """Return a program that has it open for writing, by the name of a device. Readers such as udev come and go.

    Only root sees all processes. That suffices for the role and `fleet node check`, which vet the device file.
    """
    writers: dict[str, str] = {}
    for process in entries_of(root / "proc"):
        if not process.name.isdigit():
            continue
        with suppress(OSError):  # it has ended, or is another user's
            for descriptor in entries_of(process / "fd"):
                device = _written_device(process, descriptor)
                if device:
                    writers.setdefault(device, text_of(process / "comm"))
    return writers


def _written_device(process: Path, descriptor: Path) -> str | None:
    try:
        file = descriptor.readlink()
    except OSError:  # it was closed meanwhile
        return None
    if not file.is_relative_to("/dev"):
        return None
    flags = re.search(r"flags:\s+([0-7]+)", text_of(process / "fdinfo" / descriptor.name))
    return file.name if flags and int(flags[1], 8) & (os.O_WRONLY | os.O_RDWR) else None


def _driven_from_user_space(root: Path) -> Iterator[tuple[Path, str]]:
    for driver in USER_SPACE_DRIVERS:
        for entry in entries_of(root / "sys/bus/pci/drivers" / driver):
            if ADDRESS.fullmatch(entry.name):
                yield entry, f"it is bound to {driver}, as for DPDK or SPDK"


def _imported_zfs_pool(root: Path, device_number: str) -> str | None:
    """ZFS registers no holder, but udev has read the disk's label."""
    record = text_of(root / f"run/udev/data/b{device_number}")
    properties = dict(re.findall(r"^E:(\w+)=(.*)$", record, re.MULTILINE))
    pool: str | None = properties.get("ID_FS_LABEL")
    if pool and properties.get("ID_FS_TYPE") == "zfs_member" and (root / "proc/spl/kstat/zfs" / pool).is_dir():
        return pool
    return None


def _used_interfaces(root: Path) -> Iterator[tuple[Path, str]]:
    addresses = [line.split() for line in text_of(root / "proc/net/if_inet6").splitlines()]
    with_ipv6 = {name for *_, scope, _flags, name in addresses if scope != LINK_LOCAL_SCOPE}
    for interface in entries_of(root / "sys/class/net"):
        if not (interface / "device").exists():
            continue
        name = interface.name
        uppers = [target_of(link) for link in entries_of(interface) if link.name.startswith("upper_")]
        is_up = int(text_of(interface / "flags") or "0", 16) & IFF_UP
        if uppers:  # a bridge, a bond or a VLAN
            yield interface, f"{name} carries {uppers[0]}"
        elif name in with_ipv6 or (root == ROOT and has_ipv4_address(name)):
            yield interface, f"{name} has an IP address"
        elif is_up and not (interface / "device/physfn").exists():  # network managers bring up every new function
            yield interface, f"{name} is up"


def has_ipv4_address(interface: str) -> bool:
    """No file lists these by interface, and the daemons may not open netlink sockets."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as handle:
        try:
            fcntl.ioctl(handle, SIOCGIFADDR, struct.pack("40s", os.fsencode(interface)))
        except OSError:
            return False
    return True
