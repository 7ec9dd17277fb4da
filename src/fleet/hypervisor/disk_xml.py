"""The disks of fleet's guests in libvirt's domain XML."""

from dataclasses import dataclass
from pathlib import Path
from typing import Final
from xml.etree import ElementTree as ET

from fleet.hypervisor.xml_parts import add
from fleet.model.disks import DEFAULT_POOL, ROOT

ROOT_TARGET: Final = "vda"
SEED_TARGET: Final = "vdb"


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
    return disk


def element_of(domain: ET.Element, name: str) -> ET.Element | None:
    if name == ROOT:
        return domain.find(f"devices/disk/target[@dev='{ROOT_TARGET}']/..")
    return next((disk for disk in domain.iterfind("devices/disk") if disk.findtext("serial") == name), None)


def disk_files_in(domain: ET.Element) -> tuple[DiskFile, ...]:
    """A live definition lacks the disks that its guest has released or not yet got."""
    files = []
    for name, pool in {ROOT: DEFAULT_POOL}.items():
        element = element_of(domain, name)
        if element is None:
            continue
        base = _attribute(element, "backingStore/source", "file")
        file = DiskFile(
            name=name,
            pool=pool,
            path=Path(_attribute(element, "source", "file")),
            target=_attribute(element, "target", "dev"),
            base=Path(base) if base else None,
            direct_io=_attribute(element, "driver", "cache") == "none",
        )
        files.append(file)
    return tuple(files)


def _attribute(parent: ET.Element, path: str, name: str) -> str:
    element = parent.find(path)
    return "" if element is None else element.get(name, "")
