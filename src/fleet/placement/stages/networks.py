"""networks: keep the nodes that have every network the request names.

Why: a guest can only join a network that reaches its host. A request that names none gets each node's first. Nodes
whose worker has not reported make no real guests and are kept.
"""

from __future__ import annotations

from fleet.placement.ask import PlacementQuery
from fleet.placement.frame import FleetColumns
from fleet.placement.stage import Drops, Example, Figures, Filter, Reason

MISSING = Reason("network_missing", "the node lacks a network of the request")


def drops(ask: PlacementQuery, frame: FleetColumns) -> Drops | None:
    """Drop nodes with a worker that lack a network."""
    asked = set(ask.request.networks)
    if not asked or not frame.roster.offers:
        return None
    return ((MISSING, frame.roster.offering(lambda offer: not asked.issubset(offer.networks))),)


def figures(ask: PlacementQuery, frame: FleetColumns, at: int) -> Figures:
    """Return the networks that one node lacks, and those it has."""
    offer = frame.roster.traits[at].offer
    there = () if offer is None else offer.networks
    return {"missing": [name for name in ask.request.networks if name not in there], "networks": list(there)}


_NODE = {"worker": True, "networks": ["lan", "nat"]}

STAGE = Filter(
    order=10,
    reasons=(MISSING,),
    drops=drops,
    figures=figures,
    spares_resize_home=True,
    examples=(
        Example("a node without a reported worker is kept", request={"networks": ["dmz"]}),
        Example("without a wish every node will do", node=_NODE),
        Example("all networks are there", request={"networks": ["nat", "lan"]}, node=_NODE),
        Example("one of two is not enough", MISSING, request={"networks": ["lan", "dmz"]}, node=_NODE),
    ),
)
