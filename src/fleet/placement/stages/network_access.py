"""network_access: keep the nodes on which the instance may be on its networks, or else on the node's first one.

It applies only to cluster networks, to networks that a node closes to tenants, and to those that it cannot filter.
"""

from collections.abc import Callable

from fleet.model.networks.network_access import (
    bypasses,
    lacks_basic_filter,
    lacks_filter,
    may_change,
    may_join,
    may_move_to_default,
    networks_on,
)
from fleet.model.nodes.node import Offer
from fleet.placement import retired_features
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.query import PlacementQuery
from fleet.placement.stage import DropReason, Drops, Example, Figures, Filter

CLOSED = DropReason("network_closed", "the network that the instance would join is not open to its namespace")
SECOND_NAME = DropReason("second_name", "on the node, the network is a second name for a restricted bridge")
UNABLE = DropReason("cannot_filter", "the node cannot filter, or cannot give a guest an address, on that network")
CHANGES = DropReason("network_would_change", "the move would take the guest onto or off a cluster network")
UNKNOWN = DropReason("first_network_unknown", "its worker has not said whether its first network is a cluster network")


def drops(query: PlacementQuery, frame: FleetColumns) -> Drops | None:
    if not frame.nodes.offers:
        return None
    if not (frame.config.networks or query.request.networks or any(map(_restricts, frame.nodes.offers))):
        return None
    instance = frame.instances.get(query.request.instance or "")
    home = frame.nodes.index.get(instance.node or "") if instance else None
    reasons = {
        offer: why_no_join(query, frame, offer) if home is None else _why_no_move(query, frame, home, offer)
        for offer in frame.nodes.offers
    }

    def has(reason: DropReason) -> Callable[[Offer], bool]:
        return lambda offer: reasons[offer] is reason

    offers = frame.nodes.coded("offer")
    dropped = [(reason, offers.where(has(reason))) for reason in STAGE.reasons if reason in reasons.values()]
    if not (query.request.networks or query.request.external) and _has_guarded_default(frame):
        dropped.append((UNKNOWN, ~offers.has_value() & frame.nodes.coded("backend").equal("libvirt")))
    return dropped or None


def _restricts(offer: Offer) -> bool:
    return bool(offer.unfilterable_networks) or offer.default_network in offer.closed_networks


def _has_guarded_default(frame: FleetColumns) -> bool:
    defaults = (frame.config.networks.get(offer.default_network) for offer in frame.nodes.offers)
    return any(network is not None and network.is_guarded for network in defaults)


def why_no_join(query: PlacementQuery, frame: FleetColumns, offer: Offer) -> DropReason | None:
    networks = frame.config.networks
    for name in networks_on(query.request, offer):
        if not may_join(networks, query.namespace, name, offer.closed_networks):
            return CLOSED
        if bypasses(networks, query.namespace, name, offer):
            return SECOND_NAME
        record = networks.get(name)
        if (record is None or record.filter) and lacks_basic_filter(query.request, name, offer):
            return UNABLE
        gets_interface = record is not None and record.range is not None and not query.request.external
        if gets_interface and (name in offer.user_networks or lacks_filter(networks[name], offer)):
            return UNABLE
        if gets_interface and retired_features.INTERFACES in offer.worker_lacks:
            return UNABLE
    return None


def _why_no_move(query: PlacementQuery, frame: FleetColumns, home: int, offer: Offer) -> DropReason | None:
    """A guest keeps the networks that it names, and the one that its node has reported if the next node has it."""
    request = query.request
    networks = frame.config.networks
    if request.external:
        return None
    at_home = frame.nodes.attributes[home].offer or Offer()
    present = request.present_network or at_home.default_network
    stays = request.networks or request.present_network in offer.networks
    if not (stays or may_change(networks, present, offer.default_network)):
        return CHANGES
    has_network = stays or present in offer.networks
    if not (has_network or may_move_to_default(networks, query.namespace, present, offer)):
        return CLOSED
    before = request.networks or [present]
    after = before if stays else [offer.default_network]
    for name in after:
        is_there_already = name in before and bypasses(networks, query.namespace, name, at_home)
        if bypasses(networks, query.namespace, name, offer) and not is_there_already:
            return SECOND_NAME
    arrives_on = before if has_network else after
    return UNABLE if any(lacks_basic_filter(request, name, offer) for name in arrives_on) else None


def figures(query: PlacementQuery, frame: FleetColumns, at: int) -> Figures:
    return {"networks": list(networks_on(query.request, frame.nodes.attributes[at].offer))}


_NODE = {"worker": True, "networks": ["lan", "trunk-20"], "closed_networks": ["trunk-20"]}
_BRIDGE = {"worker": True, "networks": ["lan"], "closed_networks": ["lan"]}
_RESTRICTED = [{"name": "prod", "node_network": "lan", "namespaces": ["shop"]}]
_WITH_RANGE = [{"name": "prod", "node_network": "lan", "subnet": "192.0.2.0/24", "range": "192.0.2.50-192.0.2.99"}]

STAGE = Filter(
    order=10.2,
    reasons=(CLOSED, UNABLE, CHANGES, UNKNOWN, SECOND_NAME),
    drops=drops,
    figures=figures,
    spares_resize_home=True,
    examples=(
        Example("a network without a record", request={"namespace": "ci", "networks": ["lan"]}, node=_NODE),
        Example("a VLAN without a record", CLOSED, request={"namespace": "ci", "networks": ["trunk-20"]}, node=_NODE),
        Example("the first network is a bridge without a record", CLOSED, request={"namespace": "ci"}, node=_BRIDGE),
        Example("the same for the admin", request={"namespace": "system"}, node=_BRIDGE),
        Example(
            "the basic filter, on a network that takes none",
            UNABLE,
            request={"namespace": "ci", "basic_filters": [0]},
            node={**_NODE, "unfilterable_networks": ["lan"]},
        ),
        Example(
            "the first network is its namespace's", request={"namespace": "shop"}, node=_NODE, networks=_RESTRICTED
        ),
        Example(
            "the first network is another's", CLOSED, request={"namespace": "ci"}, node=_NODE, networks=_RESTRICTED
        ),
        Example(
            "a second name for the bridge of a range",
            SECOND_NAME,
            request={"networks": ["old"]},
            node={"worker": True, "networks": ["lan", "old"], "same_bridge": ["lan,old"]},
            networks=_WITH_RANGE,
        ),
        Example("a range", node={**_NODE, "features": ["filter"]}, networks=_WITH_RANGE),
        Example("a range, and no filter", UNABLE, node=_NODE, networks=_WITH_RANGE),
        Example(
            "a node whose worker has not reported",
            UNKNOWN,
            node={"backend": "libvirt"},
            others=[{"name": "n2", **_NODE}],
            networks=_RESTRICTED,
        ),
        Example(
            "a guest from a node with another first network",
            CHANGES,
            request={"reason": "migrate", "instance": "web"},
            node=_NODE,
            others=[{"name": "n2", "worker": True, "networks": ["nat"]}],
            instances=[{"uuid": "web", "node": "n2"}],
            networks=_RESTRICTED,
        ),
    ),
)
