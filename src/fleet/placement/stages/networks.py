"""networks: keep the nodes that have all requested networks. A request without networks gets the node's first one."""

from fleet.model.networks.fixed_addresses import names_only_mac
from fleet.model.nodes.node import Offer
from fleet.model.rate_limits import unlimitable
from fleet.placement import retired_features
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.query import PlacementQuery
from fleet.placement.stage import DropReason, Drops, Example, Figures, Filter

MISSING = DropReason("network_missing", "the node lacks a network of the request")
NO_FIXED = DropReason("user_network", "a network with fixed addresses is a `user` network on the node")
NO_RATE = DropReason("rate_on_user_network", "a network with a rate limit is a `user` network on the node")


def drops(query: PlacementQuery, frame: FleetColumns) -> Drops | None:
    wanted = set(query.request.networks)
    if not (wanted or query.request.network_rate_mb) or not frame.nodes.offers:
        return None
    offers = frame.nodes.coded("offer")
    dropped = [(MISSING, offers.where(lambda offer: not wanted.issubset(offer.networks)))]
    automatic = {name for name, settings in query.request.interfaces.items() if settings.automatic.addresses}
    fixed = query.request.fixed_addresses.keys() | automatic
    only_mac = {name for name, named in query.request.fixed_addresses.items() if names_only_mac(vars(named))}

    def lacks_addresses(offer: Offer) -> bool:
        possible = set() if retired_features.USER_MAC in offer.worker_lacks else only_mac - automatic
        return not (fixed - possible).isdisjoint(offer.user_networks)

    if fixed:
        dropped.append((NO_FIXED, offers.where(lacks_addresses)))
    if query.request.network_rate_mb:
        names = query.request.networks
        dropped.append(
            (NO_RATE, offers.where(lambda offer: bool(unlimitable(names, offer.networks, offer.user_networks))))
        )
    return dropped


def figures(query: PlacementQuery, frame: FleetColumns, at: int) -> Figures:
    offer = frame.nodes.attributes[at].offer
    networks = list(offer.networks) if offer else []
    return {"missing": [name for name in query.request.networks if name not in networks], "networks": networks}


_NODE = {"worker": True, "networks": ["lan", "nat"], "user_networks": ["nat"]}
_FIXED = {"addresses": ["192.0.2.50/24"]}
_ONLY_MAC = {"networks": ["nat"], "fixed_addresses": {"nat": {"mac": "02:00:00:12:34:56"}}}

STAGE = Filter(
    order=10,
    reasons=(MISSING, NO_FIXED, NO_RATE),
    drops=drops,
    figures=figures,
    spares_resize_home=True,
    examples=(
        Example("a node whose worker has not reported", request={"networks": ["dmz"]}),
        Example("no network requested", node=_NODE),
        Example("a rate limit on the default network", request={"network_rate_mb": 10}, node=_NODE),
        Example(
            "a rate limit on a `user` network",
            NO_RATE,
            request={"networks": ["nat"], "network_rate_mb": 10},
            node=_NODE,
        ),
        Example("both networks exist", request={"networks": ["nat", "lan"]}, node=_NODE),
        Example("one of two networks exists", MISSING, request={"networks": ["lan", "dmz"]}, node=_NODE),
        Example(
            "a fixed address", request={"networks": ["nat", "lan"], "fixed_addresses": {"lan": _FIXED}}, node=_NODE
        ),
        Example(
            "a fixed address on a `user` network",
            NO_FIXED,
            request={"networks": ["nat"], "fixed_addresses": {"nat": _FIXED}},
            node=_NODE,
        ),
        Example("only a MAC address on a `user` network", request=_ONLY_MAC, node=_NODE),
    ),
)
