"""What precedes each opening of a disk by QEMU. These functions block, so use them only inside a call to libvirt.

QEMU locks a file, but opens a network disk that another process writes to. Such a pool is asked first:

| QEMU opens a disk for                            | asked by                                  |
|--------------------------------------------------|-------------------------------------------|
| a new domain, also of an evacuation              | `creation.py`, unless the volume is new   |
| a start, a wake, a cold migration                | `access.py`                               |
| a hot-plug; the growth of a stopped guest's disk | `changes.py`                              |
| the reader of a snapshot, a fork or a disk move  | `reader.py`                               |
| the destination of a migration                   | not asked: the source is its paused peer  |

A pool forgets a silent client, so its answer never replaces a fence.
"""

from collections.abc import Collection, Iterable
from typing import Any

from fleet.hypervisor.libvirt.xml.disks import DefinedDisk, with_network_access
from fleet.hypervisor.libvirt.xml.domain import read_definition
from fleet.model.domains.driver_errors import refused
from fleet.storage.guests import GuestStorage
from fleet.storage.listings import shared_listings


def prepare_opening(lib: Any, storage: GuestStorage, domain: Any, names: Collection[str] | None = None) -> None:
    """Raises DISK_LOCKED. `names` are the disks to open; None: all. This may change the stored definition."""
    xml = domain.XMLDesc(lib.VIR_DOMAIN_XML_INACTIVE | lib.VIR_DOMAIN_XML_SECURE)
    stored = read_definition(xml)
    if stored.domain.adopted or not any(disk.volume.network_source for disk in stored.disks):
        return
    disks = [disk for disk in stored.disks if names is None or disk.name in names]
    require_no_writer(storage, stored.domain.uuid, disks)

    # A key is rotated by giving the node a new user.
    access = storage.pools.network_access()
    renewed_xml = with_network_access(xml, access)
    if renewed_xml == xml:
        return
    if not domain.isActive() and domain.hasManagedSaveImage():
        saved_xml = domain.managedSaveGetXMLDesc(lib.VIR_DOMAIN_SAVE_IMAGE_XML_SECURE)
        domain.managedSaveDefineXML(with_network_access(saved_xml, access), 0)
    domain.connect().defineXML(renewed_xml)


@shared_listings()
def require_no_writer(storage: GuestStorage, uuid: str, disks: Iterable[DefinedDisk]) -> None:
    for disk in disks:
        pool = storage.pool_of(uuid, disk.volume)  # after a killed move, the metadata still names the old pool
        if storage.volumes(uuid, pool or disk.pool).refuses_second_writer:
            continue
        if pool is None:
            raise refused(f"the guest's definition has disk {disk.name} outside the node's pools")
        storage.require_unlocked(uuid, [pool], disk.name)
