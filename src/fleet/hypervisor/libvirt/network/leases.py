"""Makes a guest that has migrated ask this host for an address.

Each host has a DHCP server of its own for a libvirt network, and may have leased the guest's address to another guest.
A DHCP client asks again when its link returns. Its connections through the old host's NAT have ended anyway.
"""

import time
from typing import Any, Final
from xml.etree import ElementTree as ET

from fleet.hypervisor.libvirt.xml.elements import find_or_add
from fleet.hypervisor.libvirt.xml.interfaces import by_mac

LINK_DOWN_SECONDS: Final = 2.0  # Linux tells programs of a link's state at most once a second


def renew(lib: Any, domain: Any) -> None:
    """This blocks, so use it only inside `LibvirtConnection.call`. A repetition ends what a crash has left."""
    if not domain.isActive():
        return
    live = by_mac(ET.fromstring(domain.XMLDesc(0)))  # noqa: S314 - libvirt wrote it
    stored = by_mac(ET.fromstring(domain.XMLDesc(lib.VIR_DOMAIN_XML_INACTIVE)))  # noqa: S314 - likewise
    unplugged = {mac for mac, element in stored.items() if element.find("link[@state='down']") is not None}
    interfaces = [one for mac, one in live.items() if mac not in unplugged and _has_own_server(domain.connect(), one)]
    if not interfaces:
        return
    try:
        _set_links(lib, domain, interfaces, "down")
        time.sleep(LINK_DOWN_SECONDS)
    finally:
        _set_links(lib, domain, interfaces, "up")


def _has_own_server(connection: Any, interface: ET.Element) -> bool:
    source = interface.find("source[@network]")
    if source is None:
        return False
    network = connection.networkLookupByName(source.attrib["network"])
    return ET.fromstring(network.XMLDesc(0)).find("ip/dhcp") is not None  # noqa: S314 - libvirt wrote it


def _set_links(lib: Any, domain: Any, interfaces: list[ET.Element], state: str) -> None:
    for interface in interfaces:
        find_or_add(interface, "link").set("state", state)
        domain.updateDeviceFlags(ET.tostring(interface, encoding="unicode"), lib.VIR_DOMAIN_AFFECT_LIVE)
