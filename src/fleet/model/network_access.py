"""Who may join a network, what that needs of a node, and where a guest without named networks may move.

| the node network has            | who may join it    | a move may bring a guest     |
|---------------------------------|--------------------|------------------------------|
| no record                       | all                | onto it and off it           |
| no record, and a node closes it | `system`           | neither: it is no default    |
| a record with a range           | all                | only off it                  |
| a record with namespaces        | those              | neither onto it nor off it   |
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from fleet.model.address_range import version_of
from fleet.model.cluster_network import ClusterNetwork, Networks
from fleet.model.errors import Forbidden
from fleet.model.features import Feature
from fleet.model.fixed_addresses import FixedAddresses, without_prefix
from fleet.model.interface_settings import InterfaceSettings
from fleet.model.node import Offer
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


def networks_on(request: InstanceRequest, offer: Offer | None) -> Sequence[str]:
    """Return the networks that a new instance joins on a node."""
    if request.networks or request.external or offer is None:
        return request.networks
    return [offer.default_network] if offer.default_network else []


def may_join(networks: Networks, namespace: str | None, name: str, closed: Collection[str] = ()) -> bool:
    if name in networks:
        return networks[name].admits(namespace)
    return namespace == SYSTEM or name not in closed


def not_open(namespace: str | None, name: str) -> Forbidden:
    advice = "`fleet network list` shows the cluster networks that it may join"
    return Forbidden(f"network {name} is not open to namespace {namespace}; {advice}")


def missing_features(network: ClusterNetwork, offer: Offer) -> list[str]:
    """Return what a node lacks for a new interface on the network."""
    if network.range is None:
        return []
    needed = [Feature.INTERFACES, Feature.FILTER] if network.filter else [Feature.INTERFACES]
    return [feature.value for feature in needed if feature not in offer.features]


def may_change(networks: Networks, old: str, new: str) -> bool:
    """Whether a move may take a guest from one network to another."""
    is_bound = old in networks and bool(networks[old].namespaces)
    return old == new or not (is_bound or (new in networks and networks[new].is_guarded))


def reported_network(facts: Mapping[str, Any]) -> str:
    """Return the network of a guest that names none. Empty: its node has not said."""
    return str(next(iter(facts.get("networks", ())), ""))


def needs_address(network: ClusterNetwork, request: InstanceRequest) -> bool:
    """An address that the admin has named replaces the automatic one of its IP version."""
    if network.address_range is None or request.external:
        return False
    return network.address_range.version not in map(version_of, _named(network, request))


def with_interface(request: InstanceRequest, network: ClusterNetwork, address: str | None) -> InstanceRequest:
    """Return the request after the join. It names the network, so that the guest stays on it wherever it moves."""
    name = network.node_network
    if request.external or not network.is_guarded:
        return request
    interfaces = dict(request.interfaces)
    if network.subnet and network.range:
        before = interfaces.get(name)
        automatic = FixedAddresses()
        if address:
            automatic = FixedAddresses.model_construct(
                addresses=[f"{address}/{network.subnet.partition('/')[2]}"],
                gateways=[network.gateway] if network.gateway else [],
                dns=network.dns,
                search=[],
            )
        slot = before.slot if before else None
        interfaces[name] = InterfaceSettings(slot=slot, automatic=automatic, filtered=network.filter)
    return request.model_copy(update={"networks": request.networks or [name], "interfaces": interfaces})


def _named(network: ClusterNetwork, request: InstanceRequest) -> list[str]:
    fixed = request.fixed_addresses.get(network.node_network)
    return [without_prefix(address) for address in fixed.addresses] if fixed else []
