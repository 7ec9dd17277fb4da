"""Changing what fleet keeps in a domain's metadata.

libvirt has up to three copies of a definition: the persistent one, the live one, and the one in a file of saved memory.
A restore makes the saved copy the live one. It may be older than fleet's last change, or than the adoption.
"""

from typing import Any
from xml.etree import ElementTree as ET

from fleet.hypervisor.libvirt.network.filters import change_filters
from fleet.hypervisor.libvirt.rate_limits import change_limits
from fleet.hypervisor.libvirt.xml.domain import metadata_in, with_record
from fleet.hypervisor.libvirt.xml.elements import NAMESPACE
from fleet.hypervisor.libvirt.xml.rate_limits import limits_in
from fleet.model.domains.domain import DomainRecord
from fleet.model.rate_limits import RateLimits


def write_record(lib: Any, domain: Any, record: DomainRecord) -> None:
    """Write the live copy last. Its revision is the one that is read, so a write that is cut short is repeated."""
    definitions = {}
    if domain.isPersistent():
        definitions[lib.VIR_DOMAIN_AFFECT_CONFIG] = domain.XMLDesc(lib.VIR_DOMAIN_XML_INACTIVE)
    if domain.isActive():
        definitions[lib.VIR_DOMAIN_AFFECT_LIVE] = domain.XMLDesc(0)
    copies = {flags: metadata_in(xml) for flags, xml in definitions.items()}
    any_metadata = next(filter(None, copies.values()), None)
    if any_metadata is None:
        return
    limits = RateLimits.of(record.request)
    had_network_rate = any(limits_in(copy).network_rate_mb for copy in copies.values())
    for flags, own_metadata in copies.items():
        change_limits(domain, definitions[flags], flags, limits, had_network_rate=had_network_rate)
        change_filters(lib, domain, flags, record.request)
        metadata = with_record(own_metadata or any_metadata, record)
        # Each write wakes the guest watcher, which would repeat a failing one without a pause.
        if metadata == own_metadata:
            continue
        write(lib, domain, metadata, flags)
        if "adopted" not in metadata:
            domain.setMetadata(lib.VIR_DOMAIN_METADATA_TITLE, record.name, None, None, flags)


def write(lib: Any, domain: Any, metadata: dict[str, str], flags: int) -> None:
    element = ET.tostring(ET.Element("instance", metadata), encoding="unicode")
    domain.setMetadata(lib.VIR_DOMAIN_METADATA_ELEMENT, element, "fleet", NAMESPACE, flags)
