"""Giving a stopped guest the networks of its record, and the newest version of the seed.

| step                             | after a crash                                             |
|----------------------------------|-----------------------------------------------------------|
| clear the digest in its metadata | whichever record comes next differs, and is applied whole |
| replace the seed                 | likewise                                                  |
| define it, with the new digest   | nothing is left to do                                     |
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Final
from xml.etree import ElementTree as ET

from fleet.hypervisor.libvirt import metadata
from fleet.hypervisor.libvirt.boot.guest_files import seed
from fleet.hypervisor.libvirt.boot.seed_reader import SeedContent, read_seed
from fleet.hypervisor.libvirt.connection import LibvirtConnection
from fleet.hypervisor.libvirt.disks.access import DiskAccess
from fleet.hypervisor.libvirt.network import filters
from fleet.hypervisor.libvirt.xml.disk_ports import keep_spare_ports
from fleet.hypervisor.libvirt.xml.elements import find_or_add, metadata_of
from fleet.hypervisor.libvirt.xml.guest_devices import applied_devices
from fleet.hypervisor.libvirt.xml.interfaces import (
    DIGEST,
    NEW_MACHINE_ID,
    digest_of,
    forwarding_address,
    put_interfaces,
    seed_version_in,
)
from fleet.hypervisor.libvirt.xml.rate_limits import put_limits
from fleet.hypervisor.libvirt.xml.revision import revision_in
from fleet.model.domains.domain import DomainRecord
from fleet.model.domains.driver_errors import file_errors, refused
from fleet.model.instances.identity import cloud_init_id, earlier_cloud_init_id
from fleet.model.networks.interfaces import PORTABLE_SEED_VERSION, Interface, interfaces_of
from fleet.model.networks.network import NodeNetwork
from fleet.model.virtual_hardware import VirtualHardware
from fleet.storage.guests import GuestStorage
from fleet.telemetry import get_logger

REVISION: Final = "interfaces_revision"  # of the last change; the record's own is written later

_log = get_logger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class NetworkChanges:
    link: LibvirtConnection
    storage: GuestStorage
    access: DiskAccess
    networks: Sequence[NodeNetwork]

    def apply(self, uuid: str, record: DomainRecord) -> bool:
        interfaces = interfaces_of(uuid, record.request)
        if self.link.on_domain(uuid, partial(self._is_current, record, interfaces)):
            return True
        if self.link.on_domain(uuid, lambda domain: domain.isActive()):
            return False
        return bool(self.access.change(uuid, partial(self._change, record, interfaces)))

    def _stored(self, domain: Any) -> ET.Element:
        lib = self.link.libvirt
        xml = domain.XMLDesc(lib.VIR_DOMAIN_XML_INACTIVE | lib.VIR_DOMAIN_XML_SECURE)
        return ET.fromstring(xml)  # noqa: S314 - libvirt wrote it

    def _is_current(self, record: DomainRecord, interfaces: Sequence[Interface], domain: Any) -> bool:
        """The digest cannot vouch for the seed: a restore or an evacuation renews the definition, and keeps that."""
        own = metadata_of(self._stored(domain))
        if own.get(DIGEST) != digest_of(interfaces):
            return False
        if domain.isActive() or domain.hasManagedSaveImage():
            return True
        if seed_version_in(own) < PORTABLE_SEED_VERSION:
            return False
        old = self._read_seed(domain)
        return old is None or old.image == _renewed(old, domain.UUIDString(), record, interfaces, own)

    def _change(self, record: DomainRecord, interfaces: Sequence[Interface], domain: Any) -> bool:
        lib = self.link.libvirt
        if self._is_current(record, interfaces, domain):  # another thread was faster
            return True
        stored = self._stored(domain)
        own = metadata_of(stored)
        revision = record.revision or 0
        is_outdated = max(revision_in(own) or 0, int(own.get(REVISION) or 0)) > revision
        if is_outdated or domain.isActive() or domain.hasManagedSaveImage():
            return False
        networks = [self._network(interface.network) for interface in interfaces]
        if own.pop(DIGEST, None):
            metadata.write(lib, domain, own, lib.VIR_DOMAIN_AFFECT_CONFIG)
        if self._replace_seed(domain, record, interfaces, own):
            own[DIGEST] = digest_of(interfaces)
        filters.define_for(domain.connect(), record.request)
        devices = find_or_add(stored, "devices")
        put_interfaces(devices, interfaces, networks, PORTABLE_SEED_VERSION, applied_devices(own).nic_model)
        put_limits(stored)
        keep_spare_ports(devices)
        own[REVISION] = str(revision)
        own.update(seed_version=str(PORTABLE_SEED_VERSION), forwarded_from=forwarding_address(networks))
        domain.connect().defineXML(ET.tostring(stored, encoding="unicode"))
        return True

    def _network(self, name: str) -> NodeNetwork:
        for network in self.networks:
            if network.name == name:
                return network
        raise refused(f"this node has no network {name}")

    def _read_seed(self, domain: Any) -> SeedContent | None:
        return read_seed(self.link.libvirt, domain, self.storage.home(domain.UUIDString()).seed)

    def _replace_seed(
        self, domain: Any, record: DomainRecord, interfaces: Sequence[Interface], own: Mapping[str, str]
    ) -> bool:
        """A seed that is not fleet's must not keep its guest from starting. Each start looks at it again."""
        if not VirtualHardware.of(record.request).seed:
            return True
        uuid = domain.UUIDString()
        old = self._read_seed(domain)
        if old is None:
            _log.warning("guest.seed_not_replaced", instance_id=uuid)
            return False
        with file_errors(f"the cloud-init seed of {record.name} cannot be written"):
            self.storage.home(uuid).replace_seed(_renewed(old, uuid, record, interfaces, own))
        return True


def _renewed(
    old: SeedContent, uuid: str, record: DomainRecord, interfaces: Sequence[Interface], own: Mapping[str, str]
) -> bytes:
    """The instance-id stays, so cloud-init keeps the SSH host keys and does not run the user data again."""
    return seed(
        uuid=cloud_init_id(uuid, record.request),
        name=old.host_name,
        ssh_keys=record.request.get("ssh_keys", ()),
        user_data=old.user_data,
        mac_addresses=[interface.mac for interface in interfaces],
        interfaces=interfaces,
        new_machine_id=NEW_MACHINE_ID in own,
        set_up_as=earlier_cloud_init_id(record.request),
        utc_offset_seconds=old.utc_offset_seconds,
    )
