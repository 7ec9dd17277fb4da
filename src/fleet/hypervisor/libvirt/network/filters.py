"""Defining and changing network filters. These functions block, so use them only inside `LibvirtConnection.call`.

libvirt stores a filter across reboots. It refuses to start or receive a guest whose filter it cannot bind.
"""

import os
import shutil
from typing import Any, Final
from urllib.parse import urlsplit
from xml.etree import ElementTree as ET

from fleet.hypervisor.libvirt.host import Host
from fleet.hypervisor.libvirt.xml.elements import metadata_of
from fleet.hypervisor.libvirt.xml.filters import FILTERS, filter_xml, has_address_filter, put_filter
from fleet.hypervisor.libvirt.xml.interfaces import by_mac, seed_version_in
from fleet.model.instances.stored_request import StoredRequest
from fleet.model.networks.interfaces import has_filter, interfaces_of

SYSTEM_PATH: Final = "/usr/local/sbin:/usr/sbin:/sbin"


def can_filter(lib: Any, connection: Any, host: Host) -> bool:
    """Find out by defining the filters. libvirt needs root, its nwfilter driver, and ebtables."""
    if host.qemu_user is None or not shutil.which("ebtables", path=f"{SYSTEM_PATH}:{os.defpath}"):
        return False
    try:
        _define_missing(connection)
    except lib.libvirtError:
        if not connection.isAlive():
            raise
        return False
    return True


def define_for(connection: Any, request: StoredRequest) -> None:
    """Only root's libvirt has filters. Under any other, a guest with basic filters is on `user` networks."""
    if has_filter(request) or (request.get("basic_filters") and _has_filters(connection)):
        _define_missing(connection)


def _has_filters(connection: Any) -> bool:
    return not urlsplit(connection.getURI()).path.endswith("/session")


def change_filters(lib: Any, domain: Any, flags: int, request: StoredRequest) -> None:
    """Change the interfaces that differ in the live or the stored definition."""
    xml_flags = lib.VIR_DOMAIN_XML_INACTIVE if flags == lib.VIR_DOMAIN_AFFECT_CONFIG else 0
    definition = ET.fromstring(domain.XMLDesc(xml_flags))  # noqa: S314 - libvirt wrote it
    elements = by_mac(definition)
    seed_version = seed_version_in(metadata_of(definition))
    for interface in interfaces_of(domain.UUIDString(), request):
        element = elements.get(interface.mac)  # a guest can unplug it
        if element is None or (has_address_filter(element) and not request.get("interfaces")):  # a restored ledger
            continue
        if put_filter(element, interface, seed_version):
            define_for(domain.connect(), request)
            domain.updateDeviceFlags(ET.tostring(element, encoding="unicode"), flags)


def _define_missing(connection: Any) -> None:
    defined = {one.name() for one in connection.listAllNWFilters()}
    for name in FILTERS:
        if name not in defined:
            connection.nwfilterDefineXML(filter_xml(name))
