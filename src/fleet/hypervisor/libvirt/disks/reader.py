"""The paused domain through which disks are read that no guest has open: it is off, or lacks them for now.

The worker may lack permission to read the disk, and starting the guest would consume its saved memory.

libvirt keeps a log for each name and an AppArmor profile for each uuid that it has ever started, and only root can
remove them. So the readers of a guest always have the same names, and the uuid follows from the name.
"""

from collections.abc import Iterable, Sequence
from typing import Any, Final, NamedTuple
from uuid import UUID, uuid5
from xml.etree import ElementTree as ET

from fleet.hypervisor.libvirt.disks.opening import prepare_opening
from fleet.hypervisor.libvirt.xml.disks import DefinedDisk, disks_in, set_direct_io
from fleet.model.domains.driver_errors import unfit_request
from fleet.storage.guests import GuestStorage

READER_PREFIX: Final = "fleet-fork-"  # such domains are not listed
_UUID_NAMESPACE: Final = UUID("7c1f0b0e-5a43-4f0c-9d55-3e6f1a8b2c47")


class OpenDisks(NamedTuple):
    domain: Any  # the guest's or its reader
    disks: Sequence[DefinedDisk]


def defined_disks(lib: Any, guest: Any, names: Sequence[str]) -> list[DefinedDisk]:
    """Return these disks from the stored definition, which also has those that a running guest lacks."""
    stored = ET.fromstring(guest.XMLDesc(lib.VIR_DOMAIN_XML_INACTIVE))  # noqa: S314 - libvirt wrote it
    by_name = {disk.name: disk for disk in disks_in(stored)}
    if missing := [name for name in names if name not in by_name]:
        raise unfit_request(f"the guest's domain has no disk {', '.join(missing)}")
    return [by_name[name] for name in names]


def open_disks(
    lib: Any,
    storage: GuestStorage,
    guest: Any,
    disks: Sequence[DefinedDisk],
    reader_name: str,
    cpus: str,
    *,
    title: str = "",
) -> list[OpenDisks]:
    """Find or start a process for each disk.

    No guest starts on the disks of a reader, so they match whichever moment is taken of the guest's.
    """
    attached = {}
    if guest.isActive():
        live = ET.fromstring(guest.XMLDesc(0))  # noqa: S314 - libvirt wrote it
        attached = {disk.name: disk for disk in disks_in(live)}
    opened = []
    if in_use := [attached[disk.name] for disk in disks if disk.name in attached]:
        opened.append(OpenDisks(guest, in_use))
    if idle := [disk for disk in disks if disk.name not in attached]:
        prepare_opening(lib, storage, guest, [disk.name for disk in idle])
        opened.append(OpenDisks(start_reader(lib, guest, idle, reader_name, cpus, title=title), idle))
    return opened


def start_reader(lib: Any, guest: Any, disks: Iterable[DefinedDisk], name: str, cpus: str, *, title: str = "") -> Any:
    """The reader ends with the connection. A `title` tells it from earlier and later ones of that name."""
    source = ET.fromstring(guest.XMLDesc(lib.VIR_DOMAIN_XML_INACTIVE))  # noqa: S314 - libvirt wrote it
    reader = ET.Element("domain", type="qemu")
    ET.SubElement(reader, "name").text = name
    ET.SubElement(reader, "uuid").text = reader_uuid(name)
    ET.SubElement(reader, "title").text = title
    ET.SubElement(reader, "memory", unit="MiB").text = "16"
    if cpus:
        ET.SubElement(reader, "vcpu", cpuset=cpus).text = "1"
    ET.SubElement(reader, "os").extend(source.findall("os/type"))
    devices = ET.SubElement(reader, "devices")
    for disk in disks:
        [element] = source.findall(f"devices/disk/target[@dev='{disk.target}']/..")
        element[:] = [part for part in element if part.tag not in {"address", "iotune"}]
        set_direct_io(element, is_direct=disk.volume.direct_io)
        devices.append(element)
    flags = lib.VIR_DOMAIN_START_PAUSED | lib.VIR_DOMAIN_START_AUTODESTROY
    return guest.connect().createXML(ET.tostring(reader, encoding="unicode"), flags)


def reader_uuid(name: str) -> str:
    return str(uuid5(_UUID_NAMESPACE, name))


def title_of(reader: Any) -> str | None:
    return ET.fromstring(reader.XMLDesc(0)).findtext("title")  # noqa: S314 - libvirt wrote it
