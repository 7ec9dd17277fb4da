"""Giving a stopped guest the networks of its record.

| step                             | after a crash                                             |
|----------------------------------|-----------------------------------------------------------|
| clear the digest in its metadata | whichever record comes next differs, and is applied whole |
| replace the seed                 | likewise                                                  |
| define it, with the new digest   | nothing is left to do                                     |
"""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Final
from xml.etree import ElementTree as ET

from fleet.hypervisor.libvirt import metadata
from fleet.hypervisor.libvirt.boot.guest_files import seed
from fleet.hypervisor.libvirt.boot.seed_reader import read_seed
from fleet.hypervisor.libvirt.connection import LibvirtConnection
from fleet.hypervisor.libvirt.disks.access import DiskAccess
from fleet.hypervisor.libvirt.network import filters
from fleet.hypervisor.libvirt.xml.disk_ports import keep_spare_ports
from fleet.hypervisor.libvirt.xml.domain import metadata_in
from fleet.hypervisor.libvirt.xml.elements import find_or_add, metadata_of
from fleet.hypervisor.libvirt.xml.interfaces import DIGEST, digest_of, forwarding_address, put_interfaces
from fleet.hypervisor.libvirt.xml.rate_limits import put_limits
from fleet.model.domain import DomainRecord
from fleet.model.driver_errors import file_errors, refused
from fleet.model.interfaces import SEED_VERSION_MAX, Interface, interfaces_of
from fleet.model.network import NodeNetwork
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
        xml = self.link.on_domain(uuid, self._stored_xml)
        if xml is not None and metadata_in(xml).get(DIGEST) == digest_of(interfaces):
            return True
        return bool(self.access.change(uuid, partial(self._change, record, interfaces)))

    def _stored_xml(self, domain: Any) -> str:
        lib = self.link.libvirt
        return str(domain.XMLDesc(lib.VIR_DOMAIN_XML_INACTIVE | lib.VIR_DOMAIN_XML_SECURE))

    def _change(self, record: DomainRecord, interfaces: Sequence[Interface], domain: Any) -> bool:
        lib = self.link.libvirt
        stored = ET.fromstring(self._stored_xml(domain))  # noqa: S314 - libvirt wrote it
        own = metadata_of(stored)
        if own.get(DIGEST) == digest_of(interfaces):  # another thread was faster
            return True
        revision = record.revision or 0
        is_outdated = any(int(own.get(name) or 0) > revision for name in ("revision", REVISION))
        if is_outdated or domain.isActive() or domain.hasManagedSaveImage():
            return False
        networks = [self._network(interface.network) for interface in interfaces]
        if own.pop(DIGEST, None):
            metadata.write(lib, domain, own, lib.VIR_DOMAIN_AFFECT_CONFIG)
        if self._replace_seed(domain, record, interfaces):
            own[DIGEST] = digest_of(interfaces)
        filters.define_for(domain.connect(), record.request)
        devices = find_or_add(stored, "devices")
        put_interfaces(devices, interfaces, networks)
        put_limits(stored)
        keep_spare_ports(devices)
        own[REVISION] = str(revision)
        own.update(seed_version=str(SEED_VERSION_MAX), forwarded_from=forwarding_address(networks))
        domain.connect().defineXML(ET.tostring(stored, encoding="unicode"))
        return True

    def _network(self, name: str) -> NodeNetwork:
        for network in self.networks:
            if network.name == name:
                return network
        raise refused(f"this node has no network {name}")

    def _replace_seed(self, domain: Any, record: DomainRecord, interfaces: Sequence[Interface]) -> bool:
        """A seed that is not fleet's must not keep its guest from starting. Each start looks at it again."""
        uuid = domain.UUIDString()
        home = self.storage.home(uuid)
        old = read_seed(self.link.libvirt, domain, home.seed)
        if old is None:
            _log.warning("guest.seed_not_replaced", instance_id=uuid)
            return False
        content = seed(
            uuid=uuid,
            name=old.host_name,
            ssh_keys=record.request.get("ssh_keys", ()),
            user_data=old.user_data,
            mac_addresses=[interface.mac for interface in interfaces],
            interfaces=interfaces,
            gateway_routes=True,
            utc_offset_seconds=old.utc_offset_seconds,
        )
        with file_errors(f"the cloud-init seed of {record.name} cannot be written"):
            home.replace_seed(content)
        return True
