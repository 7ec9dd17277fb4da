"""Networks that a node offers to its guests, as `NODE_NETWORKS` declares them."""

import ipaddress
import re
from dataclasses import dataclass
from enum import StrEnum

from fleet.model.scheduling.labels import LABEL_SYNTAX, is_label

NETWORKS_MAX = 16  # of a guest
NODE_NETWORKS_MAX = 512
_SOURCE = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}", re.ASCII)


class NetworkKind(StrEnum):
    BRIDGE = "bridge"
    LIBVIRT = "libvirt"  # a network that libvirt manages, such as its NAT network `default`
    USER = "user"  # unprivileged: outgoing connections, and forwarded SSH and HTTP ports


@dataclass(frozen=True, slots=True)
class NodeNetwork:
    name: str
    kind: NetworkKind
    source: str  # the bridge, the libvirt network, or the address that forwarded ports listen on


def parse_networks(text: str) -> tuple[NodeNetwork, ...]:
    """Parse `lan=bridge:br0,nat=libvirt:default`. The first network is the default."""
    networks: dict[str, NodeNetwork] = {}
    for part in text.split(",") if text.strip() else ():
        name, equals, target = (piece.strip() for piece in part.partition("="))
        kind, _, source = (piece.strip() for piece in target.partition(":"))
        if not equals or not is_label(name):
            raise ValueError(f"has no name before '=' in {part.strip()[:140]!r}; a name is {LABEL_SYNTAX}")
        if kind not in set(NetworkKind):
            raise ValueError(f"has an unknown kind {kind[:63]!r}; known: {', '.join(NetworkKind)}")
        if kind == NetworkKind.USER:
            source = str(ipaddress.IPv4Address(source or "127.0.0.1"))
        elif not _SOURCE.fullmatch(source):
            raise ValueError(f"names no {kind} after {kind + ':'!r} for network {name}")
        if name in networks:
            raise ValueError(f"names the network {name!r} twice")
        networks[name] = NodeNetwork(name, NetworkKind(kind), source)
    if len(networks) > NODE_NETWORKS_MAX:
        raise ValueError(f"has more than {NODE_NETWORKS_MAX} networks")
    return tuple(networks.values())
