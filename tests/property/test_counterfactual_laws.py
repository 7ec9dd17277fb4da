"""Remedy properties: each remedy works when applied literally, and suggested amounts are maximal."""

from __future__ import annotations

import re
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from fleet.model.request import PlacementRequest, parse_placement_request
from fleet.placement.cluster_view import ClusterView
from fleet.placement.explain.counterfactuals import DECISIONS_MAX, KIND_MAX, REMEDIES_MAX, Remedy, remedies
from fleet.placement.explain.what_if import emptied_for
from fleet.placement.formats.record import decode, encode_base
from fleet.placement.pipeline import decide, decide_on
from fleet.placement.query import PlacementQuery
from tests.property.fleets import LAWS, SEEDS, documents, orders, requests, shuffled
from tests.property.remedies import apply, body_of, read
from tests.support.scale.sizes import sized

pytestmark = pytest.mark.system

MANY = settings(LAWS, max_examples=sized(50, soak=200))
AMOUNTS = {"cpus", "memory_mb", "disk_gb", "gpus"}


def awaits_sample(remedy: Remedy) -> bool:
    """Only the node's next sample says whether the request fits."""
    return remedy.node is None and remedy.change[0].get("action") in {"publish", "retry", "check"}


def is_waiting(remedy: Remedy) -> bool:
    return remedy.change[0].get("action") == "wait"


@pytest.mark.system
@MANY
@given(document=documents(), request=requests(), seed=SEEDS)
def test_every_remedy_works_when_applied(document: dict[str, Any], request: PlacementRequest, seed: int) -> None:
    view = ClusterView.from_json(document)

    for remedy in remedies(request, view, seed):
        body, changed = body_of(request), document
        if awaits_sample(remedy):
            continue
        if is_waiting(remedy):
            frame, at = view.frame, view.index_of(remedy.change[0]["node"])
            decision = decide_on(request, emptied_for(frame, at, PlacementQuery.of(request, frame)), seed)
        else:
            for change in remedy.change:
                body, changed = apply(change, body, changed)
            decision = decide(*read(body, changed), seed)
        assert decision.ranked, remedy.text
        assert remedy.node is None or (decision.ranked[0], len(decision.ranked)) == (remedy.node, remedy.nodes)


@MANY
@given(document=documents(), request=requests(), seed=SEEDS)
def test_suggested_amount_is_largest_that_fits(document: dict[str, Any], request: PlacementRequest, seed: int) -> None:
    for remedy in remedies(request, ClusterView.from_json(document), seed):
        lowered = [change for change in remedy.change if change.get("field") in AMOUNTS and change["to"]]
        body, changed = body_of(request), document
        for change in remedy.change if lowered else ():
            body, changed = apply(change, body, changed)
        for change in lowered:
            assert change["to"] < change["from"]
            more = {**body, change["field"]: change["to"] + 1}
            assert decide(*read(more, changed), seed).refused, remedy.text


@LAWS
@given(document=documents(), request=requests(), seed=SEEDS)
def test_ranking_has_no_remedies_and_refusal_has_few(
    document: dict[str, Any], request: PlacementRequest, seed: int
) -> None:
    view = ClusterView.from_json(document)
    found = remedies(request, view, seed)

    assert not (decide(request, view, seed).ranked and found)
    assert len(found) <= REMEDIES_MAX + 4
    assert len({remedy.text for remedy in found}) == len(found)
    assert KIND_MAX < DECISIONS_MAX


@LAWS
@given(document=documents(), request=requests(), seed=SEEDS, data=st.data())
def test_remedies_survive_storage_and_node_reordering(
    document: dict[str, Any], request: PlacementRequest, seed: int, data: st.DataObject
) -> None:
    view = ClusterView.from_json(document)
    order = data.draw(orders(len(document["nodes"])))

    found = remedies(request, view, seed)

    assert found == remedies(request, decode(encode_base(view)), seed, decide(request, view, seed))
    assert found == remedies(request, ClusterView.from_json(shuffled(document, order)), seed)


@MANY
@given(document=documents(), request=requests(), seed=SEEDS)
def test_nearest_and_cordoned_nodes_fit_after_suggested_fix(
    document: dict[str, Any], request: PlacementRequest, seed: int
) -> None:
    view = ClusterView.from_json(document)
    frame = view.frame
    remedy = decide(request, view, seed).remedy

    if nearest := re.match(r"nearest is (\S+):", remedy):
        freed = emptied_for(frame, view.index_of(nearest[1]), PlacementQuery.of(request, frame))
        assert nearest[1] in decide_on(request, freed, seed).ranked
    if cordoned := re.match(r"uncordon (?:one of \d+ nodes, such as )?(\S+)", remedy):
        change = {"action": "uncordon", "node": cordoned[1]}
        assert decide(*read(*apply(change, body_of(request), document)), seed).ranked


@MANY
@given(document=documents(), request=requests(), seed=SEEDS)
def test_wait_remedy_names_shortfall_of_nearest_node(
    document: dict[str, Any], request: PlacementRequest, seed: int
) -> None:
    view = ClusterView.from_json(document)
    decision = decide(request, view, seed)
    waits = [remedy for remedy in remedies(request, view, seed, decision) if is_waiting(remedy)]
    for wait in waits:
        if decision.remedy.startswith(f"nearest is {wait.change[0]['node']}:"):
            shortfalls = decision.remedy.partition("it lacks ")[2].split(" and ")
            assert [part for part in shortfalls if f"{part} more" not in wait.text] == []


def test_emptied_node_with_full_disk_fits_diskless_instance() -> None:
    metrics = {
        **dict.fromkeys(("cpu_threads", "cpu_load_1", "cpu_total_instance_vcpus", "memory_max", "memory_available"), 0),
        "is_hypervisor": True,
        "cpu_schedulable": 1,
        "cpu_max_per_instance": 1,
        "disk_free_gb": 0,
    }
    limits = dict.fromkeys(("limit_cpus", "limit_memory_mb", "limit_disk_gb", "limit_instances"))
    used = dict.fromkeys(("used_cpus", "used_memory_mb", "used_disk_gb", "used_instances", "pending_disk_gb"), 0)
    node = {"name": "n1", "state": "active", "scheduling": "enabled", "sample_age_seconds": 1, "metrics": metrics}
    view = ClusterView.from_json({"nodes": [{**node, "capacity": limits | used}]})
    request = parse_placement_request({"cpus": 1, "memory_mb": 1, "disk_gb": 0})

    freed = emptied_for(view.frame, 0, PlacementQuery.of(request, view.frame))

    assert decide_on(request, freed, 0).ranked == ("n1",)
