"""Who owns a guest's files on shared storage.

libvirt hands a guest's files to QEMU's user at a start, and to root at a stop or after a failed start. On shared
storage, one host could so take the disk from a guest that runs on another. The worker therefore opens the files to
QEMU's group, and tells libvirt to leave alone every file that QEMU can use as it is.
"""

import os
import stat
from contextlib import suppress
from pathlib import Path
from typing import Any, Final
from xml.etree import ElementTree as ET

from fleet.hypervisor.libvirt.host import Host
from fleet.storage.pool import QemuUser

NVRAM_SOURCE_SINCE_LIBVIRT: Final = 8_005_000  # before, the UEFI variables could not have a label
_GROUP_ACCESS: Final = stat.S_IRGRP | stat.S_IWGRP
_OWNER_ACCESS: Final = stat.S_IRUSR | stat.S_IWUSR


def keep_owners(xml: str, folder: Path, host: Host) -> str:
    """Open the definition's files in the guest's folder to QEMU, and label those for which that has worked."""
    if host.qemu_user is None:  # libvirt changes no owners
        return xml
    domain = ET.fromstring(without_labels(xml, folder))  # noqa: S314 - fleet or libvirt wrote it
    if host.libvirt_version >= NVRAM_SOURCE_SINCE_LIBVIRT:
        for nvram in domain.iterfind("os/nvram"):
            if nvram.text and Path(nvram.text).parent == folder:
                nvram.set("type", "file")
                ET.SubElement(nvram, "source", file=nvram.text)
                nvram.text = None
    for source in _sources(domain, folder):
        if _open_to(host.qemu_user, Path(source.attrib["file"])):
            ET.SubElement(source, "seclabel", model="dac", relabel="no")
    return ET.tostring(domain, encoding="unicode")


def without_labels(xml: str, folder: Path) -> str:
    """Undo `keep_owners`, for a node that has its own copy of the files."""
    domain = ET.fromstring(xml)  # noqa: S314 - fleet or libvirt wrote it
    sources = _sources(domain, folder)
    for source in sources:
        source[:] = [part for part in source if part.tag != "seclabel" or part.get("model") != "dac"]
    for nvram in domain.iterfind("os/nvram"):
        if (variables := nvram.find("source")) is not None and variables in sources:
            nvram.remove(variables)
            nvram.attrib.pop("type", None)
            nvram.text = variables.get("file")
    return ET.tostring(domain, encoding="unicode")


def renew_labels(lib: Any, domain: Any, folder: Path, host: Host) -> None:
    """Prepare the start of a stopped guest. Its disk may have been replaced, or defined by an earlier release."""
    if host.qemu_user is None or domain.isActive():
        return
    xml = domain.XMLDesc(lib.VIR_DOMAIN_XML_INACTIVE)
    renewed = keep_owners(xml, folder, host)
    if _labelled(renewed, folder) != _labelled(xml, folder):
        domain.connect().defineXML(renewed)


def _sources(domain: ET.Element, folder: Path) -> list[ET.Element]:
    sources = [*domain.iterfind("devices/disk/source[@file]"), *domain.iterfind("os/nvram/source[@file]")]
    return [source for source in sources if Path(source.attrib["file"]).parent == folder]


def _labelled(xml: str, folder: Path) -> set[str]:
    sources = _sources(ET.fromstring(xml), folder)  # noqa: S314 - fleet or libvirt wrote it
    return {source.attrib["file"] for source in sources if source.find("seclabel[@relabel='no']") is not None}


def _open_to(qemu: QemuUser, path: Path) -> bool:
    """Return whether QEMU can now read and write the file."""
    with suppress(OSError):
        found = path.stat()
        if found.st_uid == qemu.uid:
            return found.st_mode & _OWNER_ACCESS == _OWNER_ACCESS
        if found.st_gid != qemu.gid:
            os.chown(path, -1, qemu.gid)  # only the owner may, and only as a member of that group
        if found.st_mode & _GROUP_ACCESS != _GROUP_ACCESS:
            path.chmod(found.st_mode | _GROUP_ACCESS)
        return True
    return False
