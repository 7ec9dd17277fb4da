"""Who may join a network, what that needs of a node, and where a guest without named networks may move.

| the node network has            | who may join it    | a move may bring a guest        |
|---------------------------------|--------------------|---------------------------------|
| no record                       | all                | onto it and off it              |
| no record, and a node closes it | `system`           | off it; one of `system` onto it |
| a record without either below   | all                | onto it and off it              |
| a record with a range           | all                | only off it                     |
| a record with namespaces        | those              | neither onto it nor off it      |

A node closes each of its bridges.

A node may have a second name for the bridge of a network with a range or with namespaces. No guest may join under that
name. Only if the name has such a record too, it is open to the namespaces that both records admit.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from fleet.model.errors import Forbidden
from fleet.model.networks.address_range import version_of
from fleet.model.networks.basic_filters import has_basic_filter, with_basic_filter
from fleet.model.networks.cluster_network import ClusterNetwork, Networks
from fleet.model.networks.fixed_addresses import FixedAddresses, without_prefix
from fleet.model.networks.inheritance import inherited, leaves_to_network
from fleet.model.networks.interface_settings import GivenAddresses, InterfaceSettings
from fleet.model.networks.subnet import Subnet
from fleet.model.nodes.features import Feature
from fleet.model.nodes.node import Offer
from fleet.model.request import InstanceRequest
from fleet.names import SYSTEM


@dataclass(frozen=True, slots=True, kw_only=True)
class Joins:
    """The node networks that an instance comes onto."""

    uuid: str
    namespace: str
    request: InstanceRequest
    names: Sequence[str]
    records: Networks  # those of them that have one, as the decision saw them
    is_return: bool = False  # a recreated instance has the settings of its interfaces already


def networks_on(request: InstanceRequest, offer: Offer | None) -> Sequence[str]:
    """Return the networks that a new instance joins on a node."""
    if request.networks or request.external or offer is None:
        return request.networks
    return [offer.default_network] if offer.default_network else []


def may_join(networks: Networks, namespace: str | None, name: str, closed: Collection[str] = ()) -> bool:
    if name in networks:
        return networks[name].admits(namespace)
    return namespace == SYSTEM or name not in closed


def first_open(networks: Networks, namespace: str | None, offer: Offer) -> str | None:
    """Return the network that a create without networks takes on a node. The first counts even while it is down."""
    if may_join(networks, namespace, offer.default_network, offer.closed_networks):
        return offer.default_network
    closed = set(offer.closed_networks)
    open_names = (name for name in offer.networks if may_join(networks, namespace, name, closed))
    return next((name for name in open_names if not bypasses(networks, namespace, name, offer)), None)


def bypasses(networks: Networks, namespace: str | None, name: str, offer: Offer) -> bool:
    """Whether a guest under this name would get round the cluster network of the same bridge."""
    others = guarded_on_bridge(networks, name, offer)
    if name in networks and networks[name].is_guarded:
        return not all(other.admits(namespace) for other in others)
    return bool(others)


def guarded_on_bridge(networks: Networks, name: str, offer: Offer) -> list[ClusterNetwork]:
    """Return the guarded networks that the node has on the bridge of this one, under other names."""
    return [networks[other] for other in offer.other_names(name) if other in networks and networks[other].is_guarded]


def second_name(name: str) -> Forbidden:
    problem = f"network {name} is a second name for a bridge that a cluster network restricts"
    return Forbidden(f"{problem}; `fleet network list` shows the networks that can be joined")


def not_open(namespace: str | None, name: str) -> Forbidden:
    advice = "`fleet network list` shows those that the admin has granted"
    return Forbidden(f"network {name} is not open to namespace {namespace}; {advice}")


def lacks_filter(network: ClusterNetwork, offer: Offer) -> bool:
    """Whether a new interface on the network gets a filter that the node cannot apply."""
    return network.range is not None and network.filter and Feature.FILTER not in offer.features


def lacks_basic_filter(request: InstanceRequest, name: str, offer: Offer) -> bool:
    return name in offer.unfilterable_networks and has_basic_filter(request, name)


def may_move_to_default(networks: Networks, namespace: str | None, present: str, offer: Offer) -> bool:
    """Whether a move may bring a guest that names no network onto the first one of this node."""
    default = offer.default_network
    if default == present:
        return True
    return may_change(networks, present, default) and may_join(networks, namespace, default, offer.closed_networks)


def may_change(networks: Networks, old: str, new: str) -> bool:
    """Whether a move may take a guest from one network to another."""
    is_bound = old in networks and bool(networks[old].namespaces)
    return old == new or not (is_bound or (new in networks and networks[new].is_guarded))


def reported_network(facts: Mapping[str, Any]) -> str:
    """Return the network of a guest that names none. Empty: its node has not said."""
    return str(next(iter(facts.get("networks", ())), ""))


def drawn_on(network: ClusterNetwork, request: InstanceRequest) -> list[Subnet]:
    """Return the subnets that give a new interface an address. A named or kept one replaces that of its version."""
    if request.external:
        return []
    named_versions = set(map(version_of, (*_named(network, request), *_kept(network, request))))
    return [subnet for subnet in network.subnets if subnet.range and subnet.version not in named_versions]


def with_interface(
    request: InstanceRequest, network: ClusterNetwork, addresses: Sequence[str], *, is_return: bool = False
) -> InstanceRequest:
    """Return the request after the join. It names the network, so that the guest stays on it wherever it moves."""
    name = network.node_network
    if not network.filter:
        request = with_basic_filter(request, name, is_on=False)
    named = request.fixed_addresses.get(name, FixedAddresses())
    inherits = leaves_to_network(named, network)
    if request.external or not (network.is_guarded or inherits):
        return request
    interfaces = dict(request.interfaces)
    if network.range or inherits:
        hosts = [*_kept(network, request), *addresses]
        given = [subnet.with_prefix(host) for subnet in network.subnets for host in hosts if host in subnet]
        settings = InterfaceSettings(
            slot=interfaces[name].slot if name in interfaces else None,
            automatic=GivenAddresses.model_construct(addresses=given, gateways=[], dns=[], search=[]),
            inherits=inherits,
            filtered=network.filter and network.range is not None,
        )
        if is_return and name in interfaces:
            saved = interfaces[name]
            settings = settings.model_copy(update={"filtered": saved.filtered, "floating": saved.floating})
        interfaces[name] = inherited(settings, named, network)
    return request.model_copy(update={"networks": request.networks or [name], "interfaces": interfaces})


def _kept(network: ClusterNetwork, request: InstanceRequest) -> list[str]:
    """Only a recreated instance has automatic addresses before it joins."""
    settings = request.interfaces.get(network.node_network)
    return [without_prefix(address) for address in settings.automatic.addresses] if settings else []


def _named(network: ClusterNetwork, request: InstanceRequest) -> list[str]:
    fixed = request.fixed_addresses.get(network.node_network)
    return [without_prefix(address) for address in fixed.addresses] if fixed else []
