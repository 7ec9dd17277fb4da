"""Refusal causes: their precedence, whether they are transient, and their messages."""

from __future__ import annotations

from typing import Any

import pytest

from fleet.model.scheduling.decision import Decision
from tests.documents import a_node
from tests.unit.placement.decisions import Form, decision_on

A100 = "NVIDIA A100-SXM4-40GB"
RULE: Form = {"resource": "virtual_machine", "operator": "has", "tags": {"role": "ghost"}}
TOO_LARGE = 200_000


def card(bound_to: str | None = None) -> dict[str, Any]:
    return {"uuid": f"GPU-{bound_to}", "model": A100, "bound_to": bound_to}


def cause_of(decision: Decision) -> tuple[str | None, str | None, bool]:
    return decision.code, decision.stage, decision.transient


def assert_mentions(decision: Decision, *words: str) -> None:
    """Assert that the user-facing text contains these words."""
    text = f"{decision.summary}; {decision.remedy}"
    assert [word for word in words if word not in text] == [], text


# --- precedence of causes, highest first -----------------------------------------------------------------------------

EVERYTHING: Form = {
    "placement": {"node": "n1", "labels": {"tier": "build"}},
    "region": "mars",
    "gpus": 1,
    "memory_mb": TOO_LARGE,
    "placement_rules": [RULE],
}


def without(*names: str) -> dict[str, Any]:
    return {name: value for name, value in EVERYTHING.items() if name not in names}


def test_unknown_name_comes_first_even_in_empty_fleet() -> None:
    assert cause_of(decision_on(**EVERYTHING)) == ("node_not_found", None, False)
    assert_mentions(decision_on(**EVERYTHING), "no node is called n1", "no node is registered")

    other = decision_on(a_node(name="n2", scheduling="cordoned"), **EVERYTHING)

    assert other.code == "node_not_found"
    assert_mentions(other, "no node is called n1", "1 node is registered")


def test_unknown_destination_counts_as_unknown_name() -> None:
    placed = ({"uuid": "i1", "node": "n1", "cpus": 1, "memory_mb": 1024, "disk_gb": 0},)
    decision = decision_on(
        a_node(state="error"), reason="evacuate", instance="i1", destinations=["n1", "n9"], instances=placed
    )

    assert decision.code == "node_not_found"
    assert_mentions(decision, "n9")


def test_no_nodes_precedes_node_specific_causes() -> None:
    unpinned = {**without("gpus"), "placement": {"labels": {"tier": "build"}}}

    assert cause_of(decision_on(**unpinned)) == ("no_nodes", None, False)
    assert_mentions(decision_on(**unpinned), "placement requires registered nodes")


def test_gpu_request_on_empty_fleet_asks_for_gpu_node() -> None:
    decision = decision_on(**{**EVERYTHING, "placement": {"labels": {"tier": "build"}}})

    assert decision.code == "no_gpu_nodes"
    assert_mentions(decision, "gpu workloads require a registered gpu node")


def test_pin_comes_before_unschedulable_fleet() -> None:
    decision = decision_on(a_node(scheduling="cordoned"), **EVERYTHING)

    assert cause_of(decision) == ("pin_ineligible", "scheduling_state", False)
    assert_mentions(decision, "node n1 is not eligible", "cordoned", "scheduling_state")


@pytest.mark.parametrize(
    ("node", "request_body", "stage", "gate"),
    [
        ({"state": "error"}, {}, "node_state", "not_active"),
        ({"sample_age_seconds": 500}, {}, "node_state", "stale_sample"),
        ({"scheduling": "draining"}, {}, "scheduling_state", "draining"),
        ({"is_hypervisor": False}, {}, "is_hypervisor", "not_a_hypervisor"),
        ({"region": "eu"}, {"region": "us"}, "region", "other_region"),
        ({"arch": "arm64"}, {"arch": "amd64"}, "arch", "other_arch"),
        ({"backend": "firecracker"}, {"gpus": 1}, "backend", "backend_without_gpus"),
        ({"labels": {"disk": "hdd"}}, {"labels": {"disk": "nvme"}}, "labels", "labels_missing (it lacks disk=nvme "),
        ({"cpu_max_per_instance": 2}, {"cpus": 4}, "cpu_max_per_instance", "over_cpu_max_per_instance"),
    ],
)
def test_ineligible_pin_names_node_and_gate(
    node: dict[str, Any], request_body: dict[str, Any], stage: str, gate: str
) -> None:
    """Even if another node fits: a pin is a hard constraint."""
    body = dict(request_body)
    pin = {"node": "n1", "labels": body.pop("labels", {})}

    decision = decision_on(a_node(**node), a_node(name="n2", gpu_count=1), placement=pin, **body)

    assert cause_of(decision) == ("pin_ineligible", stage, False)
    assert_mentions(decision, "node n1 is not eligible", gate, stage)


def test_pinned_node_outside_sleepy_pool_is_named_with_its_gate() -> None:
    decision = decision_on(
        a_node(), config={"DEDICATED_SLEEPY_NODES": True}, placement={"node": "n1"}, sleep_after_idle_seconds=60
    )

    assert cause_of(decision) == ("pin_ineligible", "sleepy_pool", False)


def test_pin_that_breaks_tags_or_rules_gets_affinity_code() -> None:
    pin = {"node": "n1"}

    constraint = decision_on(a_node(), placement=pin, affinity={"require_with_tag": ["ghost"]})
    rule = decision_on(a_node(), placement=pin, placement_rules=[RULE])

    assert cause_of(constraint) == ("affinity_unsatisfiable", "affinity_constraints", False)
    assert cause_of(rule) == ("affinity_unsatisfied", "placement_rules", False)
    assert_mentions(rule, "node n1 fails placement_rules")


def test_full_pinned_node_reports_name_and_shortfall() -> None:
    nodes = [a_node(name="n1"), a_node(name="n2", memory_available=10**6, limit_memory_mb=10**6)]

    decision = decision_on(*nodes, placement={"node": "n1"}, memory_mb=100_000)

    assert cause_of(decision) == ("out_of_capacity", "sufficient_idle_memory", True)
    assert_mentions(decision, "node n1 has no room", "MiB of memory")


def test_pinned_node_too_small_when_empty_is_reported() -> None:
    nodes = [a_node(name="n1"), a_node(name="n2", limit_memory_mb=10**6)]

    decision = decision_on(*nodes, placement={"node": "n1"}, memory_mb=TOO_LARGE)

    assert cause_of(decision) == ("out_of_capacity", "sufficient_idle_memory", False)
    assert_mentions(decision, "node n1 has no room", "exceed its limit of 192512")


def test_largest_limit_says_if_larger_nodes_are_ruled_out() -> None:
    nodes = [a_node(name="n1"), a_node(name="n2", limit_memory_mb=10**6, scheduling="cordoned")]

    decision = decision_on(*nodes, memory_mb=TOO_LARGE)

    assert_mentions(decision, "largest limit, 192512 (n1), except on nodes that are ruled out for other reasons")


def test_nothing_schedulable_comes_before_labels_gpus_and_room() -> None:
    body = {**without("placement"), "placement": {"labels": {"tier": "build"}}}
    nodes = [
        a_node(name="n1", scheduling="cordoned"),
        a_node(name="n2", state="missing"),
        a_node(name="n3", is_hypervisor=False),
    ]

    decision = decision_on(*nodes, **body)

    assert cause_of(decision) == ("no_schedulable_nodes", "is_hypervisor", False)
    assert_mentions(decision, "0 of 3 nodes fit", "1 node_state", "1 scheduling_state", "1 is_hypervisor")


def test_labels_come_before_gpus_region_and_room() -> None:
    body = {**without("placement"), "placement": {"labels": {"tier": "build", "disk": "nvme"}}}
    nodes = [a_node(name="n1", labels={"disk": "nvme"}), a_node(name="n2"), a_node(name="n3", scheduling="cordoned")]

    decision = decision_on(*nodes, **body)

    assert cause_of(decision) == ("labels_unmatched", "labels", False)
    assert_mentions(decision, "disk=nvme,tier=build matched none of 2 schedulable nodes")


def test_labels_of_unschedulable_nodes_do_not_match() -> None:
    shut = a_node(name="n1", labels={"tier": "build"}, scheduling="cordoned")

    decision = decision_on(shut, a_node(name="n2"), placement={"labels": {"tier": "build"}})

    assert decision.code == "labels_unmatched"
    assert_mentions(decision, "none of 1 schedulable nodes")


def test_unavailable_gpus_precede_region_and_capacity() -> None:
    body = {**without("placement"), "gpus": 2, "gpu_kind": "a100"}
    nodes = [a_node(name="n1"), a_node(name="n2", backend="firecracker", gpus=[card()])]

    decision = decision_on(*nodes, a_node(name="n3", gpus=[card()], state="error"), **body)

    assert cause_of(decision) == ("no_gpu_nodes", "gpu", False)
    assert_mentions(
        decision, "gpu workloads require a registered gpu node", "none of 2 schedulable nodes serves GPUs", "2 x a100"
    )


def test_full_node_with_matching_labels_reports_shortfall() -> None:
    nodes = [a_node(name="n1", labels={"tier": "build"}), a_node(name="n2", memory_available=10**6)]

    decision = decision_on(*nodes, placement={"labels": {"tier": "build"}}, memory_mb=100_000)

    assert cause_of(decision) == ("out_of_capacity", "sufficient_idle_memory", True)
    assert_mentions(decision, "n1", "MiB of memory", "1 labels", "1 sufficient_idle_memory")


@pytest.mark.parametrize(
    ("node", "reason"),
    [
        ({"memory_available": None}, "unknown_memory_available"),
        ({"disk_foreign_gb": None, "limit_disk_gb": 0}, "unknown_disk_foreign_gb"),
    ],
)
def test_pinned_node_with_unknown_figure_is_not_reported_full(node: dict[str, Any], reason: str) -> None:
    decision = decision_on(a_node(**node), placement={"node": "n1"})

    assert cause_of(decision)[0] == "out_of_capacity"
    assert_mentions(decision, f"node n1 is not eligible: {reason}")
    assert "it lacks" not in decision.summary


def test_pinned_node_reports_only_known_shortfalls() -> None:
    node = a_node(used_cpus=42, memory_available=None)

    assert_mentions(decision_on(node, placement={"node": "n1"}), "node n1 has no room: it lacks 1 vCPU;")


def test_unmeasured_limit_is_not_reported_as_largest() -> None:
    decision = decision_on(a_node(disk_foreign_gb=None, limit_disk_gb=0))

    assert cause_of(decision) == ("out_of_capacity", "sufficient_free_disk", True)
    assert "largest limit" not in decision.summary


# --- the stage that emptied the set ---------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("node", "body", "config", "stage"),
    [
        ({}, {"sleep_after_idle_seconds": 60}, {"DEDICATED_SLEEPY_NODES": True}, "sleepy_pool"),
        ({"region": "eu"}, {"region": "us"}, {}, "region"),
        ({"arch": "arm64"}, {"arch": "amd64"}, {}, "arch"),
        ({"cpu_max_per_instance": 2}, {"cpus": 4}, {}, "cpu_max_per_instance"),
    ],
)
def test_gate_refusal_is_named_and_permanent(
    node: dict[str, Any], body: dict[str, Any], config: dict[str, Any], stage: str
) -> None:
    decision = decision_on(a_node(**node), config=config, **body)

    assert cause_of(decision) == ("out_of_capacity", stage, False)
    assert_mentions(decision, f"0 of 1 nodes fit: 1 {stage}")


def test_backend_refusal_is_named_and_permanent() -> None:
    """The GPU-capable node is in another region, so the backend stage drops the last node."""
    able = a_node(name="n1", region="eu", gpus=[card()])
    unable = a_node(name="n2", region="us", backend="firecracker")

    assert cause_of(decision_on(able, unable, gpus=1, region="us")) == ("out_of_capacity", "backend", False)


@pytest.mark.parametrize(
    ("full", "stage"),
    [
        ({"used_cpus": 42}, "sufficient_idle_cpu"),
        ({"used_memory_mb": 192_512}, "sufficient_idle_memory"),
        ({"used_disk_gb": 980}, "sufficient_free_disk"),
        ({"limit_instances": 1}, "instance_slots"),
        ({"queue_waiting": 21}, "queue_state"),
        ({"disk_busy_ms_per_second": 1200.5}, "sufficient_idle_disk"),
    ],
)
def test_capacity_refusal_is_transient_if_empty_node_would_fit(full: dict[str, Any], stage: str) -> None:
    decision = decision_on(a_node(**full))

    assert cause_of(decision) == ("out_of_capacity", stage, True)
    assert_mentions(decision, f"0 of 1 nodes fit: 1 {stage}")


def test_refusal_is_transient_when_all_gpus_are_allocated() -> None:
    decision = decision_on(a_node(gpus=[card("i9"), card("i8")]), gpus=2, gpu_kind="a100")

    assert cause_of(decision) == ("out_of_capacity", "gpu", True)
    assert_mentions(decision, "1 gpu")


def test_too_many_gpus_is_permanent_and_names_largest_node() -> None:
    nodes = [a_node(name="n1", gpus=[card()]), a_node(name="n2", gpus=[card("i9"), card()])]

    decision = decision_on(*nodes, gpus=3, gpu_kind="a100")
    other_kind = decision_on(*nodes, gpus=1, gpu_kind="h100")

    assert cause_of(decision) == ("out_of_capacity", "gpu", False)
    assert_mentions(decision, "3 x a100", "the most on one node is 2 (n2)")
    assert cause_of(other_kind) == ("out_of_capacity", "gpu", False)
    assert_mentions(other_kind, "no node has any of that kind")


def test_request_above_every_limit_is_permanent_and_names_largest() -> None:
    nodes = [a_node(name="n1"), a_node(name="n2", limit_memory_mb=100_000)]

    decision = decision_on(*nodes, memory_mb=192_513)

    assert cause_of(decision) == ("out_of_capacity", "sufficient_idle_memory", False)
    assert_mentions(decision, "192513 MiB of memory exceed the largest limit, 192512 (n1)")


def test_otherwise_dropped_node_does_not_make_refusal_transient() -> None:
    """Its limit is large enough, but the selector always excludes it."""
    nodes = [a_node(name="n1", labels={"tier": "build"}), a_node(name="n2", limit_memory_mb=10**6)]

    decision = decision_on(*nodes, memory_mb=TOO_LARGE, placement={"labels": {"tier": "build"}})

    assert cause_of(decision) == ("out_of_capacity", "sufficient_idle_memory", False)


def test_tag_constraints_and_rules_have_codes_of_their_own() -> None:
    constraint = decision_on(a_node(), affinity={"require_with_tag": ["ghost"]})
    rule = decision_on(a_node(), placement_rules=[RULE])

    assert cause_of(constraint) == ("affinity_unsatisfiable", "affinity_constraints", False)
    assert cause_of(rule) == ("affinity_unsatisfied", "placement_rules", False)


def test_preferred_rules_never_cause_refusal() -> None:
    preferred = {"AFFINITY_MATCHING": "preferred"}

    assert decision_on(a_node(), config=preferred, placement_rules=[RULE]).ranked == ("n1",)
    full = decision_on(a_node(used_cpus=42), config=preferred, placement_rules=[RULE])
    assert cause_of(full) == ("out_of_capacity", "sufficient_idle_cpu", True)


def test_capacity_is_checked_before_rules() -> None:
    decision = decision_on(a_node(used_cpus=42), placement_rules=[RULE], affinity={"require_with_tag": ["ghost"]})

    assert cause_of(decision) == ("out_of_capacity", "sufficient_idle_cpu", True)


def test_list_of_unknown_names_is_truncated() -> None:
    decision = decision_on(a_node(), destinations=[f"nowhere{at}" for at in range(50)])

    assert decision.summary == "no node is called nowhere0, nowhere1, nowhere2 and 47 more; 1 node is registered"


# --- images and networks: only nodes whose worker has reported make real guests ---------------------------------------

REAL: Form = {"worker": True, "networks": ["lan"]}


@pytest.mark.parametrize(
    ("simulated", "request_", "expected"),
    [
        ({"labels": {"tier": "x"}}, {"placement": {"labels": {"tier": "build"}}}, ("unknown_image", "image", False)),
        ({"state": "missing"}, {}, ("unknown_image", "image", False)),
        ({}, {"placement": {"node": "real"}}, ("unknown_image", "image", False)),
        ({"memory_available": 0}, {}, ("out_of_capacity", "sufficient_idle_memory", True)),
        ({}, {}, (None, None, False)),
    ],
)
def test_unregistered_image_is_unknown_if_only_real_nodes_qualify(
    simulated: Form, request_: Form, expected: tuple[str | None, str | None, bool]
) -> None:
    nodes = [a_node(name="real", **REAL, labels={"tier": "build"}), a_node(name="sim", **simulated)]

    assert cause_of(decision_on(*nodes, image="typo", **request_)) == expected


def test_unknown_network_is_client_error_once_worker_has_reported() -> None:
    decision = decision_on(a_node(name="real", **REAL), a_node(name="sim"), networks=["lan", "lna"])

    assert cause_of(decision) == ("invalid_request", "networks", False)
    assert_mentions(decision, "no node has a network called lna; there is: lan")
    assert not decision_on(a_node(name="sim"), networks=["lna"]).refused


def test_disk_smaller_than_image_reports_minimum_size() -> None:
    needs = {"min_disk_gb": 20}
    decision = decision_on(a_node(**REAL), image="debian", image_needs=needs, disk_gb=10)

    assert cause_of(decision) == ("out_of_capacity", "image", False)
    assert_mentions(decision, "image debian needs a disk of at least 20 GiB; 10 GiB are asked for")
