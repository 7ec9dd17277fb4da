"""Adopted domains: another tool defined them, so their disks can be anywhere."""

from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any
from xml.etree import ElementTree as ET

from fleet.hypervisor.libvirt import metadata
from fleet.hypervisor.libvirt.connection import destroy
from fleet.hypervisor.libvirt.disks.file_users import FileUsers
from fleet.hypervisor.libvirt.host import newer_flag
from fleet.hypervisor.libvirt.xml.domain import read_definition
from fleet.model.base.units import GIB
from fleet.model.domains.driver_errors import refused


def mark(lib: Any, domain: Any, folder: Path, names: Mapping[str, str]) -> None:
    definition = read_definition(domain.XMLDesc(0))
    if definition.domain.adopted:
        domain.setAutostart(0)
    if definition.domain.owned:
        return
    if not domain.isPersistent():
        raise refused(f"domain {domain.name()} is transient and would vanish when it stops; use virsh define")
    size = sum(domain.blockInfo(disk)[0] for disk in local_disks(folder, definition.disk_sources))
    attributes = {"uuid": domain.UUIDString(), **names, "disk_gb": str(-(-size // GIB)), "adopted": "yes"}
    flags = lib.VIR_DOMAIN_AFFECT_CONFIG | (lib.VIR_DOMAIN_AFFECT_LIVE if domain.isActive() else 0)
    domain.setAutostart(0)
    metadata.write(lib, domain, attributes, flags)


def local_disks(folder: Path, disks: Iterable[str]) -> dict[str, int]:
    """Return the used blocks of each disk on the file system that makes up the node's disk capacity."""
    found = {}
    for disk in disks:
        with suppress(OSError):  # an inaccessible disk stays foreign use
            if disk.startswith("/") and (stat := Path(disk).stat()).st_dev == folder.stat().st_dev:
                found[disk] = stat.st_blocks
    return found


def spare_tpm(lib: Any, domain: Any) -> int:
    """Prepare to undefine a domain but keep its TPM, which may hold the key of its disks. Return the flag for that."""
    connection = domain.connect()
    if flag := newer_flag(lib, connection, "VIR_DOMAIN_UNDEFINE_KEEP_TPM"):
        return flag
    # An older libvirt deletes the state of each TPM that the definition has at that moment.
    definition = ET.fromstring(domain.XMLDesc(lib.VIR_DOMAIN_XML_INACTIVE))  # noqa: S314 - libvirt wrote it
    for devices in definition.findall("devices[tpm]"):
        devices[:] = [device for device in devices if device.tag != "tpm"]
        connection.defineXML(ET.tostring(definition, encoding="unicode"))
    return 0


def delete_disks(lib: Any, domain: Any) -> dict[str, str]:
    """Stop the domain and delete the disks that only it can reach. Return the files that stay, each with the reason."""
    definition = read_definition(domain.XMLDesc(0))
    if domain.isActive():
        destroy(lib, domain)
    users = FileUsers(lib, domain.connect(), domain.UUID(), definition.disk_sources)
    kept = {}
    for disk in definition.disk_sources:
        if Path(disk) not in definition.files:
            kept[disk] = "it is not a local file"
        elif reason := users.reason_to_keep(disk) or delete_file(lib, domain.connect(), disk):
            kept[disk] = reason
    # libvirt deletes the UEFI variables with the domain, unless something is kept. A copied definition shares them.
    if definition.nvram and not kept and (reason := users.reason_to_keep(definition.nvram)):
        kept[definition.nvram] = reason
    return kept


def delete_file(lib: Any, connection: Any, path: str) -> str | None:
    """Return the reason if it fails."""
    with suppress(lib.libvirtError):  # only libvirt may write to a storage pool
        connection.storageVolLookupByPath(path).delete(0)
        return None
    try:
        Path(path).unlink(missing_ok=True)
    except OSError as error:
        return str(error.strerror)
    return None
