"""Adopted domains: another tool defined them, so their disks can be anywhere."""

import os
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any
from xml.etree import ElementTree as ET

from fleet.hypervisor.contract import refused
from fleet.hypervisor.domain_xml import NAMESPACE, read_definition
from fleet.hypervisor.image_file import GIB


def mark(lib: Any, domain: Any, folder: Path, names: Mapping[str, str]) -> None:
    definition = read_definition(domain.XMLDesc(0))
    if definition.domain.owned:
        return
    if not domain.isPersistent():
        raise refused(f"domain {domain.name()} is transient and would vanish when it stops; use virsh define")
    size = sum(domain.blockInfo(disk)[0] for disk in local_disks(folder, definition.disks))
    marks = {"uuid": domain.UUIDString(), **names, "disk_gb": str(-(-size // GIB))}
    element = ET.tostring(ET.Element("instance", marks, adopted="yes"), encoding="unicode")
    flags = lib.VIR_DOMAIN_AFFECT_CONFIG | (lib.VIR_DOMAIN_AFFECT_LIVE if domain.isActive() else 0)
    domain.setAutostart(0)
    domain.setMetadata(lib.VIR_DOMAIN_METADATA_ELEMENT, element, "fleet", NAMESPACE, flags)


def local_disks(folder: Path, disks: Iterable[str]) -> dict[str, int]:
    """Return the used blocks of each disk on the file system that makes up the node's disk capacity."""
    found = {}
    for disk in disks:
        with suppress(OSError):  # an inaccessible disk stays foreign use
            if disk.startswith("/") and (stat := Path(disk).stat()).st_dev == folder.stat().st_dev:
                found[disk] = stat.st_blocks
    return found


def delete_disks(lib: Any, domain: Any) -> dict[str, str]:
    """Return the disks that were kept, each with the reason."""
    connection, definition = domain.connect(), read_definition(domain.XMLDesc(0))
    users: dict[str, str] = {}
    for one in connection.listAllDomains(0):
        if one.UUID() != domain.UUID():
            other = read_definition(one.XMLDesc(0))
            users |= {os.path.realpath(str(path)): other.domain.name for path in (*other.files, *other.disks)}
    if domain.isActive():
        domain.destroy()
    kept = {}
    for disk in definition.disks:
        if user := users.get(os.path.realpath(disk)):
            kept[disk] = f"domain {user} uses it too"
        elif Path(disk) not in definition.files:
            kept[disk] = "it is not a local file"
        else:
            with suppress(lib.libvirtError):  # only libvirt may write to a storage pool
                connection.storageVolLookupByPath(disk).delete(0)
                continue
            try:
                Path(disk).unlink(missing_ok=True)
            except OSError as error:
                kept[disk] = str(error.strerror)
    return kept
