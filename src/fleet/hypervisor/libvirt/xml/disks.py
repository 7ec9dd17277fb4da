"""The disks of fleet's guests in libvirt's domain XML.

The metadata lists each disk with its size and pool. A data disk's element has its name as the serial.
"""

import json
from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass
from pathlib import Path
from string import ascii_lowercase
from typing import Final
from xml.etree import ElementTree as ET

from fleet.hypervisor.libvirt.xml.elements import add, metadata_of
from fleet.model.disks import DEFAULT_POOL, ROOT, Disk, disks_from_json, with_root

ROOT_TARGET: Final = "vda"
SEED_TARGET: Final = "vdb"
DATA_TARGETS: Final = tuple(f"vd{letter}" for letter in ascii_lowercase[2:])


@dataclass(frozen=True, slots=True, kw_only=True)
class DiskFile:
    name: str = ROOT
    pool: str = DEFAULT_POOL
    path: Path
    target: str = ROOT_TARGET  # libvirt's name for the disk; the guest may call it otherwise
    base: Path | None = None  # its backing file
    direct_io: bool = True

    @property
    def format(self) -> str:
        return self.path.suffix[1:]


def disk_element(file: DiskFile) -> ET.Element:
    disk = ET.Element("disk", type="file", device="disk")
    driver = add(disk, "driver", name="qemu", type=file.format, discard="unmap")
    if file.direct_io:
        driver.set("cache", "none")
    add(disk, "source", file=str(file.path))
    if file.base is not None:
        # Naming the base protects it from eviction while the guest is off, and libvirt need not probe for it.
        base = add(disk, "backingStore", type="file")
        add(base, "format", type=file.base.suffix[1:])
        # libvirt would hand the file to QEMU's user, and one guest's QEMU could then change the image of all.
        add(add(base, "source", file=str(file.base)), "seclabel", model="dac", relabel="no")
        add(base, "backingStore")
    elif file.format == "qcow2":
        add(disk, "backingStore")  # the end of the chain: neither libvirt nor QEMU follows a name in the file
    add(disk, "target", dev=file.target, bus="virtio")
    if file.name != ROOT:
        add(disk, "serial", text=file.name)
    return disk


def element_of(domain: ET.Element, name: str) -> ET.Element | None:
    if name == ROOT:
        return domain.find(f"devices/disk/target[@dev='{ROOT_TARGET}']/..")
    return next((disk for disk in domain.iterfind("devices/disk") if disk.findtext("serial") == name), None)


def disk_files_in(domain: ET.Element) -> tuple[DiskFile, ...]:
    """A live definition lacks the disks that its guest has released or not yet got."""
    files = []
    for disk in listed_disks(metadata_of(domain)):
        element = element_of(domain, disk.name)
        if element is None:
            continue
        base = _attribute(element, "backingStore/source", "file")
        file = DiskFile(
            name=disk.name,
            pool=disk.pool,
            path=Path(_attribute(element, "source", "file")),
            target=_attribute(element, "target", "dev"),
            base=Path(base) if base else None,
            direct_io=_attribute(element, "driver", "cache") == "none",
        )
        files.append(file)
    return tuple(files)


def listed_disks(metadata: Mapping[str, str]) -> tuple[Disk, ...]:
    return with_root(int(metadata.get("disk_gb", 0)), disks_from_json(json.loads(metadata.get("data_disks", "[]"))))


def list_disks(metadata: dict[str, str], disks: Iterable[Disk]) -> None:
    root, *data_disks = disks
    metadata["disk_gb"] = str(root.size_gb)
    metadata.pop("data_disks", None)
    if data_disks:
        metadata["data_disks"] = json.dumps([asdict(disk) for disk in data_disks])


def put_disk(domain: ET.Element, disk: Disk, path: Path, *, direct_io: bool = True) -> None:
    """Add a data disk to a stored definition, or record the new size of a disk that it has."""
    metadata = metadata_of(domain)
    disks = {listed.name: listed for listed in listed_disks(metadata)} | {disk.name: disk}
    list_disks(metadata, disks.values())
    if element_of(domain, disk.name) is None:
        taken = {target.get("dev") for target in domain.iterfind("devices/disk/target")}
        free = next(target for target in DATA_TARGETS if target not in taken)
        file = DiskFile(name=disk.name, pool=disk.pool, path=path, target=free, direct_io=direct_io)
        [devices] = domain.findall("devices")
        devices.append(disk_element(file))


def drop_disk(domain: ET.Element, name: str) -> None:
    metadata = metadata_of(domain)
    list_disks(metadata, [disk for disk in listed_disks(metadata) if disk.name != name])
    element = element_of(domain, name)
    if element is not None:
        [devices] = domain.findall("devices")
        devices.remove(element)


def _attribute(parent: ET.Element, path: str, name: str) -> str:
    element = parent.find(path)
    return "" if element is None else element.get(name, "")
