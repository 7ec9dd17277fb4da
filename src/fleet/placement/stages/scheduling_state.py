"""scheduling_state: drop cordoned and draining nodes, the source of a move, and nodes outside its `destinations`."""

from fleet.placement.columns import CORDONED, ENABLED, SCHEDULINGS, UNKNOWN
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.query import PlacementQuery
from fleet.placement.stage import DropReason, Drops, Example, Figures, Filter

MIGRATION_SOURCE = DropReason("migration_source", "the instance is moving away from this node")
NOT_A_DESTINATION = DropReason(
    "not_a_destination", "the node cannot receive the guest, or a drain or `SURVIVE=node` rules it out"
)
CORDONED_NODE = DropReason("cordoned", "an operator cordoned the node")
DRAINING_NODE = DropReason("draining", "the node is being drained")


def drops(query: PlacementQuery, frame: FleetColumns) -> Drops:
    found = [(MIGRATION_SOURCE, frame.mask(query.source))] if query.source >= 0 else []
    if query.destinations is not None:
        found.append((NOT_A_DESTINATION, ~query.destinations))
    intent = frame.counter("scheduling")
    cordoned = intent == CORDONED
    if query.resize_home >= 0:
        cordoned[query.resize_home] = False
    return (*found, (CORDONED_NODE, cordoned), (DRAINING_NODE, (intent != ENABLED) & (intent != CORDONED)))


def figures(query: PlacementQuery, frame: FleetColumns, at: int) -> Figures:
    intent = int(frame.counter("scheduling")[at])
    return {"scheduling": None if intent == UNKNOWN else SCHEDULINGS[intent]}


_HERE = [{"uuid": "i1", "node": "n1"}]
_RESIZE = {"reason": "resize", "instance": "i1"}

STAGE = Filter(
    order=3,
    reasons=(MIGRATION_SOURCE, NOT_A_DESTINATION, CORDONED_NODE, DRAINING_NODE),
    drops=drops,
    figures=figures,
    refusal="no_schedulable_nodes",
    examples=(
        Example("an enabled node"),
        Example("a cordoned node", CORDONED_NODE, node={"scheduling": "cordoned"}),
        Example("a draining node", DRAINING_NODE, node={"scheduling": "draining"}),
        Example("a move's source", MIGRATION_SOURCE, request={"reason": "migrate", "instance": "i1"}, instances=_HERE),
        Example("a named destination", request={"destinations": ["n1"]}),
        Example("an empty list of destinations", NOT_A_DESTINATION, request={"destinations": []}),
        Example("a resize on its own cordoned node", request=_RESIZE, node={"scheduling": "cordoned"}, instances=_HERE),
        Example("a resize on its draining node", DRAINING_NODE, _RESIZE, {"scheduling": "draining"}, instances=_HERE),
    ),
)
