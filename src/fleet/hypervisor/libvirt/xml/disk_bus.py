"""Moving a guest's disks between virtio and SATA, in a definition without a process.

| port of the machine's controller | sda  | sdb to sdd | sde, sdf | of a second one: sdg | sdh to sdl |
|----------------------------------|------|------------|----------|----------------------|------------|
| holds                            | root | data disks | drives   | the seed             | data disks |

SATA has no read-only disk, so the seed is a CD-ROM there. It follows the drives, as libvirt boots the first CD-ROM.
"""

from collections.abc import Collection
from typing import Final
from xml.etree import ElementTree as ET

from fleet.hypervisor.libvirt.xml.disks import (
    DATA_TARGETS,
    ROOT_TARGET,
    SEED_TARGET,
    alias_of,
    element_of,
    free_target,
    listed_disks,
)
from fleet.hypervisor.libvirt.xml.elements import add, find_or_add, metadata_of, remove
from fleet.model.disks import ROOT
from fleet.model.guest_devices import DiskBus

_FIRST_TARGETS: Final = ("sda", "sdb", "sdc", "sdd")
_SECOND_TARGETS: Final = ("sdh", "sdi", "sdj", "sdk", "sdl")
_SEED_TARGET: Final = "sdg"
_SEED_ALIAS: Final = "ua-fleet-seed"
_SECOND_CONTROLLER: Final = "controller[@type='sata'][@index='1']"
# On the root bus, in a slot that libvirt reserves for nothing. By itself, it would add a bridge and renumber the ports.
_SECOND_SLOT: Final = "0x1c"


def is_on_sata(disk: ET.Element | None) -> bool:
    return disk is not None and disk.find("target[@bus='sata']") is not None


def sata_disks_in(domain: ET.Element) -> tuple[str, ...]:
    names = [disk.name for disk in listed_disks(metadata_of(domain))]
    return tuple(name for name in names if is_on_sata(element_of(domain, name)))


def put_disk_bus(domain: ET.Element, bus: DiskBus, virtio_disks: Collection[str] = ()) -> None:
    """Move the seed and all disks, apart from `virtio_disks`."""
    for disk in listed_disks(metadata_of(domain)):
        if bus is DiskBus.VIRTIO:
            _move_to_virtio(domain, disk.name)
        elif disk.name not in virtio_disks:
            move_to_sata(domain, disk.name)
    if bus is DiskBus.SATA:
        for seed in domain.findall(f"devices/disk[readonly]/target[@dev='{SEED_TARGET}']/.."):
            seed.set("device", "cdrom")
            _seat(seed, bus, _SEED_TARGET, _SEED_ALIAS)
            _add_second_controller(domain)
    else:
        for seed in domain.findall(f"devices/disk/alias[@name='{_SEED_ALIAS}']/.."):
            seed.set("device", "disk")
            _seat(seed, bus, SEED_TARGET)
        if domain.find("devices/disk/address[@type='drive'][@controller='1']") is None:
            remove(domain, f"devices/{_SECOND_CONTROLLER}")


def move_to_sata(domain: ET.Element, name: str) -> None:
    element = element_of(domain, name)
    if element is None or is_on_sata(element):
        return
    target = free_target(domain, (*_FIRST_TARGETS, *_SECOND_TARGETS))
    _seat(element, DiskBus.SATA, target, alias_of(name))
    if target in _SECOND_TARGETS:
        _add_second_controller(domain)


def _move_to_virtio(domain: ET.Element, name: str) -> None:
    element = element_of(domain, name)
    if element is not None and is_on_sata(element):
        _seat(element, DiskBus.VIRTIO, ROOT_TARGET if name == ROOT else free_target(domain, DATA_TARGETS))


def _seat(disk: ET.Element, bus: DiskBus, target: str, alias: str | None = None) -> None:
    """libvirt gives the disk a new address."""
    remove(disk, "address", "alias")
    find_or_add(disk, "target").attrib = {"dev": target, "bus": bus.value}
    if alias is not None:
        add(disk, "alias", name=alias)


def _add_second_controller(domain: ET.Element) -> None:
    [devices] = domain.findall("devices")
    if devices.find(_SECOND_CONTROLLER) is None:
        controller = add(devices, "controller", type="sata", index="1")
        add(controller, "address", type="pci", domain="0", bus="0", slot=_SECOND_SLOT, function="0")
