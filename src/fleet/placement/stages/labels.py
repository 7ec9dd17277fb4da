"""labels: keep the nodes that have every label of the request's selector, with exactly that value."""

from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.query import PlacementQuery
from fleet.placement.stage import DropReason, Drops, Example, Figures, Filter

LABELS_MISSING = DropReason("labels_missing", "the node lacks a label of the selector, or has another value for it")


def drops(query: PlacementQuery, frame: FleetColumns) -> Drops | None:
    selector = query.request.placement.labels
    return [(LABELS_MISSING, ~frame.nodes.carrying(selector))] if selector else None


def figures(query: PlacementQuery, frame: FleetColumns, at: int) -> Figures:
    labels = frame.nodes.attributes[at].labels
    selector = query.request.placement.labels
    return {"unmatched": sorted(f"{key}={value}" for key, value in selector.items() if labels.get(key) != value)}


_SELECTOR = {"placement": {"labels": {"disk": "nvme", "tier": "build"}}}

STAGE = Filter(
    order=11,
    reasons=(LABELS_MISSING,),
    drops=drops,
    figures=figures,
    spares_resize_home=True,
    refusal="labels_unmatched",
    examples=(
        Example("an empty selector", node={"labels": {"disk": "hdd"}}),
        Example("all labels match", request=_SELECTOR, node={"labels": {"disk": "nvme", "tier": "build", "rack": "a"}}),
        Example("one of two labels matches", LABELS_MISSING, request=_SELECTOR, node={"labels": {"disk": "nvme"}}),
        Example("a node without labels", LABELS_MISSING, request=_SELECTOR),
    ),
)
