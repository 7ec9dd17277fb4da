"""Explaining a placement: the create's decision, later events, and fallbacks when the decision is deleted."""

from __future__ import annotations

from typing import Any

from fleet.ledger.db.database import Database
from fleet.ledger.records import instances
from fleet.services.base.context import Context
from fleet.services.explaining import decisions
from fleet.services.explaining.why import WhyAnswer, why
from tests.support.ledger import fleet_setup
from tests.support.ledger.fleet_setup import ask
from tests.support.services.placement_setup import context, created, node, overtaken, redirected

WEB = {"affinity": {"prefer_with_tag": ["role=web"]}}
NOTHING = "The request prefers no tags, so no node was scored."
GONE = "Its decision is not kept any more: DECISIONS_RETENTION_DAYS is 30."
AGAIN = "`fleet explain` with the flags of its create says where it would go now, and why."


def answered(db: Database, ctx: Context, uuid: str, expected: str | None = None) -> WhyAnswer:
    view = instances.get(db, uuid)
    assert view is not None
    return why(ctx, view, expected)


def test_answer_starts_with_decision_and_node_count(db: Database) -> None:
    ctx = context(db)
    node(db, ctx, "a", cpus=4)
    node(db, ctx, "b", cpus=4)
    made = created(ctx)
    found = answered(db, ctx, made.uuid)

    assert found.decision == made.decision_id
    assert found.sentences == [
        f"Decision {made.decision_id} chose {made.node} out of 2 nodes at {found.decided_at}.",
        NOTHING,
    ]


def test_answer_uses_redirect_decision_and_names_previous_node(db: Database) -> None:
    ctx = context(db)
    for name in ("a", "b"):
        node(db, ctx, name, cpus=4)
    made = created(ctx, WEB)
    second = redirected(db, ctx, made)
    found = answered(db, ctx, made.uuid)

    assert (found.placed_on, found.previous_node) == (second, made.node)
    assert found.decision != made.decision_id
    assert found.sentences[1] == f"It was redirected from {made.node}: unfit."
    assert found.verdict == "scored"


def test_guard_refusals_are_reported(db: Database) -> None:
    ctx = context(db)
    full = node(db, ctx, "x", cpus=4)
    node(db, ctx, "y", cpus=4, cpu_load_1=2.0)
    made = created(overtaken(ctx, lambda: fleet_setup.admitted(db, ask(full, cpus=4))))
    found = answered(db, ctx, made.uuid)

    assert found.placed_on == "y"
    assert decisions.record(ctx, decisions.get(ctx, made.decision_id, None))["summary"].startswith("y ")
    assert " chose y " in found.sentences[0]
    assert found.sentences[-1] == "The guard refused x at stage node (cpus limit 4, used 4, requested 1)."


def test_waiver_is_reported(db: Database) -> None:
    ctx = context(db)
    node(db, ctx, "n", cpus=8, cpu_load_1=8.0)
    found = answered(db, ctx, created(ctx).uuid)

    assert found.demand_waived
    assert found.sentences[-2:] == [
        "Nodes over their load target were left for last, such as n.",
        "No candidate under its load target admitted the instance, so the demand clause was waived.",
    ]


def test_missing_view_falls_back_to_counts(db: Database) -> None:
    ctx = context(db)
    node(db, ctx, "a", cpus=4)
    node(db, ctx, "b", cpus=4, memory_mb=32)
    made = created(ctx, WEB)
    fleet_setup.execute(db, "DELETE FROM decision_bases")
    found = answered(db, ctx, made.uuid, "b")

    assert found.verdict == "no_choice"
    assert found.sentences[1:] == [
        f"Only counts are available: the cluster view of decision {made.decision_id} is not kept any more.",
        "There was no choice: only one node was left to score, so affinity had no effect.",
        "Filters dropped 1 of 2 nodes: 1 at sufficient_idle_memory (over_limit_memory_mb).",
        "The result for b is not known any more.",
    ]


def test_differing_replay_falls_back_to_counts(db: Database) -> None:
    ctx = context(db)
    node(db, ctx, "a", cpus=4)
    made = created(ctx)
    fleet_setup.execute(db, "UPDATE decisions SET request = :body", body='{"cpus": 1, "memory_mb": 999999999}')

    assert "gives a different result" in answered(db, ctx, made.uuid).sentences[1]


def test_missing_decision_reports_only_known_facts(db: Database) -> None:
    ctx = context(db)
    node(db, ctx, "a", cpus=4)
    plain, with_affinity = created(ctx), created(ctx, WEB)
    hard = created(ctx, affinity={"require_without_tag": ["noisy"]})
    fleet_setup.execute(db, "DELETE FROM decisions")

    def sentences_of(made: Any, expected: str | None = None) -> list[str]:
        found = answered(db, ctx, made.uuid, expected)
        assert (found.verdict, found.facts) == ("not_kept", None)
        assert found.sentences[0] == GONE
        assert found.sentences[1].startswith("It was placed on a at 20")
        return list(found.sentences[2:])

    assert sentences_of(plain) == [NOTHING, AGAIN]
    assert sentences_of(with_affinity, "b") == [
        "The request has prefer_with_tag role=web.",
        AGAIN,
        "The result for b is not known any more.",
    ]
    assert sentences_of(hard) == [NOTHING, "The request has require_without_tag noisy.", AGAIN]


def test_missing_decision_and_events_yield_no_invented_facts(db: Database) -> None:
    ctx = context(db)
    node(db, ctx, "a", cpus=4)
    made = created(ctx)
    fleet_setup.execute(db, "DELETE FROM decisions")
    fleet_setup.execute(db, "DELETE FROM events")
    found = answered(db, ctx, made.uuid)

    assert (found.placed_on, found.node) == (None, "a")
    assert list(found.sentences) == [GONE, NOTHING, AGAIN]


def test_unreadable_request_is_not_reported_as_unconstrained(db: Database) -> None:
    ctx = context(db)
    node(db, ctx, "a", cpus=4)
    made = created(ctx)
    fleet_setup.execute(db, "DELETE FROM decisions")
    fleet_setup.execute(db, "UPDATE instances SET request = :body", body='{"cpus": "many"}')

    assert NOTHING not in answered(db, ctx, made.uuid).sentences


def test_later_placement_is_reported_separately(db: Database) -> None:
    ctx = context(db)
    node(db, ctx, "a", cpus=4)
    node(db, ctx, "b", cpus=4)
    made = created(ctx, WEB)
    fleet_setup.execute(
        db,
        "INSERT INTO events (object_type, object_id, at, level, message, payload) "
        "VALUES ('instance', :uuid, {now}, 'info', 'instance move begun', :payload)",
        uuid=made.uuid,
        payload='{"node": "b", "decision": "d-2"}',
    )
    found = answered(db, ctx, made.uuid)

    assert found.decision == made.decision_id
    assert found.later is not None
    assert found.sentences[-1] == f"A move to b began at {found.later['at']}; see `fleet decision show d-2 --events`."
