"""The disks of fleet's guests in libvirt's domain XML.

The metadata lists each disk with its size and pool. A data disk's element has its name as the serial.
The root disk's element has an alias on SATA (`disk_bus.py`), and the first target on virtio.
"""

import json
import re
from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass
from pathlib import Path
from string import ascii_lowercase
from typing import Final
from xml.etree import ElementTree as ET

from fleet.hypervisor.libvirt.xml.elements import add, metadata_of, remove
from fleet.hypervisor.libvirt.xml.rate_limits import put_limits
from fleet.model.disks import DEFAULT_POOL, ROOT, Disk, disks_from_json, with_root
from fleet.model.domains.driver_errors import refused
from fleet.storage.volume import Volume

ROOT_TARGET: Final = "vda"
SEED_TARGET: Final = "vdb"
DATA_TARGETS: Final = tuple(f"vd{letter}" for letter in ascii_lowercase[2:])


@dataclass(frozen=True, slots=True, kw_only=True)
class DefinedDisk:
    name: str = ROOT
    pool: str = DEFAULT_POOL
    volume: Volume
    target: str = ROOT_TARGET  # libvirt's name for the disk; the guest may call it otherwise


def with_disk_names(message: str, disks: Iterable[DefinedDisk]) -> str:
    """Replace libvirt's `disk vdb` by the name that the user knows."""
    names = {disk.target: disk.name for disk in disks}
    return re.sub(r"(?<=\bdisk )'?(\w+)'?", lambda match: names.get(match[1], match[0]), message)


def disk_element(disk: DefinedDisk) -> ET.Element:
    element = ET.Element("disk", type=_type_of(disk.volume), device="disk")
    add(element, "driver", name="qemu", type=disk.volume.format, discard="unmap")
    set_volume(element, disk.volume)
    add(element, "target", dev=disk.target, bus="virtio")
    if disk.name != ROOT:
        add(element, "serial", text=disk.name)
    return element


def seed_element(seed: Path) -> ET.Element:
    """No CD-ROM: Debian's cloud kernel has no driver for its controller."""
    element = ET.Element("disk", type="file", device="disk")
    add(element, "driver", name="qemu", type="raw")
    add(element, "source", file=str(seed))
    add(element, "target", dev=SEED_TARGET, bus="virtio")
    add(element, "readonly")
    return element


def set_volume(element: ET.Element, volume: Volume) -> None:
    """Point a disk's element at this volume. Its target and address stay."""
    remove(element, "source", "backingStore")
    [driver] = element.findall("driver")
    if volume.network_source is not None:
        # QEMU takes a clone for wholly allocated. A mirror stays thin only if its source has this option.
        driver.set("detect_zeroes", "unmap")
    elif element.get("type") == "network":
        driver.attrib.pop("detect_zeroes", None)
    element.set("type", _type_of(volume))
    driver.set("type", volume.format)
    set_direct_io(element, is_direct=volume.direct_io)
    element.append(_source_of(volume))
    if volume.base is not None:
        # Naming the base protects it from eviction while the guest is off, and libvirt need not probe for it.
        base = add(element, "backingStore", type="file")
        add(base, "format", type=volume.base.suffix[1:])
        # libvirt would hand the file to QEMU's user, and one guest's QEMU could then change the image of all.
        add(add(base, "source", file=str(volume.base)), "seclabel", model="dac", relabel="no")
        add(base, "backingStore")
    elif volume.format == "qcow2":
        add(element, "backingStore")  # the end of the chain: neither libvirt nor QEMU follows a name in the file


def set_direct_io(element: ET.Element, *, is_direct: bool) -> None:
    """Another cache mode is an operator's choice, and stays."""
    [driver] = element.findall("driver")
    if is_direct:
        driver.attrib.setdefault("cache", "none")
    elif driver.get("cache") == "none":
        del driver.attrib["cache"]
        driver.attrib.pop("io", None)  # native I/O must be direct


def with_buffered_disks(xml: str, names: Iterable[str]) -> str:
    domain = ET.fromstring(xml)  # noqa: S314 - libvirt wrote it
    for name in names:
        if (element := element_of(domain, name)) is not None:
            set_direct_io(element, is_direct=False)
    return ET.tostring(domain, encoding="unicode")


def with_network_access(xml: str, access_by_pool: Mapping[str, str]) -> str:
    """Give the network disks the credentials of a node. The text stays as it is if they have them."""
    domain = ET.fromstring(xml)  # noqa: S314 - libvirt wrote it
    has_changed = False
    for disk in listed_disks(metadata_of(domain)):
        element = element_of(domain, disk.name)
        source = None if element is None else element.find("source[@protocol]")
        if source is None or disk.pool not in access_by_pool:
            continue
        for wanted in ET.fromstring(access_by_pool[disk.pool]):  # noqa: S314 - a pool wrote it
            for present in source.iterfind(wanted.tag):
                if present.attrib != wanted.attrib:
                    present.attrib = wanted.attrib
                    has_changed = True
    return ET.tostring(domain, encoding="unicode") if has_changed else xml


def volume_element(volume: Volume) -> ET.Element:
    """Describe the target of a block copy."""
    element = ET.Element("disk", type=_type_of(volume))
    add(element, "driver", type=volume.format)
    element.append(_source_of(volume))
    return element


def location_in(element: ET.Element) -> str:
    """Return the `Volume.location` of a disk or a mirror."""
    return _attribute(element, "source", "file") or _attribute(element, "source", "name")


def alias_of(name: str) -> str:
    return f"ua-fleet-disk-{name}"


def free_target(domain: ET.Element, targets: Iterable[str]) -> str:
    taken = {target.get("dev") for target in domain.iterfind("devices/disk/target")}
    for target in targets:
        if target not in taken:
            return target
    raise refused("devices that were added to the guest's definition leave no room for its disks")


def root_target(domain: ET.Element) -> str:
    root = element_of(domain, ROOT)
    return ROOT_TARGET if root is None else _attribute(root, "target", "dev")


def element_of(domain: ET.Element, name: str) -> ET.Element | None:
    if name == ROOT:
        on_sata = domain.find(f"devices/disk/alias[@name='{alias_of(ROOT)}']/..")
        return domain.find(f"devices/disk/target[@dev='{ROOT_TARGET}']/..") if on_sata is None else on_sata
    return next((disk for disk in domain.iterfind("devices/disk") if disk.findtext("serial") == name), None)


def disks_in(domain: ET.Element) -> tuple[DefinedDisk, ...]:
    """A live definition lacks the disks that its guest has released or not yet got."""
    disks = []
    for disk in listed_disks(metadata_of(domain)):
        element = element_of(domain, disk.name)
        if element is not None:
            target = _attribute(element, "target", "dev")
            disks.append(DefinedDisk(name=disk.name, pool=disk.pool, volume=_volume_in(element), target=target))
    return tuple(disks)


def listed_disks(metadata: Mapping[str, str]) -> tuple[Disk, ...]:
    data_disks = disks_from_json(json.loads(metadata.get("data_disks", "[]")))
    return with_root(int(metadata.get("disk_gb", 0)), data_disks, metadata.get("pool", DEFAULT_POOL))


def list_disks(metadata: dict[str, str], disks: Iterable[Disk]) -> None:
    root, *data_disks = disks
    metadata["disk_gb"] = str(root.size_gb)
    metadata.pop("pool", None)
    if root.pool != DEFAULT_POOL:
        metadata["pool"] = root.pool
    metadata.pop("data_disks", None)
    if data_disks:
        metadata["data_disks"] = json.dumps([asdict(disk) for disk in data_disks])


def put_disk(domain: ET.Element, disk: Disk, volume: Volume) -> None:
    """Add a data disk to a stored definition, or record the new size of a disk that it has."""
    metadata = metadata_of(domain)
    disks = {listed.name: listed for listed in listed_disks(metadata)} | {disk.name: disk}
    list_disks(metadata, disks.values())
    if element_of(domain, disk.name) is None:
        defined = DefinedDisk(name=disk.name, pool=disk.pool, volume=volume, target=free_target(domain, DATA_TARGETS))
        [devices] = domain.findall("devices")
        devices.append(disk_element(defined))
        put_limits(domain)


def drop_disk(domain: ET.Element, name: str) -> None:
    metadata = metadata_of(domain)
    list_disks(metadata, [disk for disk in listed_disks(metadata) if disk.name != name])
    element = element_of(domain, name)
    if element is not None:
        [devices] = domain.findall("devices")
        devices.remove(element)


def _type_of(volume: Volume) -> str:
    return "file" if volume.network_source is None else "network"


def _source_of(volume: Volume) -> ET.Element:
    if volume.network_source is None:
        return ET.Element("source", file=volume.location)
    return ET.fromstring(volume.network_source)  # noqa: S314 - a pool or libvirt wrote it


def _volume_in(element: ET.Element) -> Volume:
    base = _attribute(element, "backingStore/source", "file")
    network_source = element.find("source[@protocol]")
    return Volume(
        location=location_in(element),
        format=_attribute(element, "driver", "type"),
        base=Path(base) if base else None,
        direct_io=_attribute(element, "driver", "cache") == "none",
        network_source=None if network_source is None else ET.tostring(network_source, encoding="unicode").strip(),
    )


def _attribute(parent: ET.Element, path: str, name: str) -> str:
    element = parent.find(path)
    return "" if element is None else element.get(name, "")
