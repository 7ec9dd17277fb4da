"""Finds the networks of a node that lead to one bridge. This blocks, so use it only inside `LibvirtConnection.call`."""

from collections import defaultdict
from collections.abc import Sequence
from typing import Any, NamedTuple
from xml.etree import ElementTree as ET

from fleet.model.networks.network import NetworkKind, NodeNetwork


class _Segment(NamedTuple):
    kind: NetworkKind
    source: str
    vlans: frozenset[str] = frozenset()  # libvirt's networks can share a bridge, each with a VLAN of its own


def same_bridge(connection: Any, networks: Sequence[NodeNetwork]) -> tuple[str, ...]:
    """Return `Offer.same_bridge`. A network that is down counts too, because its bridge may be up."""
    attached = [network for network in networks if network.kind != NetworkKind.USER]
    if len(attached) < 2:
        return ()
    of_libvirt = {one.name(): one for one in connection.listAllNetworks(0)}
    names: dict[_Segment, list[str]] = defaultdict(list)
    for network in attached:
        segment = _Segment(network.kind, network.source)
        if network.kind == NetworkKind.LIBVIRT and network.source in of_libvirt:
            definition = ET.fromstring(of_libvirt[network.source].XMLDesc(0))  # noqa: S314 - libvirt wrote it
            bridge = definition.find("bridge[@name]")
            if bridge is not None:
                tags = [*definition.findall("vlan/tag"), *definition.findall("portgroup[@default='yes']/vlan/tag")]
                vlans = frozenset(tag.attrib["id"] for tag in tags)
                segment = _Segment(NetworkKind.BRIDGE, bridge.attrib["name"], vlans)
        names[segment].append(network.name)
    return tuple(",".join(group) for group in names.values() if len(group) > 1)
