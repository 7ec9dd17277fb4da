"""Compare the computed count for a shape with placing instances one by one until none fits."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import assume, given, settings
from hypothesis import strategies as st

from fleet.model.hardware.gpu_inventory import choose
from fleet.model.request import PlacementRequest, Reason
from fleet.placement.cluster_view import ClusterView
from fleet.placement.explain.shape_count import DIMENSIONS, count_shape
from fleet.placement.formats.document import inventory_of
from fleet.placement.pipeline import decide
from tests.property.fleets import LAWS, documents, requests
from tests.support.scale.sizes import sized

COUNTED_MAX = 40
GPU_FIELDS = ("gpu_count", "gpu_count_used", "mig_profiles", "mig_profiles_used", "gpus", "mig_instances", "gpu_kind")


@st.composite
def shapes(draw: st.DrawFn) -> PlacementRequest:
    """A request without neighbour constraints."""
    return draw(requests()).model_copy(
        update={
            "reason": Reason.CREATE,
            "instance": None,
            "destinations": None,
            "placement_rules": (),
            "affinity": None,
            "metadata": None,
        }
    )


def charge(node: dict[str, Any], request: PlacementRequest, overhead_mb: int) -> None:
    """Charge one more instance to a node, as the ledger does, without changing its sample.

    An omitted usage figure is unknown: no limit applies to it, and it stays unknown.
    """
    row, amounts = node["capacity"], request.amounts(overhead_mb)
    for name, amount in amounts.as_dict().items():
        if f"used_{name}" in row:
            row[f"used_{name}"] += amount
    row["pending_memory_mb"] += amounts.memory_mb
    row["pending_disk_gb"] += amounts.disk_gb
    if request.gpus:
        _bind(node, request)


def _bind(node: dict[str, Any], request: PlacementRequest) -> None:
    inventory = inventory_of({name: node[name] for name in GPU_FIELDS if name in node})
    asked = request.gpu_request
    chosen = choose(inventory, asked)
    assert chosen is not None
    if not chosen and request.gpu_profile:
        used = node.setdefault("mig_profiles_used", {})
        used[request.gpu_profile] = used.get(request.gpu_profile, 0) + request.gpus
    elif not chosen:
        node["gpu_count_used"] = node.get("gpu_count_used", 0) + request.gpus
    for unit in [*node.get("gpus", []), *node.get("mig_instances", [])]:
        if unit["uuid"] in chosen:
            unit["bound_to"] = "someone"


def placed_one_by_one(document: dict[str, Any], request: PlacementRequest) -> dict[str, int]:
    """Place and charge until no node is left; return how many each node took."""
    taken: dict[str, int] = {node["name"]: 0 for node in document["nodes"]}
    overhead = int(document["config"].get("INSTANCE_OVERHEAD_MB", 0))
    for _ in range(COUNTED_MAX + 1):
        decision = decide(request, ClusterView.from_json(document), 0)
        if decision.refused:
            return taken
        node = next(node for node in document["nodes"] if node["name"] == decision.ranked[0])
        charge(node, request, overhead)
        taken[node["name"]] += 1
    raise AssertionError("more fit than were counted")


@pytest.mark.system
@settings(LAWS, max_examples=sized(75, soak=300))
@given(document=documents(), request=shapes())
def test_count_matches_placing_one_by_one(document: dict[str, Any], request: PlacementRequest) -> None:
    document["config"].pop("ADMIT_UNSIZED_NODES", None)
    view = ClusterView.from_json(document)
    found = count_shape(request, view.frame)
    assume(found.counts.sum() <= COUNTED_MAX)

    taken = placed_one_by_one(view.to_json(), request)

    assert dict(zip(view.frame.nodes.names, found.counts.tolist(), strict=True)) == taken


@LAWS
@given(document=documents(), request=shapes())
def test_every_node_reports_its_limiting_resource(document: dict[str, Any], request: PlacementRequest) -> None:
    frame = ClusterView.from_json(document).frame
    found = count_shape(request, frame)

    assert len(found.bound) == len(frame)
    for at in range(len(frame)):
        name, reason = found.bounds[found.bound[at]]
        assert bool(reason) == (found.counts[at] == 0)
        assert not found.counts[at] or name in DIMENSIONS
