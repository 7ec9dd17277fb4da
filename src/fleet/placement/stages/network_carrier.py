"""network_carrier: with `AUTO_LEAVE_BROKEN_HOST`, drop the nodes on which a network of the instance has no carrier."""

from collections.abc import Sequence

import numpy as np

from fleet.model.networks.network_access import networks_on
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.query import PlacementQuery
from fleet.placement.stage import DropReason, Drops, Example, Figures, Filter

OFFLINE = DropReason("network_offline", "a network of the instance has no carrier on the node")


def drops(query: PlacementQuery, frame: FleetColumns) -> Drops | None:
    if not frame.config.auto_leave_broken_host:
        return None
    offline = frame.nodes.coded("offline_networks")
    if not any(offline.values):
        return None
    dropped = [at for at in np.flatnonzero(offline.where(bool)).tolist() if needed_offline(query, frame, at)]
    return [(OFFLINE, frame.mask(dropped))] if dropped else None


def needed_offline(query: PlacementQuery, frame: FleetColumns, at: int) -> list[str]:
    """Return the networks that the instance would be on at this node, and that have no carrier there."""
    request = query.request
    node = frame.nodes.attributes[at]
    needed: Sequence[str] = networks_on(request, node.offer)
    if not request.networks and node.offer and request.present_network in node.offer.networks:
        needed = [request.present_network]
    return [name for name in needed if name in node.offline_networks]


def figures(query: PlacementQuery, frame: FleetColumns, at: int) -> Figures:
    return {"offline": needed_offline(query, frame, at)}


_ON = {"AUTO_LEAVE_BROKEN_HOST": True}
_NODE = {"worker": True, "networks": ["lan", "nat"], "offline_networks": "lan"}

STAGE = Filter(
    order=10.1,
    reasons=(OFFLINE,),
    drops=drops,
    figures=figures,
    spares_resize_home=True,
    examples=(
        Example("the requested network has none", OFFLINE, request={"networks": ["lan"]}, node=_NODE, config=_ON),
        Example("the same without the setting", request={"networks": ["lan"]}, node=_NODE),
        Example("no network requested, and the node's first has none", OFFLINE, node=_NODE, config=_ON),
        Example("another network has none", request={"networks": ["nat"]}, node=_NODE, config=_ON),
    ),
)
