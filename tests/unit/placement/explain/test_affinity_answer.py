"""Each affinity outcome, with its exact sentences and facts."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

import pytest

from fleet.placement.explain.affinity_answer import Facts, affinity_facts, affinity_sentences, recorded_facts
from fleet.placement.formats.record import decode_decision, encode_decision
from tests.documents import a_node
from tests.unit.placement.decisions import decision_on, request_of

WEB: Mapping[str, Any] = {"affinity": {"prefer_with_tag": ["role=web"]}}
SHUN: Mapping[str, Any] = {"affinity": {"prefer_without_tag": ["noisy"]}}


def carrier(uuid: str, node: str, **tags: str) -> dict[str, Any]:
    return {"uuid": uuid, "node": node, "tags": tags, "cpus": 1, "memory_mb": 64, "disk_gb": 1}


def sentences(facts: Facts) -> list[str]:
    return list(affinity_sentences(facts))


def facts_on(*nodes: Any, expected: str | None = None, **asked: Any) -> Facts:
    decision = decision_on(*nodes, **asked)
    return affinity_facts(decision, decision.ranked[0], expected)


def test_no_affinity_requested() -> None:
    facts = facts_on(a_node(name="n1"), a_node(name="n2"))

    assert facts["verdict"] == "nothing_asked"
    assert sentences(facts) == ["The request prefers no tags, so no node was scored."]


def test_constraint_only_affinity_is_explained_by_its_stage() -> None:
    facts = facts_on(
        a_node(name="n1"),
        a_node(name="n2"),
        affinity={"require_without_tag": ["noisy"]},
        instances=[carrier("i1", "n1", noisy="")],
        expected="n1",
    )

    assert facts["verdict"] == "nothing_asked"
    assert sentences(facts)[:3] == [
        "The request prefers no tags, so no node was scored.",
        "The request has require_without_tag noisy.",
        "Filters dropped 1 of 2 nodes: 1 at affinity_constraints (require_without_tag).",
    ]
    assert sentences(facts)[3].startswith("affinity_constraints dropped n1 for require_without_tag: ")
    assert sentences(facts)[3].endswith('(require_without_tag {"noisy": "present"}).')


def test_with_one_candidate_affinity_was_never_consulted() -> None:
    facts = facts_on(
        a_node(name="n1"),
        a_node(name="n2", memory_available=0),
        a_node(name="n3", scheduling="cordoned"),
        a_node(name="n4", scheduling="draining"),
        **WEB,
        instances=[carrier("i1", "n3", role="web")],
        expected="n3",
    )

    assert facts["verdict"] == "no_choice"
    assert sentences(facts) == [
        "There was no choice: only one node was left to score (n1), so affinity had no effect.",
        (
            "Filters dropped 3 of 4 nodes: 1 at scheduling_state (cordoned), 1 at scheduling_state (draining), "
            "1 at sufficient_idle_memory (below_memory_reservation)."
        ),
        "n1 scored 0: no instance there has a matching tag.",
        'scheduling_state dropped n3 for cordoned: an operator cordoned the node (scheduling "cordoned").',
    ]


def test_expected_node_had_no_room() -> None:
    facts = facts_on(
        a_node(name="n1"),
        a_node(name="n2"),
        a_node(name="n3", limit_cpus=2),
        **WEB,
        instances=[carrier("i1", "n3", role="web")],
        expected="n3",
    )
    lines = sentences(facts)

    assert facts["verdict"] == "expected_absent"
    assert lines[:2] == [
        "Affinity made no difference: all 2 nodes had the same score.",
        "Filters dropped 1 of 3 nodes: 1 at sufficient_idle_cpu (over_limit_cpus).",
    ]
    assert lines[-2].startswith("sufficient_idle_cpu dropped n3 for over_limit_cpus: ")
    assert "limit_cpus 2" in lines[-2]
    assert lines[-1] == "The cause is capacity, not affinity."


def test_absent_node_is_reported() -> None:
    facts = facts_on(a_node(name="n1"), a_node(name="n2"), **WEB, expected="elsewhere")

    assert facts["verdict"] == "expected_absent"
    assert sentences(facts)[-1] == "elsewhere was not registered at that time."


def test_expected_node_was_outscored() -> None:
    facts = facts_on(
        a_node(name="n1"),
        a_node(name="n2"),
        a_node(name="n3"),
        affinity={"prefer_with_tag": ["role=web"], "prefer_without_tag": ["noisy"]},
        instances=[carrier("i1", "n2", role="web"), carrier("i2", "n2", role="web"), carrier("i3", "n3", noisy="")],
        expected="n3",
    )

    assert facts["verdict"] == "scored"
    assert sentences(facts) == [
        "Affinity was honoured: 1 of 3 nodes had the highest score (n2).",
        "Scores: 2 (1 node), 0 (1 node), -1 (1 node).",
        "n2 scored 2: i1 +1 (role=web), i2 +1 (role=web).",
        "n3 scored -1: i3 -1 (noisy).",
    ]


def test_among_equal_scores_strategy_chooses() -> None:
    nodes = [a_node(name="n1", cpu_load_1=9.0), a_node(name="n2")]
    friends = [carrier("i1", "n1", role="web"), carrier("i2", "n2", role="web")]
    facts = facts_on(*nodes, a_node(name="n3"), **WEB, instances=friends, expected="n1")

    assert sentences(facts)[2:] == [
        "n2 scored 1: i2 +1 (role=web).",
        "Strategy load-aware gave n2 rank 1 of 2.",
        "n1 scored 1: i1 +1 (role=web).",
        "Strategy load-aware gave n1 rank 2 of 2.",
    ]


def test_overridden_load_shedding_is_reported() -> None:
    facts = facts_on(
        a_node(name="n1", queue_waiting=1000),
        a_node(name="n2"),
        a_node(name="n3"),
        **WEB,
        instances=[carrier("i1", "n1", role="web")],
    )

    assert sentences(facts)[-2:] == [
        "Every node with the highest score was busy: 1 at queue_state (queue_too_long).",
        "Affinity took precedence over 2 less busy nodes.",
    ]


def test_busy_top_scorer_loses_to_tied_nodes() -> None:
    facts = facts_on(
        a_node(name="n1", queue_waiting=1000),
        a_node(name="n2"),
        a_node(name="n3"),
        **WEB,
        instances=[carrier("i1", "n1", role="web"), carrier("i2", "n2", role="web")],
        expected="n1",
    )

    assert facts["shed"] == {}
    assert sentences(facts)[-1].startswith("queue_state dropped n1 for queue_too_long: ")


def test_pinned_request_had_no_choice() -> None:
    facts = facts_on(a_node(name="n1"), a_node(name="n2"), **WEB, placement={"node": "n2"}, expected="n1")

    assert facts["verdict"] == "forced"
    lines = sentences(facts)
    assert lines[0].startswith("There was no choice: the request named its node")
    assert lines[-1].startswith("node_pin dropped n1 for not_the_pinned_node: ")


def test_facts_are_json_and_only_text_truncates_lists() -> None:
    nodes = [a_node(name=f"n{at:03}") for at in range(30)]
    facts = facts_on(
        *nodes, **SHUN, instances=[carrier(f"i{at}", "n000", noisy="") for at in range(30)], expected="n000"
    )
    lines = sentences(facts)

    assert json.loads(json.dumps(facts, default=float))["tiers"] == {"0": 29, "-30": 1}
    assert lines[0].endswith("n008 and 21 more).")
    assert lines[-1].endswith("i15 -1 (noisy) and 22 more.")


@pytest.mark.parametrize("asked", [{}, WEB])
def test_record_without_view_reports_counts(asked: Mapping[str, Any]) -> None:
    decision = decision_on(a_node(name="n1"), a_node(name="n2", limit_cpus=2), **asked)
    facts = recorded_facts(decode_decision(encode_decision(decision)), request_of(**asked))

    assert facts["verdict"] == ("no_choice" if asked else "nothing_asked")
    assert sentences(facts)[1:] == ["Filters dropped 1 of 2 nodes: 1 at sufficient_idle_cpu (over_limit_cpus)."]


def test_record_counts_top_scorers() -> None:
    decision = decision_on(
        *(a_node(name=name) for name in ("n1", "n2", "n3")), **SHUN, instances=[carrier("i1", "n1", noisy="")]
    )
    facts = recorded_facts(decode_decision(encode_decision(decision)), request_of(**SHUN))

    assert sentences(facts) == ["Affinity was honoured: 2 of 3 nodes had the highest score."]
