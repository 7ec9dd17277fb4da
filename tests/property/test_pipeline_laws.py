"""Properties of every decision, for any fleet, request and seed."""

import json
from typing import Any

import numpy as np
from hypothesis import assume, given
from hypothesis import strategies as st

from fleet.model.capacity.resources import Amounts, Limits
from fleet.model.config.cluster_config import ClusterConfig
from fleet.model.nodes.node import CapacityRow, NodeRecord
from fleet.model.request import PlacementRequest, Reason
from fleet.model.scheduling.decision import Decision
from fleet.placement.cluster_view import ClusterView
from fleet.placement.explain.brief import brief_of
from fleet.placement.formats.document import inventory_of
from fleet.placement.formats.record import decode, decode_decision, encode_base, encode_changes, encode_decision
from fleet.placement.pipeline import decide
from tests.documents import a_node
from tests.property.fleets import (
    CAPACITY,
    CREATE,
    DECLARED,
    INVENTORIES,
    LAWS,
    METRICS,
    NAMES,
    PLAIN,
    SEEDS,
    documents,
    nodes,
    orders,
    requests,
    shuffled,
)

CAPACITY_STAGES = {"sufficient_idle_cpu", "sufficient_idle_memory", "sufficient_free_disk", "instance_slots", "gpu"}


def dropped_once(decision: Decision) -> list[str]:
    return [name for stage in decision.stages for name in stage.dropped]


def first_failures(decision: Decision) -> dict[str, tuple[str, str]]:
    """The first stage that drops each node, and the reason it gives."""
    found: dict[str, tuple[str, str]] = {}
    for stage in decision.stages:
        for name, details in stage.dropped.items():
            found.setdefault(name, (stage.name, details["reason"]))
    return found


@LAWS
@given(document=documents(), request=requests(), seed=SEEDS)
def test_ranked_and_dropped_partition_candidates(
    document: dict[str, Any], request: PlacementRequest, seed: int
) -> None:
    decision = decide(request, ClusterView.from_json(document), seed)
    assume(decision.code != "node_not_found")

    assert sorted([*decision.ranked, *dropped_once(decision)]) == sorted(node["name"] for node in document["nodes"])
    assert decision.refused == (not decision.ranked)
    assert sum(sum(reasons.values()) for reasons in decision.counts.values()) == len(dropped_once(decision))
    assert all(weight > 0 for weight in decision.weights.values())
    assert (brief_of(decision) is not None) == (decision.refused and bool(decision.counts))


@LAWS
@given(document=documents(), request=requests(), seed=SEEDS, data=st.data())
def test_node_order_does_not_affect_decision(
    document: dict[str, Any], request: PlacementRequest, seed: int, data: st.DataObject
) -> None:
    order = data.draw(orders(len(document["nodes"])))

    one = decide(request, ClusterView.from_json(document), seed)
    other = decide(request, ClusterView.from_json(shuffled(document, order)), seed)

    assert one.ranked == other.ranked
    assert one.counts == other.counts
    assert (one.code, one.stage, one.transient, one.summary, one.remedy, one.weights) == (
        other.code,
        other.stage,
        other.transient,
        other.summary,
        other.remedy,
        other.weights,
    )


@LAWS
@given(document=documents(), request=requests(), seed=SEEDS, data=st.data())
def test_instance_order_does_not_affect_decision(
    document: dict[str, Any], request: PlacementRequest, seed: int, data: st.DataObject
) -> None:
    other = {**document, "instances": data.draw(st.permutations(document["instances"]))}

    one, two = (
        decide(request, ClusterView.from_json(each), seed, explain=True).as_dict() for each in (document, other)
    )

    assert one == two


@LAWS
@given(document=documents(), request=requests(), before=requests(), seed=SEEDS, other_seed=SEEDS)
def test_decision_depends_only_on_request_view_and_seed(
    document: dict[str, Any], request: PlacementRequest, before: PlacementRequest, seed: int, other_seed: int
) -> None:
    """Earlier decisions on the same view have no effect, and the seed affects only the order."""
    used = ClusterView.from_json(document)
    decide(before, used, other_seed, explain=True)

    one = decide(request, used, seed)
    other = decide(request, ClusterView.from_json(document), seed)
    elsewhere = decide(request, used, other_seed)

    assert one.as_dict() == other.as_dict()
    assert (one.code, one.stage, one.transient, one.counts) == (
        elsewhere.code,
        elsewhere.stage,
        elsewhere.transient,
        elsewhere.counts,
    )
    assert set(one.ranked) == set(elsewhere.ranked)


@LAWS
@given(document=documents(), request=requests(), seed=SEEDS)
def test_decision_and_view_round_trip_through_json(
    document: dict[str, Any], request: PlacementRequest, seed: int
) -> None:
    view = ClusterView.from_json(document)
    form = decide(request, view, seed).as_dict()
    saved = json.loads(json.dumps(view.to_json(), allow_nan=False))

    assert form == json.loads(json.dumps(form, allow_nan=False))
    assert form == decide(request, ClusterView.from_json(saved), seed).as_dict()


@LAWS
@given(document=documents(), request=requests(), seed=SEEDS, data=st.data())
def test_decision_replays_from_its_stored_base_and_changes(
    document: dict[str, Any], request: PlacementRequest, seed: int, data: st.DataObject
) -> None:
    view = ClusterView.from_json(document)
    base, version = encode_base(view), view.version
    names = [node["name"] for node in document["nodes"]]
    changed = data.draw(st.lists(st.sampled_from(names), unique=True)) if names else []
    for name in changed:
        other = ClusterView.from_json({**document, "nodes": [data.draw(nodes(name))]}).frame
        at = np.array([view.index_of(name)])
        view._replace_counters(at, other.ledger)
        view._replace_samples(at, other.sample.matrix)
        view.update_gpus({view.node_id(int(at[0])): other.gpus.inventory(0)})
    view.now_us += data.draw(st.integers(0, 100_000_000))

    decision = decide(request, view, seed)
    replayed = decide(request, decode(base, encode_changes(view, version)), seed)
    stored = decode_decision(encode_decision(decision, "0"))

    assert decision.as_dict() == replayed.as_dict()
    assert (stored.summary, stored.counts, stored.code) == (decision.summary, decision.counts, decision.code)
    assert stored.ranked.tolist() == decision.ranked_indices.tolist()


@LAWS
@given(document=documents(), request=requests(), seed=SEEDS)
def test_explain_does_not_change_result(document: dict[str, Any], request: PlacementRequest, seed: int) -> None:
    view = ClusterView.from_json(document)

    plain, explained = decide(request, view, seed), decide(request, view, seed, explain=True)

    assert first_failures(plain).items() <= first_failures(explained).items()
    assert plain.ranked == explained.ranked
    assert (plain.code, plain.stage, plain.transient, plain.counts, plain.summary) == (
        explained.code,
        explained.stage,
        explained.transient,
        explained.counts,
        explained.summary,
    )


@LAWS
@given(document=documents(), request=requests(), seed=SEEDS)
def test_strategy_orders_by_band_and_drops_no_node(
    document: dict[str, Any], request: PlacementRequest, seed: int
) -> None:
    decision = decide(request, ClusterView.from_json(document), seed)

    buckets = [decision.ordered_by(int(at))["bucket"] for at in decision.ranked_indices]
    moved = buckets[1:] if request.reason is Reason.RESIZE else buckets

    assert moved == sorted(moved)
    assert len(set(decision.ranked)) == len(decision.ranked)


# --- filters agree with the guard ------------------------------------------------------------------------------------


def granted(document: dict[str, Any], node: dict[str, Any], request: PlacementRequest) -> bool:
    """The guard's arithmetic, written out: the row exists, it may be used, and every amount fits under its limit."""
    row, config = node.get("capacity"), document["config"]
    age, oldest = node["sample_age_seconds"], config.get("NODE_METRICS_MAX_AGE_SECONDS", 120)
    if row is None or node["state"] != "active" or node["scheduling"] != "enabled" or age is None or age >= oldest:
        return False
    asked = {
        "cpus": request.cpus,
        "memory_mb": request.memory_mb + config.get("INSTANCE_OVERHEAD_MB", 0),
        "disk_gb": request.disk_gb,
        "instances": 1,
    }
    return all(
        row[f"limit_{name}"] is None or row[f"used_{name}"] + amount <= row[f"limit_{name}"]
        for name, amount in asked.items()
    )


@st.composite
def sized_documents(draw: st.DrawFn) -> dict[str, Any]:
    """A document in which every node has a complete ledger row and only capacity can reject it."""
    document = draw(documents())
    for setting in ("ADMIT_UNSIZED_NODES", "DEDICATED_SLEEPY_NODES"):
        document["config"].pop(setting, None)
    for node in document["nodes"]:
        node["capacity"] = {name: draw(values) for name, values in CAPACITY.items()}
    return document


def quietened(document: dict[str, Any]) -> dict[str, Any]:
    """The same ledger on machines that measure as idle and roomy, with no figure missing."""
    for node in document["nodes"]:
        roomy = {"memory_available": 2**40, "disk_free_gb": 2**40, "memory_max": 2**40, "disk_total_gb": 2**40}
        idle = dict.fromkeys([*METRICS, "disk_foreign_gb"], 0) | {"is_hypervisor": True, "cpu_max_per_instance": 2**20}
        node["metrics"] = {**idle, "cpu_schedulable": 8, "cpu_threads": 8, **roomy}
    return document


@LAWS
@given(document=sized_documents(), request=requests(), seed=SEEDS)
def test_filters_match_guard_on_idle_nodes(document: dict[str, Any], request: PlacementRequest, seed: int) -> None:
    create = request.model_copy(update={**PLAIN, **CREATE})

    decision = decide(create, ClusterView.from_json(quietened(document)), seed)

    assert {node["name"] for node in document["nodes"] if granted(document, node, create)} == set(decision.ranked)


@LAWS
@given(document=sized_documents(), request=requests(), seed=SEEDS)
def test_measured_figures_may_only_refuse_more_than_guard(
    document: dict[str, Any], request: PlacementRequest, seed: int
) -> None:
    create = request.model_copy(update={**PLAIN, **CREATE})

    decision = decide(create, ClusterView.from_json(document), seed)

    assert set(decision.ranked) <= {node["name"] for node in document["nodes"] if granted(document, node, create)}


@LAWS
@given(document=documents(), request=requests(), seed=SEEDS)
def test_retry_is_not_charged_twice(document: dict[str, Any], request: PlacementRequest, seed: int) -> None:
    """On a node that holds its charge, a retry of any size is never dropped for lack of capacity."""
    retry = request.model_copy(update={"reason": Reason.CREATE, "instance": "i1", "destinations": None})
    held = {document["instances"][0][key] for key in ("node", "incoming_node")}

    decision = decide(retry, ClusterView.from_json(document), seed, explain=True)

    assert not [
        (stage.name, name)
        for stage in decision.stages
        if stage.name in CAPACITY_STAGES
        for name in held & set(stage.dropped)
    ]


# --- the view follows the ledger -------------------------------------------------------------------------------


@LAWS
@given(document=documents(), data=st.data())
def test_incremental_update_matches_full_reload(document: dict[str, Any], data: st.DataObject) -> None:
    view = ClusterView.from_json(document)
    before, version = view.frame, view.version
    names = [node["name"] for node in document["nodes"]]
    final = {node["name"]: node for node in document["nodes"]}
    for name in data.draw(st.lists(st.sampled_from(names), max_size=6)) if names else []:
        final[name] = data.draw(nodes(name))
        other = ClusterView.from_json({**document, "nodes": [final[name]]}).frame
        at = np.array([view.index_of(name)])
        view._replace_counters(at, other.ledger)
        view._replace_samples(at, other.sample.matrix)

    whole = ClusterView.from_json({**document, "nodes": [final[name] for name in names]}).frame
    # Node declarations are not columns, so row updates do not cover them.
    differs = (before.ledger != whole.ledger).any(axis=0) | (before.sample.matrix != whole.sample.matrix).any(axis=0)

    assert np.array_equal(view.frame.ledger, whole.ledger)
    assert np.array_equal(view.frame.sample.matrix, whole.sample.matrix)
    assert set(np.flatnonzero(differs).tolist()) <= set(view.rows_changed_since(version).tolist())


@st.composite
def records(draw: st.DrawFn) -> NodeRecord:
    """A large node with an arbitrary declaration."""
    name = draw(st.sampled_from(NAMES))
    return NodeRecord(
        name,
        node_id=NAMES.index(name) + 1 + draw(st.sampled_from([0, 0, len(NAMES)])),
        sample_at_us=1_000_000,
        metrics=a_node()["metrics"],
        capacity=CapacityRow(Limits(42, 192512, 980, None), Amounts()),
        gpu=inventory_of(draw(st.sampled_from(INVENTORIES))),
        **draw(DECLARED),
    )


@LAWS
@given(changes=st.lists(st.one_of(records(), records(), st.sampled_from(NAMES)), max_size=8), request=requests())
def test_redeclared_fleet_matches_its_latest_records(
    changes: list[NodeRecord | str], request: PlacementRequest
) -> None:
    create = request.model_copy(update=CREATE)
    view, last = ClusterView.from_records([], ClusterConfig(), 2_000_000), dict[str, NodeRecord]()
    for change in changes:
        if isinstance(change, NodeRecord):
            view.update_records([change])
            last[change.name] = change
        elif change in last:
            view.remove(last.pop(change).node_id)
        # Deciding fills caches, which the next change must invalidate.
        decide(create, view, 0)
    whole = ClusterView.from_records([last[view.name(at)] for at in range(len(view))], view.config, 2_000_000)

    assert view.to_json() == whole.to_json()
    assert decide(create, view, 0).as_dict() == decide(create, whole, 0).as_dict()
    assert [view.index_of_id(one.node_id) for one in last.values()] == [view.index_of(name) for name in last]
