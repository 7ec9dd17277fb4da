"""Remedy messages for common refusals. The general properties are in tests/property."""

from __future__ import annotations

import functools
import time
from dataclasses import replace
from typing import Any

import pytest

from fleet.model.config.cluster_config import ClusterConfig
from fleet.model.hardware.gpu_report import UNITS_MAX
from fleet.model.request import parse_placement_request
from fleet.model.scheduling.labels import LABELS_MAX
from fleet.placement.cluster_view import ClusterView
from fleet.placement.explain import counterfactuals, rehearsal
from fleet.placement.explain.counterfactuals import DECISIONS_MAX, remedies
from fleet.placement.pipeline import decide, decide_on
from fleet.placement.stage import Example, all_stages
from tests.benchmarks.decision_times import NOW_US, records
from tests.documents import a_node
from tests.unit.placement.decisions import request_of, view_of

DB = {"tags": {"role": "db"}, "cpus": 1, "memory_mb": 1024, "disk_gb": 10}
NO_DB = {"resource": "virtual_machine", "operator": "has_not", "tags": {"role": "db"}}
BUDGET_SECONDS = 1.0
"""Thread CPU time: ten times what a large refusal may take. The benchmark has the figure."""


def remedy_texts(*nodes: dict[str, Any], config: Any = None, instances: Any = (), **request: Any) -> list[str]:
    """The remedy texts of a refusal, except the one about a new node."""
    found = remedies(request_of(**request), view_of(*nodes, config=config, instances=instances), 0)
    return [remedy.text for remedy in found if remedy.node is not None]


def selector(**labels: str) -> dict[str, Any]:
    return {"placement": {"labels": labels}}


def test_suggests_dropping_each_single_label_that_helps() -> None:
    nodes = [a_node(name="n1", labels={"disk": "nvme"}), a_node(name="n2", labels={"tier": "gold"})]

    assert remedy_texts(*nodes, **selector(disk="nvme", tier="gold"))[:2] == [
        "Drop the label disk=nvme: then n2 fits.",
        "Drop the label tier=gold: then n1 fits.",
    ]


def test_suggests_label_pairs_if_no_single_label_helps() -> None:
    node = a_node(labels={"disk": "nvme"})

    assert remedy_texts(node, **selector(disk="nvme", tier="gold", rack="a"))[0] == (
        "Drop the labels rack=a,tier=gold: then n1 fits."
    )


def test_suggests_dropping_selector_if_no_pair_helps() -> None:
    assert remedy_texts(a_node(), **selector(disk="nvme", tier="gold", rack="a")) == [
        "Drop the labels disk=nvme,rack=a,tier=gold: then n1 fits."
    ]


def test_suggests_dropping_region_arch_and_pin() -> None:
    assert remedy_texts(a_node(region="eu"), region="us") == [
        "Drop the region us (no node is in it; there is: eu): then n1 fits."
    ]
    assert remedy_texts(a_node(), arch="arm64") == ["Drop the architecture arm64: then n1 fits."]
    assert remedy_texts(a_node(), placement={"node": "n9"}) == ["Drop the pin to n9: then n1 fits."]


@pytest.mark.parametrize(
    ("config", "asked", "need"),
    [
        ({}, {"machine": "pc-q35-10.0"}, "the machine type pc-q35-10.0"),
        ({"CPU_MODEL": "Skylake-Server"}, {}, "the CPU model Skylake-Server"),
    ],
)
def test_new_node_is_described_with_what_the_old_hypervisor_lacks(config: Any, asked: Any, need: str) -> None:
    node = a_node(worker=True, machines=["pc-q35-7.2"], cpu_models=["EPYC"])

    (remedy,) = remedies(request_of(**asked), view_of(node, config=config), 0)

    assert remedy.text.endswith(f", with {need}.")


def test_dropping_networks_takes_their_fixed_addresses_along() -> None:
    node = a_node(worker=True, networks=["nat"], user_networks=["nat"])
    fixed = {"addresses": ["192.0.2.50/24"]}

    assert remedy_texts(node, networks=["lan"]) == ["Drop the network lan: then n1 fits."]
    assert remedy_texts(node, networks=["lan"], fixed_addresses={"lan": fixed}) == [
        "Drop the network lan with the fixed addresses: then n1 fits."
    ]
    assert remedy_texts(node, networks=["nat"], fixed_addresses={"nat": fixed}) == [
        "Drop the fixed addresses: then n1 fits."
    ]


def test_misspelt_region_lists_known_regions_closest_first() -> None:
    nodes = [a_node(name=f"n{at}", region=region) for at, region in enumerate(("asia", "eu", "us-east", "us-west", ""))]

    assert remedy_texts(*nodes, region="EU")[0].startswith(
        "Drop the region EU (no node is in it; there is: eu, us-east, us-west and 1 more): then 5 nodes fit, "
    )
    assert remedy_texts(a_node(), region="eu") == ["Drop the region eu: then n1 fits."]
    assert remedy_texts(a_node(name="full", region="eu", used_cpus=42), a_node(), region="eu")[0].startswith(
        "Drop the region eu: then"
    )


def test_amount_is_lowered_to_fit_best_node() -> None:
    nodes = [a_node(name="n1", used_cpus=41), a_node(name="n2", used_cpus=39)]

    assert remedy_texts(*nodes, cpus=4) == [
        "Ask for 3 vCPUs instead of 4: then n2 fits.",
        "Wait until n2 (or one other) has 1 vCPU more: then n2 fits.",
    ]


def test_suggested_amount_excludes_instance_overhead() -> None:
    node, config = a_node(memory_available=5120, memory_reserved_mb=4096), {"INSTANCE_OVERHEAD_MB": 64}

    assert (
        remedy_texts(node, config=config, memory_mb=1024)[0]
        == "Ask for 960 MiB of memory instead of 1024: then n1 fits."
    )


def test_two_amounts_are_lowered_together_only_when_one_is_not_enough() -> None:
    node = a_node(used_cpus=41, memory_available=5000)

    assert remedy_texts(node, cpus=4, memory_mb=4096)[0] == (
        "Ask for 1 vCPU instead of 4 and 904 MiB of memory instead of 4096: then n1 fits."
    )
    assert not [text for text in remedy_texts(a_node(used_cpus=41), cpus=4) if " and ask " in text]


def test_pinned_node_determines_suggested_amounts() -> None:
    nodes = [a_node(name="n1", used_cpus=40), a_node(name="n2", used_cpus=42)]

    assert remedy_texts(*nodes, cpus=3, placement={"node": "n1"})[0] == "Ask for 2 vCPUs instead of 3: then n1 fits."


def test_smallest_blocking_rule_is_named_by_path() -> None:
    nodes = [a_node(name="n1"), a_node(name="n2", labels={"type": "storage"})]
    storage = {"resource": "metal_server", "operator": "has", "tags": {"type": "storage"}}
    tree = [{"any_of": [{"all_of": [storage, NO_DB]}]}]

    found = remedy_texts(*nodes, instances=[{"uuid": "i1", "node": "n2", **DB}], placement_rules=tree)

    assert found[:2] == [
        "Drop placement_rules[0].any_of[0].all_of[0] (metal_server has type=storage): then n1 fits.",
        "Drop placement_rules[0].any_of[0].all_of[1] (virtual_machine has_not role=db): then n2 fits.",
    ]
    assert "Set AFFINITY_MATCHING to preferred for the whole cluster: then 2 nodes fit, such as n1." in found


@pytest.mark.parametrize("reason", ["migrate", "evacuate"])
def test_move_is_no_reason_to_weaken_the_rules_of_the_cluster(reason: str) -> None:
    instances = [{"uuid": "i1", "node": "n1", **DB}, {"uuid": "i2", "node": "n2", **DB}]
    nodes = [a_node(name="n1"), a_node(name="n2")]

    found = remedy_texts(*nodes, instances=instances, reason=reason, instance="i1", placement_rules=[NO_DB])

    assert any("name n2 as the destination" in remedy for remedy in found)
    assert not any("whole cluster" in remedy for remedy in found)


def test_rule_within_missing_label_names_unlabelled_nodes() -> None:
    nodes = [a_node(name=f"n{number}") for number in range(1, 6)]

    found = remedy_texts(*nodes, placement_rules=[{**NO_DB, "within": "rack"}])

    assert (
        "Set the label rack to a new value on n1 if it applies (missing on n1, n2, n3 and 2 more): then n1 fits."
    ) in found


def test_suggests_dropping_required_tag() -> None:
    found = remedies(request_of(affinity={"require_with_tag": ["web", "db"]}), view_of(a_node()), 0)
    one = remedy_texts(
        a_node(), instances=[{"uuid": "i1", "node": "n1", **DB}], affinity={"require_with_tag": ["web", "role"]}
    )

    assert [remedy.node for remedy in found] == [], "dropping one tag is not enough, and a new node has no neighbours"
    assert one == ["Drop web from require_with_tag: then n1 fits."]


def test_suggests_a_disk_that_holds_the_image() -> None:
    texts = remedy_texts(a_node(worker=True), disk_gb=1, image="debian", image_needs={"min_disk_gb": 3})

    assert texts == ["Ask for 3 GiB of disk, the least that holds the image: then n1 fits."]


def test_suggests_fewer_other_or_no_gpus() -> None:
    node = a_node(gpu_count=2, gpu_count_used=1, gpu_kind="a100")

    assert remedy_texts(node, gpus=2, gpu_kind="a100") == [
        "Ask for 1 GPU instead of 2: then n1 fits.",
        "Ask for no GPUs: then n1 fits.",
        "Wait until n1 has 1 GPU more: then n1 fits.",
    ]
    assert remedy_texts(node, gpus=1, gpu_kind="h100")[0] == "Drop the kind of GPU, h100: then n1 fits."


@pytest.mark.parametrize(
    ("node", "text"),
    [
        ({"scheduling": "cordoned"}, "Uncordon n1: then n1 fits."),
        ({"scheduling": "draining"}, "Undrain n1: then n1 fits."),
        (
            {"limit_instances": 1, "used_instances": 1},
            "Raise max_instances of n1 from 1 to 2: then n1 fits.",
        ),
        ({"sample_age_seconds": 300}, "Start sf-resources on n1, whose last sample is 300 s old: then n1 fits."),
        ({"sample_age_seconds": None}, "Start sf-resources on n1, which has sent no sample: then n1 fits."),
        ({"state": "error"}, "Repair n1, which is in error: then n1 fits."),
    ],
)
def test_operator_remedy_names_node(node: dict[str, Any], text: str) -> None:
    assert remedy_texts(a_node(**node))[0] == text


def test_remedy_can_combine_caller_and_operator_changes() -> None:
    assert remedy_texts(a_node(region="eu", scheduling="cordoned"), region="us") == [
        "Drop the region us (no node is in it; there is: eu) and uncordon n1: then n1 fits."
    ]


def test_combined_changes_are_each_minimal() -> None:
    nodes = [a_node(name="n1", labels={"disk": "nvme"}), a_node(name="n2", labels={"rack": "a"})]
    asked = {**selector(disk="nvme", rack="a"), "destinations": []}
    rule = {"resource": "metal_server", "operator": "has", "tags": {"disk": "nvme"}}
    other = {"resource": "metal_server", "operator": "has", "tags": {"tier": "gold"}}

    assert [text for text in remedy_texts(*nodes, **asked) if text.startswith("Drop")] == [
        "Drop the label disk=nvme and allow any destination: then n2 fits.",
        "Drop the label rack=a and allow any destination: then n1 fits.",
    ]
    assert remedy_texts(nodes[0], placement_rules=[{"all_of": [rule, other]}], destinations=[])[0] == (
        "Drop placement_rules[0].all_of[1] (metal_server has tier=gold) and allow any destination: then n1 fits."
    )
    assert len(remedy_texts(nodes[0], placement_rules=[{"all_of": [rule, other]}], destinations=[])) == 2


@pytest.mark.parametrize(
    ("request_of_it", "change", "begins"),
    [
        ({"placement": {"node": "n9"}}, "placement.node", "Drop the pin to n9 and register a node with room for"),
        ({"destinations": ["n9"]}, "destinations", "Allow any destination and register a node with room for"),
    ],
)
def test_suggests_unpinning_plus_new_node_if_no_node_helps(
    request_of_it: dict[str, Any], change: str, begins: str
) -> None:
    for nodes in ([], [a_node(cpu_total_instance_vcpus=None, memory_available=None)]):
        (found,) = remedies(request_of(**request_of_it), view_of(*nodes), 0)

        assert [one.get("field", one.get("action")) for one in found.change] == [change, "register"]
        assert found.text.startswith(begins)


def test_busy_node_only_gets_wait_remedy() -> None:
    assert remedy_texts(a_node(queue_waiting=21)) == ["Wait until n1 has at most 20 waiting jobs: then n1 fits."]


def test_suggests_waiting_when_ledger_is_full_but_node_is_idle() -> None:
    memory, disk = a_node(used_memory_mb=190_000, memory_available=60_000), a_node(used_disk_gb=975)

    assert remedy_texts(memory, memory_mb=16_384)[-1] == "Wait until n1 has 13872 MiB of memory more: then n1 fits."
    assert remedy_texts(disk, disk_gb=20)[-1] == "Wait until n1 has 15 GiB of disk more: then n1 fits."


def test_no_waiting_is_advised_for_more_than_machine_has() -> None:
    assert remedy_texts(a_node(), memory_mb=100_000) == ["Ask for 55904 MiB of memory instead of 100000: then n1 fits."]


def test_preferred_rules_are_not_suggested_for_removal() -> None:
    storage = {"resource": "metal_server", "operator": "has", "tags": {"type": "storage"}}
    config = {"AFFINITY_MATCHING": "preferred"}

    assert remedy_texts(a_node(used_cpus=40), config=config, cpus=4, placement_rules=[storage]) == [
        "Ask for 2 vCPUs instead of 4: then n1 fits.",
        "Wait until n1 has 2 vCPUs more: then n1 fits.",
    ]


def test_smaller_request_is_not_suggested_for_unknown_figure() -> None:
    assert remedy_texts(a_node(memory_available=None), memory_mb=4096) == []


# A resize needs neither an image nor a slot.
UNKNOWN_FIGURES = [
    pytest.param(example, reason, id=f"{example.reason.code}: {example.text}: {reason}")
    for named in all_stages()
    for example in named.stage.examples
    if example.reason is not None and example.reason.code.startswith("unknown_")
    for reason in ("create", "resize")
    if reason == "create" or example.reason.code not in {"unknown_blobs_free_gb", "unknown_used_instances"}
]


@pytest.mark.parametrize(("example", "reason"), UNKNOWN_FIGURES)
def test_unknown_figure_says_to_try_again_and_to_check_the_node(example: Example, reason: str) -> None:
    held = {"uuid": "i1", "node": "n1", "cpus": 1, "memory_mb": 512, "disk_gb": 1}
    asked: dict[str, Any] = {"cpus": 2, "memory_mb": 1024, "disk_gb": 2, **example.request}
    if reason == "resize":
        asked |= {"reason": "resize", "instance": "i1"}
    view = view_of(a_node(**example.node), config=example.config, instances=[held])

    found = remedies(request_of(**asked), view, 0)

    assert [(remedy.text, remedy.by) for remedy in found[:2]] == [
        ("Try again in 60 s: a node that may fit is not fully measured.", "time"),
        ("Check the node if that lasts: run `fleet node check` on n1.", "operator"),
    ]
    assert [remedy.change[0]["action"] for remedy in found[2:]] in ([], ["register"])
    assert "ask for less" not in decide(request_of(**asked), view, 0).remedy


@pytest.mark.parametrize("other_cause", [{"scheduling": "cordoned"}, {"limit_memory_mb": 512}])
def test_no_retry_is_advised_for_an_unmeasured_node_that_would_not_fit_anyway(other_cause: dict[str, Any]) -> None:
    view = view_of(a_node(memory_available=None, **other_cause))

    found = remedies(request_of(memory_mb=1024), view, 0)

    assert [remedy.change[0]["action"] for remedy in found] == ["register"]


HELD = {"uuid": "i1", "node": "n1", "tags": {"role": "db"}, "cpus": 2, "memory_mb": 1024, "disk_gb": 10}
MADE_WITH: dict[str, Any] = {
    "placement": {"labels": {"disk": "nvme"}},
    "placement_rules": [NO_DB],
    "region": "eu",
    "gpus": 1,
    "gpu_kind": "a100",
}


@pytest.mark.parametrize("reason", ["migrate", "evacuate"])
def test_move_keeps_constraints_but_suggests_explicit_destination(reason: str) -> None:
    other = {**HELD, "uuid": "i2", "node": "n2"}
    card = {"backend": "qemu", "gpu_count": 1, "gpu_kind": "a100", "region": "eu"}
    nodes = [a_node(name=name, **card) for name in ("n1", "n2")]
    asked = {"reason": reason, "instance": "i1", **MADE_WITH}

    assert remedy_texts(*nodes, instances=[HELD, other], **asked) == [
        "Have the admin name n2 as the destination, which overrides labels, rules and affinity: then n2 fits."
    ]
    assert (
        remedy_texts(a_node(name="n1"), a_node(name="n2", **card | {"region": "us"}), instances=[HELD], **asked) == []
    )


def test_suggests_other_node_when_named_one_does_not_fit() -> None:
    nodes = [a_node(name="n1"), a_node(name="n2", used_cpus=42), a_node(name="n3"), a_node(name="n4")]
    asked: dict[str, Any] = {"reason": "migrate", "instance": "i1", "cpus": 2}
    instead = "Name n3 (or one other) as the destination instead of {}: then n3 fits."

    found = remedy_texts(*nodes, instances=[HELD], **asked, placement={"node": "n2"})
    unknown = remedy_texts(*nodes, instances=[HELD], **asked, placement={"node": "n9"})

    assert found == [instead.format("n2"), "Wait until n2 has 2 vCPUs more: then n2 fits."]
    assert unknown == [instead.format("n9")]


def test_resize_remedy_only_lowers_amounts() -> None:
    nodes = [a_node(name="n1", used_cpus=40, labels={"disk": "nvme"}), a_node(name="n2", labels={"disk": "hdd"})]
    asked: dict[str, Any] = {"reason": "resize", "instance": "i1", "cpus": 9, "placement": {"labels": {"disk": "nvme"}}}

    assert remedy_texts(*nodes, instances=[HELD], **asked) == [
        "Ask for 4 vCPUs instead of 9: then n1 fits.",
        "Set the label disk=nvme on n2 if it applies (missing on n2): then n2 fits.",
        "Wait until n1 has 5 vCPUs more: then n1 fits.",
    ]


def test_suggested_node_matches_request_constraints() -> None:
    request = request_of(region="eu", gpus=2, gpu_kind="a100", **selector(disk="nvme"))

    found = remedies(request, view_of(a_node()), 0)[-1]

    assert (found.node, found.nodes) == (None, 1)
    assert found.text == (
        "Register a node with room for at least 1 vCPU, 1024 MiB of memory, 10 GiB of disk, 2 GPUs (a100), "
        "with region eu, label disk=nvme."
    )


def changes(*nodes: dict[str, Any], **request: Any) -> set[str]:
    found = remedies(request_of(**request), view_of(*nodes), 0)
    return {str(one.get("action")) for remedy in found for one in remedy.change}


def test_invalid_node_label_is_never_suggested() -> None:
    within = {**NO_DB, "within": "a rack"}
    labels = {"resource": "metal_server", "operator": "has", "tags": {"made of": "old wood"}}
    full = a_node(labels={f"l{at}": "x" for at in range(LABELS_MAX)})

    assert "label" in changes(a_node(), placement_rules=[{**within, "within": "rack"}])
    for rule in (within, labels):
        assert changes(a_node(), placement_rules=[rule]).isdisjoint({"label", "register"})
    assert "label" not in changes(full, placement_rules=[{**within, "within": "rack"}])
    assert "label" not in changes(full, **selector(disk="nvme"))
    assert "label" in changes(full, **selector(l1="nvme"))


def test_suggested_node_is_checked_against_neighbours_in_its_rack() -> None:
    in_rack = {"resource": "metal_server", "operator": "has", "tags": {"rack": "a"}}
    nodes = a_node(labels={"rack": "a"}), a_node(name="n2", labels={"rack": "b"})

    def advised(rack: str, operator: str = "has_not", **more: Any) -> bool:
        instances = [{**DB, "uuid": "i1", "node": f"n{'ab'.index(rack) + 1}"}]
        rules = [in_rack, {**NO_DB, "operator": operator, "within": "rack"}]
        request = request_of(**{"cpus": 10_000, "placement_rules": rules, **more})
        found = remedies(request, view_of(*nodes, instances=instances), 0)
        return any(remedy.node is None for remedy in found)

    assert not advised("a")
    assert advised("b")
    assert advised("a", "has")
    assert not advised("b", "has")
    named = {"placement_rules": [{**NO_DB, "within": "rack"}], **selector(rack="a")}
    assert not advised("a", **named)
    assert advised("b", **named)


def test_suggested_node_is_distinct_from_existing_nodes() -> None:
    rules = [{**NO_DB, "within": "rack"}]
    node = a_node(name="a-new-node", labels={"rack": "a"}, scheduling="cordoned")

    assert "register" in changes(node, placement_rules=rules, **selector(rack="a"))


def test_gpu_count_above_node_maximum_is_skipped_cheaply() -> None:
    assert "register" in changes(a_node(), gpus=UNITS_MAX)
    for asked in ({}, {"gpu_profile": "1g.5gb"}):
        began = time.thread_time()
        assert "register" not in changes(a_node(), gpus=1_000_000, **asked)
        assert time.thread_time() - began < BUDGET_SECONDS


def test_empty_fleet_needs_node() -> None:
    (only,) = remedies(request_of(), view_of(), 0)

    assert only.change[0]["action"] == "register"


@functools.cache
def many(count: int) -> ClusterView:
    labelled = [replace(node, labels={"rack": f"r{at % 50}"}) for at, node in enumerate(records(count))]
    return ClusterView.from_records(labelled, ClusterConfig(), NOW_US)


@pytest.mark.parametrize(
    "body",
    [
        {"cpus": 190, "memory_mb": 4096},
        {"cpus": 2, "memory_mb": 4096, "placement": {"labels": {f"l{number}": "x" for number in range(64)}}},
        {"cpus": 2, "memory_mb": 4096, "placement_rules": [{**NO_DB, "operator": "has", "within": "rack"}] * 16},
        {"cpus": 2, "memory_mb": 4096, "gpus": 4, "gpu_kind": "a100", "region": "eu", "arch": "arm64"},
    ],
)
def test_work_is_bounded_on_ten_thousand_nodes(body: dict[str, Any], monkeypatch: pytest.MonkeyPatch) -> None:
    view, request = many(10_000), parse_placement_request(body)
    decision, made = decide(request, view, 0), []

    def counted(*given: Any, **options: Any) -> Any:
        made.append(given)
        return decide_on(*given, **options)

    monkeypatch.setattr(counterfactuals, "decide_on", counted)
    monkeypatch.setattr(rehearsal, "decide_on", counted)
    started = time.thread_time()
    found = remedies(request, view, 0, decision)

    assert time.thread_time() - started < BUDGET_SECONDS
    assert len(made) <= DECISIONS_MAX
    assert found


@pytest.mark.parametrize(
    ("node", "asked"),
    [
        ({"used_disk_gb": 980}, {"disk_gb": 10}),
        ({"used_disk_gb": 978}, {"disk_gb": 10, "image": "debian", "image_needs": {"min_disk_gb": 3}}),
        ({"used_disk_gb": 978}, {"disk_gb": 10, "snapshot": "nightly"}),
        ({"memory_available": 2048 + 63}, {"memory_mb": 1024}),
        ({"memory_available": 2048 + 127}, {"memory_mb": 1024, "image": "debian", "image_needs": {}}),
    ],
)
def test_no_remedy_is_too_small_for_a_guest(node: dict[str, Any], asked: dict[str, Any]) -> None:
    found = remedies(request_of(**asked), view_of(a_node(**node)), 0)

    assert {remedy.by for remedy in found} == {"time", "operator"}


def test_suggests_a_smaller_disk_that_still_holds_the_image() -> None:
    texts = remedy_texts(a_node(used_disk_gb=977), disk_gb=10, image="debian", image_needs={"min_disk_gb": 3})

    assert texts[0] == "Ask for 3 GiB of disk instead of 10: then n1 fits."


def test_suggested_disk_leaves_room_for_the_files_of_the_image() -> None:
    node = a_node(worker=True, disk_free_gb=30, blobs_share_instances_disk=True)

    texts = remedy_texts(node, disk_gb=100, image="debian", image_needs={"min_disk_gb": 3, "size_mb": 2048})

    assert texts[0] == "Ask for 8 GiB of disk instead of 100: then n1 fits."


def test_no_remedy_sends_a_real_guest_to_a_simulated_node() -> None:
    real = a_node(name="real", worker=True, labels={"kind": "real"}, used_cpus=42)
    simulated = a_node(name="sim", backend="simulated")
    asked = {"image": "debian", **selector(kind="real")}

    assert remedy_texts(real, simulated, **asked, image_needs={}) == [
        "Wait until real has 1 vCPU more: then real fits."
    ]
    assert remedy_texts(a_node(worker=True, labels={"kind": "real"}), simulated, **asked) == []


def test_pin_to_a_node_without_a_sample_says_to_start_its_daemon() -> None:
    view = view_of(a_node(name="n1"), a_node(name="new", state="created", sample_age_seconds=None))
    request = request_of(placement={"node": "new"})

    assert "start sf-resources on it" in decide(request, view, 0).summary
    assert [remedy.text for remedy in remedies(request, view, 0)] == [
        "Start sf-resources on new, which has sent no sample.",
        "Drop the pin to new: then n1 fits.",
    ]
