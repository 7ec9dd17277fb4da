"""resources: keep the nodes with enough free of each custom resource that the request names.

A resize is checked only for its increase, so a lowered count takes nothing from an instance.
"""

from fleet.placement import stocks
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.query import PlacementQuery
from fleet.placement.stage import DropReason, Drops, Example, Figures, Filter

NAME = "resources"
UNDECLARED = DropReason("resource_undeclared", "the node does not declare a requested resource")
TOO_LITTLE = DropReason("resource_short", "too little of a requested resource is free on the node")


def drops(query: PlacementQuery, frame: FleetColumns) -> Drops | None:
    needs = query.request.resource_needs
    if not needs:
        return None
    short = stocks.short_of(query, frame, needs)
    declared = frame.supplies.declaring(needs[0].name)
    for need in needs[1:]:
        declared = declared & frame.supplies.declaring(need.name)
    return (UNDECLARED, short & ~declared), (TOO_LITTLE, short)


def figures(query: PlacementQuery, frame: FleetColumns, at: int) -> Figures:
    found: Figures = {}
    for figure in stocks.figures(query, frame, query.request.resource_needs, at):
        found |= {f"{part}_{figure.dimension}": getattr(figure, part) for part in ("used", "requested", "limit")}
    return found


_ONE_FREE = {"resources": [{"name": "licence", "total": 4, "used": 3}]}
_LOWERED = {"resources": [{"name": "licence", "total": 1, "used": 2}]}
_HOLDER = [{"uuid": "i1", "node": "n1", "holdings": [{"name": "licence", "amount": 2}]}]
_RESIZE = {"reason": "resize", "instance": "i1"}

STAGE = Filter(
    order=17.5,
    reasons=(UNDECLARED, TOO_LITTLE),
    drops=drops,
    figures=figures,
    capacity=True,
    examples=(
        Example("no resource requested"),
        Example("the last licence", request={"custom_resources": {"licence": 1}}, node=_ONE_FREE),
        Example("two licences requested, one free", TOO_LITTLE, {"custom_resources": {"licence": 2}}, _ONE_FREE),
        Example(
            "only another node declares it",
            UNDECLARED,
            request={"custom_resources": {"licence": 1}},
            others=[{"name": "n2", **_ONE_FREE}],
        ),
        Example(
            "a resize that keeps more than the lowered count",
            request={**_RESIZE, "custom_resources": {"licence": 2}},
            node=_LOWERED,
            instances=_HOLDER,
        ),
        Example(
            "a resize that asks for one more",
            TOO_LITTLE,
            request={**_RESIZE, "custom_resources": {"licence": 3}},
            node=_LOWERED,
            instances=_HOLDER,
        ),
    ),
)
