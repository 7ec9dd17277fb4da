"""Tells a guest about a small MTU through virtio. With a fixed address, no DHCP server could."""

from contextlib import suppress
from pathlib import Path
from typing import Final
from xml.etree import ElementTree as ET

from fleet.hypervisor.libvirt.xml.elements import add

ETHERNET_MTU: Final = 1500
DEVICES: Final = Path("/sys/class/net")


def put_mtu(interface: ET.Element) -> None:
    """A larger MTU is left to the guest, whose peers may not have it. libvirt passes on that of its own networks."""
    source = interface.find("source[@bridge]")
    if source is None or interface.find("mtu") is not None:
        return
    with suppress(OSError):  # libvirt reports a missing bridge
        mtu = int((DEVICES / source.attrib["bridge"] / "mtu").read_text())
        if mtu < ETHERNET_MTU:
            add(interface, "mtu", size=str(mtu))
