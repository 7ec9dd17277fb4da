"""The UEFI variables of a guest whose root disk has moved to another pool.

libvirt cannot move them under a running guest, so QEMU keeps writing to the *old file*, which the definition names.

| when                                     | the file beside the root disk | the old file                    |
|------------------------------------------|-------------------------------|---------------------------------|
| the switch; a fork or a snapshot         | is copied from the old file   | stays                           |
| a change (`variable_copies.py`)          | likewise                      | stays                           |
| the next start; a stopped guest's move   | likewise, and is then defined | is deleted                      |
| a migration                              | likewise, on the destination  | is deleted                      |
| an evacuation; the old pool is offline   | is used as it is              | is ignored                      |
"""

from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any
from xml.etree import ElementTree as ET

from fleet.hypervisor.libvirt.boot.firmware import read_variables, write_variables
from fleet.hypervisor.libvirt.connection import LibvirtConnection, LibvirtLane
from fleet.hypervisor.libvirt.disks.swaps import GuestSwaps
from fleet.hypervisor.libvirt.power import START_SECONDS
from fleet.hypervisor.libvirt.xml.domain import ParsedDomain, read_definition
from fleet.hypervisor.libvirt.xml.elements import remove
from fleet.model.disks import ROOT
from fleet.model.domains.driver_errors import StorageOffline, file_errors
from fleet.storage.files import sync_folder
from fleet.storage.guests import GuestStorage
from fleet.storage.home import VARIABLES
from fleet.storage.pool import GuestVolumes


def follow_root(link: LibvirtConnection, storage: GuestStorage, uuid: str) -> None:
    """Bring the file beside the root disk up to date, and give it to a guest that is off."""

    def follow(domain: Any) -> None:
        xml = domain.XMLDesc(link.libvirt.VIR_DOMAIN_XML_INACTIVE)
        stored = read_definition(xml)
        is_off = not domain.isActive() and not domain.hasManagedSaveImage()
        pool = stored.domain.disks[0].pool
        folder = storage.online(uuid, [pool])[pool].folder
        if _old_volumes(storage, stored) is not None:
            copy_to(stored, folder)
        if is_off and read_variables(folder) is not None:
            domain.connect().defineXML(beside_root(storage, xml))
            link.changed(uuid)
            remove_old(storage, stored)

    definition = link.on_domain(uuid, link.definition)
    if definition is not None and _is_behind(storage, definition):
        link.on_domain(uuid, follow, START_SECONDS, lane=LibvirtLane.GUEST)


def copy_changes(link: LibvirtConnection, storage: GuestStorage, definition: ParsedDomain) -> bool:
    """Keep the file beside the root disk current. False: a start, a restore or a migration may be using it."""
    lib = link.libvirt
    guest = definition.domain
    old = _old_volumes(storage, definition)
    if old is None:
        return False
    folder = storage.variables_folder(guest.uuid, guest.disks)

    def copy_of_active(domain: Any) -> bool:
        if not domain.isActive() or link.definition(domain).nvram != definition.nvram:
            return False
        job = domain.jobStats()
        if job["type"] != lib.VIR_DOMAIN_JOB_NONE and job.get("operation") != lib.VIR_DOMAIN_JOB_OPERATION_BACKUP:
            return False
        copy_to(definition, folder)
        return True

    def copy_of_stopped(domain: Any) -> bool:
        if domain.isActive() or link.definition(domain).nvram != definition.nvram:
            return False
        if GuestSwaps(link, storage, guest.uuid).unfinished([guest.pool]):
            return False
        storage.require_unlocked(guest.uuid, [guest.pool], ROOT)  # a migration may have ended a moment ago
        copy_to(definition, folder)
        return True

    if read_variables(old.folder) == read_variables(folder):
        return True
    # The first lane keeps out a migration, and the second a start or a restore.
    if link.on_domain(guest.uuid, lambda domain: domain.isActive()):
        return bool(link.on_domain(guest.uuid, copy_of_active, lane=LibvirtLane.JOB))
    return bool(link.on_domain(guest.uuid, copy_of_stopped, lane=LibvirtLane.GUEST))


def copy_to(definition: ParsedDomain, folder: Path) -> None:
    content = read_variables(Path(definition.nvram).parent) if definition.nvram else None
    if content is not None and Path(definition.nvram).parent != folder and content != read_variables(folder):
        write_variables(folder, content)
        with file_errors("the guest's UEFI variables cannot be written"):
            sync_folder(folder)


def copy_unused(storage: GuestStorage, definition: ParsedDomain, folder: Path) -> None:
    """A BIOS guest may have kept the variables of an earlier firmware, which its definition does not name."""
    if not definition.nvram:
        unused = storage.variables_folder(definition.domain.uuid, definition.domain.disks) / VARIABLES
        copy_to(replace(definition, nvram=str(unused)), folder)


def beside_root(storage: GuestStorage, xml: str) -> str:
    """Return a definition that no longer names an old file."""
    definition = read_definition(xml)
    if not _is_behind(storage, definition):
        return xml
    domain = ET.fromstring(xml)  # noqa: S314 - libvirt wrote it
    [nvram] = domain.findall("os/nvram")
    remove(nvram, "source")
    nvram.attrib.pop("type", None)
    nvram.text = str(storage.variables_folder(definition.domain.uuid, definition.domain.disks) / VARIABLES)
    return ET.tostring(domain, encoding="unicode")


def remove_old(storage: GuestStorage, former: ParsedDomain | None) -> None:
    """Call this once the definition is gone or replaced. A small file is no reason to fail."""
    volumes = None if former is None else _old_volumes(storage, former)
    if volumes is not None:
        with suppress(OSError):
            remove_from(volumes)
            volumes.release()


def remove_from(volumes: GuestVolumes) -> None:
    if not volumes.find(ROOT):  # on shared storage, another node may have moved the disk back
        volumes.delete_variables()


def _is_behind(storage: GuestStorage, definition: ParsedDomain) -> bool:
    guest = definition.domain
    if not definition.nvram or guest.adopted or guest.disks[0].pool not in storage.pools.names:
        return False
    return Path(definition.nvram).parent != storage.variables_folder(guest.uuid, guest.disks)


def _old_volumes(storage: GuestStorage, definition: ParsedDomain) -> GuestVolumes | None:
    """None: there is no old file, or its pool is offline or gone."""
    uuid = definition.domain.uuid
    for pool in storage.pools.names if _is_behind(storage, definition) else ():
        if storage.volumes(uuid, pool).folder == Path(definition.nvram).parent:
            with suppress(StorageOffline):
                return storage.online(uuid, [pool])[pool]
    return None
