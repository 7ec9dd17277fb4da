"""The tablet and the CD-ROM drives in libvirt's domain XML (`model/virtual_hardware.py`).

Each has an alias, so that fleet leaves alone the devices that an operator has added.
"""

from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple
from xml.etree import ElementTree as ET

from fleet.hypervisor.libvirt.host import AARCH64, Host
from fleet.hypervisor.libvirt.xml.elements import add, remove
from fleet.hypervisor.libvirt.xml.tpm import put_tpm
from fleet.model.virtual_hardware import VirtualHardware

DRIVE_TARGETS: Final = ("sde", "sdf")  # the last two of a SATA controller's six ports; the others stay free for disks
_TABLET_ALIAS: Final = "ua-fleet-tablet"

CdromFiles = Sequence[Path | None]  # by drive, from drive 1 on; a drive beyond the end is empty


class ColdDevices(NamedTuple):
    """What a guest cannot get or lose while it runs."""

    tablet: bool
    drives: bool


def cold_devices_in(domain: ET.Element) -> ColdDevices:
    return ColdDevices(tablet=_device(domain, _TABLET_ALIAS) is not None, drives=drive_in(domain, 1) is not None)


def drive_alias(drive: int) -> str:
    """QEMU knows the device by this name too."""
    return f"ua-fleet-drive{drive}"


def drive_in(domain: ET.Element, drive: int) -> ET.Element | None:
    return _device(domain, drive_alias(drive))


def cdrom_in(drive: ET.Element) -> Path | None:
    source = drive.find("source[@file]")
    return None if source is None else Path(source.attrib["file"])


def put_virtual_hardware(domain: ET.Element, wanted: VirtualHardware, cdroms: CdromFiles, host: Host) -> None:
    """Complete a new definition, or update a stored one. A device that stays keeps its address."""
    [devices] = domain.findall("devices")
    present = cold_devices_in(domain)
    if wanted.tablet and not present.tablet:
        _add_tablet(devices)
    if present.tablet and not wanted.tablet:
        _remove_device(devices, _TABLET_ALIAS)
    if wanted.drives and not present.drives:
        _add_drives(domain, devices, host)
    if present.drives and not wanted.drives:
        _remove_drives(domain, devices)
    put_tpm(domain, wanted=wanted.tpm)
    cdrom_by_drive = dict(enumerate(cdroms, start=1))
    for number in range(1, len(DRIVE_TARGETS) + 1):
        drive = drive_in(domain, number)
        if drive is not None and cdrom_in(drive) != cdrom_by_drive.get(number):
            set_cdrom(drive, cdrom_by_drive.get(number), host)


def set_cdrom(drive: ET.Element, cdrom: Path | None, host: Host) -> None:
    """The tray is closed afterwards."""
    remove(drive, "source", "backingStore", "driver")
    add(drive, "driver", name="qemu", type="raw")
    [target] = drive.findall("target")
    target.attrib.pop("tray", None)
    if cdrom is None:
        return
    # Without the policy, a missing file would fail every start, wake-up and migration of the guest.
    source = add(drive, "source", file=str(cdrom), startupPolicy="optional")
    if host.qemu_user is not None:
        # libvirt would hand the file to QEMU's user, and one guest's QEMU could then change the CD-ROM of all.
        add(source, "seclabel", model="dac", relabel="no")


def _add_tablet(devices: ET.Element) -> None:
    """On USB, because an installer has no virtio drivers."""
    remove(devices, "controller[@model='none']")
    if devices.find("controller[@type='usb']") is None:
        add(devices, "controller", type="usb", model="qemu-xhci")
    add(add(devices, "input", type="tablet", bus="usb"), "alias", name=_TABLET_ALIAS)


def _add_drives(domain: ET.Element, devices: ET.Element, host: Host) -> None:
    bus = "sata"
    if host.arch == AARCH64:  # its machine has no SATA
        bus = "scsi"
        if devices.find("controller[@type='scsi']") is None:
            add(devices, "controller", type="scsi", model="virtio-scsi")
    for number, target in enumerate(DRIVE_TARGETS, start=1):
        drive = add(devices, "disk", type="file", device="cdrom")
        add(drive, "target", dev=target, bus=bus)
        add(drive, "readonly")
        add(drive, "alias", name=drive_alias(number))
        set_cdrom(drive, None, host)
    # The firmware passes over a blank disk. So an installer starts, and its reboot reaches the installed system.
    for system in domain.iterfind("os[boot]"):
        if system.find("boot[@dev='cdrom']") is None:
            add(system, "boot", dev="cdrom")


def _remove_drives(domain: ET.Element, devices: ET.Element) -> None:
    for number in range(1, len(DRIVE_TARGETS) + 1):
        _remove_device(devices, drive_alias(number))
    if devices.find("disk[@device='cdrom']") is None:
        remove(domain, "os/boot[@dev='cdrom']")


def _remove_device(devices: ET.Element, alias: str) -> None:
    for device in devices.findall(f"*/alias[@name='{alias}']/.."):
        devices.remove(device)


def _device(domain: ET.Element, alias: str) -> ET.Element | None:
    return domain.find(f"devices/*/alias[@name='{alias}']/..")
