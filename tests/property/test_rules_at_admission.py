"""Admission's rule check under lock agrees with the pipeline on every node."""

from __future__ import annotations

from typing import Any

import numpy as np
from hypothesis import given

from fleet.model.request import PlacementRequest
from fleet.placement.cluster_view import ClusterView
from fleet.placement.instances import InstanceRecord
from fleet.placement.neighbourhood import Neighbourhood
from fleet.placement.query import PlacementQuery
from fleet.placement.rules import Constraints
from fleet.placement.stages import affinity_constraints, arch, labels, placement_rules, region
from tests.property.fleets import LAWS, documents, requests


@LAWS
@given(document=documents(), request=requests())
def test_rule_check_under_lock_matches_pipeline(document: dict[str, Any], request: PlacementRequest) -> None:
    frame = ClusterView.from_json(document).frame
    query = PlacementQuery.of(request, frame)
    dropped = np.zeros(len(frame), dtype=np.bool_)
    for stage in (region, arch, labels, affinity_constraints, placement_rules):
        for _, mask in stage.drops(query, frame) or ():
            dropped |= mask
    enforced = Constraints.of(request, ())
    neighbourhood = Neighbourhood(frame.nodes, frame.instances.values())
    instance = InstanceRecord(request.instance or "", query.namespace)
    broken = [bool(enforced and neighbourhood.violations(instance, enforced, at)) for at in range(len(frame))]

    assert broken == dropped.tolist()


@LAWS
@given(request=requests())
def test_recheck_skips_relaxed_rules_but_never_requirements(request: PlacementRequest) -> None:
    enforced = Constraints.of(request, ("placement_rules",))
    spec = request.affinity_spec

    declared = request.placement.labels or request.region or request.arch
    assert (enforced is not None) == (bool(declared) or (spec is not None and spec.constrains))
    assert enforced is None or enforced.rules == ()
