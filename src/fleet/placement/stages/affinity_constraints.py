"""affinity_constraints: keep the nodes whose instances of the same namespace satisfy every `require_*` tag."""

import numpy as np

from fleet.model.scheduling.affinity import TagMatch
from fleet.placement.columns import Mask
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.query import PlacementQuery
from fleet.placement.rules import RuleScope
from fleet.placement.stage import DropReason, Drops, Example, Figures, Filter

REQUIRED_MISSING = DropReason("require_with_tag", "no neighbour there carries a tag that is required")
FORBIDDEN_PRESENT = DropReason("require_without_tag", "a neighbour there carries a tag that must not be there")


def carried(query: PlacementQuery, frame: FleetColumns, tag: TagMatch) -> Mask:
    """Return the nodes where a neighbour has the tag."""
    return query.once(tag, lambda: RuleScope(frame, query.namespace, query.request.instance).hosting(tag))


def drops(query: PlacementQuery, frame: FleetColumns) -> Drops | None:
    spec = query.request.affinity_spec
    if spec is None or not (spec.require_with or spec.require_without):
        return None
    missing, present = np.zeros((2, len(frame)), dtype=np.bool_)
    for tag in spec.require_with:
        missing |= ~carried(query, frame, tag)
    for tag in spec.require_without:
        present |= carried(query, frame, tag)
    return (REQUIRED_MISSING, missing), (FORBIDDEN_PRESENT, present)


def figures(query: PlacementQuery, frame: FleetColumns, at: int) -> Figures:
    if (spec := query.request.affinity_spec) is None:
        return {}
    missing = {str(tag): "missing" for tag in spec.require_with if not carried(query, frame, tag)[at]}
    present = {str(tag): "present" for tag in spec.require_without if carried(query, frame, tag)[at]}
    return {name: tags for name, tags in (("require_with_tag", missing), ("require_without_tag", present)) if tags}


_WITH = {"affinity": {"require_with_tag": ["web"]}}
_WITHOUT = {"affinity": {"require_without_tag": ["web"]}}
_WEB = {"uuid": "i1", "node": "n1", "tags": ["web"]}

STAGE = Filter(
    order=18,
    reasons=(REQUIRED_MISSING, FORBIDDEN_PRESENT),
    drops=drops,
    figures=figures,
    spares_resize_home=True,
    refusal="affinity_unsatisfiable",
    examples=(
        Example("a neighbour has the required tag", request=_WITH, instances=[_WEB]),
        Example("no neighbour has it", REQUIRED_MISSING, request=_WITH),
        Example("only another namespace has it", REQUIRED_MISSING, _WITH, instances=[{**_WEB, "namespace": "other"}]),
        Example("no neighbour has the forbidden tag", request=_WITHOUT),
        Example("a neighbour has the forbidden tag", FORBIDDEN_PRESENT, request=_WITHOUT, instances=[_WEB]),
    ),
)
