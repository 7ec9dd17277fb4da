"""Guests that fleet did not make. Their definition stays as it is, and their disks may be anywhere."""

from __future__ import annotations

import os
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Any
from xml.etree import ElementTree as ET

from fleet.hypervisor.contract import Fault, HypervisorError
from fleet.hypervisor.domain_xml import NAMESPACE, read_definition
from fleet.hypervisor.image_file import GIB


def mark(domain: Any, libvirt: Any, folder: Path, name: str, namespace: str) -> None:
    """Mark a domain as fleet's and turn its autostart off.

    Only disks on the file system of `folder` count for its size, because the node's disk capacity is that file system.
    """
    definition = read_definition(domain.XMLDesc(0))
    if definition.owned:
        return
    if not domain.isPersistent():
        detail = f"domain {domain.name()} is transient and would vanish when it stops; define it first (virsh define)"
        raise HypervisorError(Fault.REFUSED, detail)
    size = sum(domain.blockInfo(disk)[0] for disk in disks_beside(folder, definition.disks))
    marks = {"uuid": domain.UUIDString(), "name": name, "namespace": namespace, "disk_gb": str(-(-size // GIB))}
    element = ET.tostring(ET.Element("instance", marks, adopted="yes"), encoding="unicode")
    flags = libvirt.VIR_DOMAIN_AFFECT_CONFIG | (libvirt.VIR_DOMAIN_AFFECT_LIVE if domain.isActive() else 0)
    domain.setAutostart(0)
    domain.setMetadata(libvirt.VIR_DOMAIN_METADATA_ELEMENT, element, "fleet", NAMESPACE, flags)


def disks_beside(folder: Path, disks: Iterable[str]) -> dict[str, os.stat_result]:
    """Return the disks that are on the file system of `folder`. One that cannot be seen stays foreign use."""
    found = {}
    for disk in disks:
        with suppress(OSError):
            if disk.startswith("/") and (stat := Path(disk).stat()).st_dev == folder.stat().st_dev:
                found[disk] = stat
    return found


def delete_disks(connection: Any, domain: Any | None, libvirt: Any) -> dict[str, str]:
    """Stop a domain and delete its writable disks. Return the disks that stay, each with the reason."""
    if domain is None:
        return {}
    definition = read_definition(domain.XMLDesc(0))
    others = [read_definition(one.XMLDesc(0)) for one in connection.listAllDomains(0) if one.UUID() != domain.UUID()]
    users = {os.path.realpath(path): one.name for one in others for path in (*one.files, *map(Path, one.disks))}
    if domain.isActive():
        domain.destroy()
    kept = {}
    for disk in definition.disks:
        if user := users.get(os.path.realpath(disk)):
            kept[disk] = f"domain {user} uses it too"
            continue
        try:
            if Path(disk) in definition.files:
                _delete_file(connection, libvirt, Path(disk))
            else:
                kept[disk] = "it is not a local file"
        except OSError as error:
            kept[disk] = str(error.strerror)
    return kept


def _delete_file(connection: Any, libvirt: Any, path: Path) -> None:
    """Ask libvirt first: the worker's user may not write to the folders of storage pools."""
    try:
        connection.storageVolLookupByPath(str(path)).delete(0)
    except libvirt.libvirtError:
        path.unlink(missing_ok=True)
