"""instance_slots: keep nodes that are below their maximum number of instances, if they have one."""

from fleet.placement.columns import UNKNOWN, UNLIMITED, shown
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.query import PlacementQuery
from fleet.placement.stage import DropReason, Drops, Example, Filter

UNKNOWN_LIMIT = DropReason("unknown_limit_instances", "the ledger has no row for the node")
UNKNOWN_USED = DropReason("unknown_used_instances", "the number of instances on the node is unknown")
OVER_LIMIT = DropReason("over_limit_instances", "all of the node's slots are taken")


def drops(query: PlacementQuery, frame: FleetColumns) -> Drops:
    short = [(OVER_LIMIT, query.short_of("instances", frame.headroom_instances))]
    if frame.is_complete:
        return short
    limit = frame.limits[3]
    unknown = {UNKNOWN_LIMIT: limit == UNKNOWN, UNKNOWN_USED: (frame.used[3] == UNKNOWN) & (limit != UNLIMITED)}
    return [(reason, query.needed("instances", mask)) for reason, mask in unknown.items()] + short


STAGE = Filter(
    order=16,
    reasons=(UNKNOWN_LIMIT, UNKNOWN_USED, OVER_LIMIT),
    drops=drops,
    figures=lambda query, frame, at: {
        "used_instances": shown(frame.used[3][at]),
        "requested_instances": query.added("instances", at),
        "limit_instances": shown(frame.limits[3][at]),
    },
    capacity=True,
    examples=(
        Example("the last slot", node={"limit_instances": 2, "used_instances": 1}),
        Example("all slots taken", OVER_LIMIT, node={"limit_instances": 2, "used_instances": 2}),
        Example("no maximum", node={"limit_instances": None, "used_instances": 10_000}),
        Example("no ledger row", UNKNOWN_LIMIT, node={"capacity": None}),
        Example("an unknown instance count", UNKNOWN_USED, node={"limit_instances": 2, "without": ["used_instances"]}),
    ),
)
