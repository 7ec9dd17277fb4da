"""A guest's interfaces in domain XML."""

import hashlib
import json
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple, Self
from xml.etree import ElementTree as ET

from fleet.hypervisor.libvirt.xml.elements import add, remove
from fleet.hypervisor.libvirt.xml.filters import BASIC, put_filter
from fleet.model.guest_devices import NicModel
from fleet.model.networks.interfaces import Interface
from fleet.model.networks.network import NetworkKind, NodeNetwork

# An interface's type is also the name of its source attribute.
INTERFACE_SOURCES: Final = {NetworkKind.BRIDGE: "bridge", NetworkKind.LIBVIRT: "network", NetworkKind.USER: "user"}
DIGEST: Final = "interfaces_sha256"  # in the metadata: what the definition and the seed were made for
NEW_MACHINE_ID: Final = "new_machine_id"  # in the metadata: the seed is that of a clone


class Attachment(NamedTuple):
    interface_type: str
    sources: frozenset[str]

    @classmethod
    def of(cls, interface: ET.Element) -> Self:
        sources = (value for element in interface.findall("source") for value in element.attrib.values())
        return cls(interface.get("type", ""), frozenset(sources))

    def among(self, networks: Sequence[NodeNetwork]) -> NodeNetwork | None:
        same_kind = (one for one in networks if INTERFACE_SOURCES[one.kind] == self.interface_type)
        return next((one for one in same_kind if one.kind == NetworkKind.USER or one.source in self.sources), None)


def put_interfaces(
    devices: ET.Element,
    interfaces: Sequence[Interface],
    networks: Sequence[NodeNetwork],
    seed_version: int,
    model: NicModel = NicModel.VIRTIO,
) -> None:
    """An interface that stays keeps its element, and so its PCI address."""
    present = by_mac(devices)
    remove(devices, "interface")
    for interface, network in zip(interfaces, networks, strict=False):  # a node may have no default network
        element = present.get(interface.mac)
        if element is None:
            element = add(devices, "interface")
            add(element, "mac", address=interface.mac)
            attach(element, network.kind, network.source)
            add(element, "model", type=model.value)
            add(element, "rom", enabled="no")
        else:
            devices.append(element)
            attach(element, network.kind, network.source)
        put_filter(element, interface, seed_version)


def seed_version_in(metadata: Mapping[str, str]) -> int:
    return int(metadata.get("seed_version", 1))


def by_mac(parent: ET.Element) -> dict[str, ET.Element]:
    return {mac.attrib["address"]: element for element in parent.iter("interface") for mac in element.iterfind("mac")}


def attach(interface: ET.Element, kind: NetworkKind, source: str) -> None:
    interface.set("type", INTERFACE_SOURCES[kind])
    remove(interface, "source")
    if kind == NetworkKind.USER:
        remove(interface, f"filterref[@filter='{BASIC}']")  # libvirt would refuse the definition
    else:
        ET.SubElement(interface, "source", {INTERFACE_SOURCES[kind]: source})


def forwarding_address(networks: Sequence[NodeNetwork]) -> str:
    return next((network.source for network in networks if network.kind == NetworkKind.USER), "")


def digest_of(interfaces: Sequence[Interface]) -> str:
    """It leaves out the filter, which can change while the guest runs."""
    parts = [(one.network, one.slot, one.mac, one.addresses, one.gateways, one.dns, one.search) for one in interfaces]
    return hashlib.sha256(json.dumps(parts).encode()).hexdigest()
