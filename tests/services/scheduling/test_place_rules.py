"""Placement rules over an instance's lifetime: neighbours, responses and events."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

import pytest

from fleet.ledger.db.database import Database
from fleet.ledger.nodes import node_registry
from fleet.ledger.records import operations
from fleet.ledger.records.access import namespaces
from fleet.model.access.actor import FLEET
from fleet.model.capacity.admission import AdmissionOutcome, Admitted, Busy, RuleBroken
from fleet.model.request import PlacementRequest
from fleet.placement.rules import Constraints
from fleet.services.base.context import Context
from fleet.services.operations.creation.create import Created, redirect
from fleet.services.operations.deletion.delete import delete_instance
from fleet.services.scheduling.reschedule import OVERRIDDEN, Chosen
from tests.support.databases.row_locks import Other, open_transaction
from tests.support.ledger import fleet_setup
from tests.support.ledger.charge_requests import NodeAsk
from tests.support.races import race_runner
from tests.support.rigs.attempts import settle
from tests.support.scale.sizes import sized
from tests.support.services import placement_setup, rule_setup
from tests.support.services.placement_setup import create, created, overtaken, refused, walk_of
from tests.support.services.reschedule_setup import choose_destination
from tests.support.services.rule_setup import apart, move_of

WITH_WEB = {"affinity": {"require_with_tag": ["role=web"]}}
HOLD = "UPDATE scheduler_node_capacity SET generation = generation WHERE node_id = {node_id}"


def fleet_of_two(db: Database, **config: str) -> tuple[Context, dict[str, int]]:
    ctx = placement_setup.context(db, **config)
    return ctx, {
        name: placement_setup.node(db, ctx, name, {"rack": "r1" if name == "a" else "r2"}) for name in ("a", "b")
    }


def finish(db: Database, made: Created) -> None:
    """Complete the create as its worker would."""
    leased = operations.lease(db, made.operation_id, "worker", 60)
    assert leased is not None
    assert settle(db, leased)


def test_drafts_count_as_neighbours_and_deleting_instances_do_not(db: Database) -> None:
    ctx, _ = fleet_of_two(db)
    first, second = created(ctx, apart("db")), created(ctx, apart("db"))
    assert {first.node, second.node} == {"a", "b"}
    assert refused(create(ctx, apart("db"))).code == "affinity_unsatisfied"
    delete_instance(ctx, first.uuid, None, by=FLEET)

    assert created(ctx, apart("db")).node == first.node


def test_instances_of_another_namespace_are_never_seen(db: Database) -> None:
    ctx, _ = fleet_of_two(db)
    namespaces.ensure(db, "other")
    for _ in range(2):
        created(ctx, apart("db"), namespace="other")

    assert {created(ctx, apart("db")).node, created(ctx, apart("db")).node} == {"a", "b"}
    assert refused(create(ctx, {"affinity": {"require_with_tag": ["nobody"]}})).code == "affinity_unsatisfiable"


def test_required_neighbour_matches_only_while_it_exists(db: Database) -> None:
    ctx, _ = fleet_of_two(db)
    assert refused(create(ctx, WITH_WEB)).code == "affinity_unsatisfiable"
    web = created(ctx, {"tags": {"role": "web"}})
    assert {created(ctx, WITH_WEB).node for _ in range(4)} == {web.node}
    delete_instance(ctx, web.uuid, None, by=FLEET)

    assert refused(create(ctx, WITH_WEB)).code == "affinity_unsatisfiable"


def test_nodes_without_label_fail_both_operators_and_are_counted(db: Database) -> None:
    ctx = placement_setup.context(db)
    placement_setup.node(db, ctx, "racked", {"rack": "r1"})
    placement_setup.node(db, ctx, "bare")
    has = {
        "placement_rules": [{"resource": "virtual_machine", "operator": "has", "tags": {"a": "b"}, "within": "rack"}]
    }
    assert created(ctx, apart("db", within="rack")).node == "racked"
    last = refused(create(ctx, apart("db", within="rack")))
    assert last.counts["placement_rules"] == {"rule_label_missing": 1, "rules_not_satisfied": 1}
    assert refused(create(ctx, has)).code == "affinity_unsatisfied"
    node_registry.update(db, "racked", {"labels": {}}, by=FLEET)
    outcome = refused(create(ctx, apart("other", within="rack")))

    assert outcome.code == "affinity_unsatisfied"
    assert outcome.counts["placement_rules"] == {"rule_label_missing": 2}
    assert "2 of 2 nodes lack the label rack (bare, racked)" in outcome.detail


def test_preferred_rules_are_relaxed_when_no_node_satisfies_them(db: Database) -> None:
    ctx, _ = fleet_of_two(db, affinity_matching="preferred")
    for _ in range(2):
        created(ctx, apart("db"))

    third = created(ctx, apart("db"))
    assert [step["outcome"] for step in walk_of(db, third.decision_id)] == []


def test_preferred_rules_are_not_relaxed_because_of_lock(maria: Database) -> None:
    ctx, ids = fleet_of_two(maria, affinity_matching="preferred")
    first = created(ctx, apart("db"))
    free = ids["b" if first.node == "a" else "a"]
    with open_transaction(maria) as conn:
        conn.exec_driver_sql(HOLD.format(node_id=free))
        assert refused(create(ctx, apart("db"))).code == "placement_busy"

    assert fleet_setup.charged_to(maria) == {first.uuid: ids[first.node]}


@pytest.mark.parametrize(
    "body", [apart("db"), apart("db", within="rack"), {"affinity": {"require_without_tag": ["x"]}}]
)
def test_all_candidates_locked_is_busy_not_rule_violation(maria: Database, body: dict[str, Any]) -> None:
    ctx, ids = fleet_of_two(maria)
    with open_transaction(maria) as conn:
        for node_id in ids.values():
            conn.exec_driver_sql(HOLD.format(node_id=node_id))
        outcome = refused(create(ctx, body))

    assert (outcome.code, outcome.transient) == ("placement_busy", True)


def test_locked_group_node_makes_attempt_busy_despite_free_candidate(maria: Database) -> None:
    ctx = placement_setup.context(maria)
    ids = {name: placement_setup.node(maria, ctx, name, {"rack": "r1"}) for name in ("a", "b")}
    enforced = Constraints.of(
        PlacementRequest.model_validate({"cpus": 1, "memory_mb": 1, **apart("db", within="rack")}), ()
    )
    with open_transaction(maria) as conn:
        conn.exec_driver_sql(HOLD.format(node_id=ids["b"]))
        assert isinstance(fleet_setup.admit(maria, fleet_setup.ask(ids["a"], enforced=enforced)), Busy)

    assert isinstance(fleet_setup.admit(maria, fleet_setup.ask(ids["a"], enforced=enforced)), Admitted)


def test_selector_label_change_is_seen_under_lock_and_by_next_attempt(
    db: Database,
) -> None:
    ctx, _ = fleet_of_two(db)
    selector = {"placement": {"labels": {"rack": "r1"}}}

    def relabel() -> None:
        node_registry.update(db, "a", {"labels": {"rack": "r3"}}, by=FLEET)

    outcome = refused(create(overtaken(ctx, relabel), selector))

    assert outcome.code == "labels_unmatched"
    broken = {"node": "a", "outcome": "rulebroken", "rule": "placement.labels rack=r1"}
    assert walk_of(db, outcome.decision_id) == [broken]
    assert created(ctx, {"placement": {"labels": {"rack": "r3"}}}).node == "a"


@pytest.mark.parametrize(
    ("declared", "other", "field"),
    [({"region": "eu"}, {"region": "us"}, "region eu"), ({"arch": "arm64"}, {"arch": "amd64"}, "arch arm64")],
)
def test_region_or_architecture_change_is_seen_under_lock(
    db: Database, declared: dict[str, str], other: dict[str, str], field: str
) -> None:
    ctx, _ = fleet_of_two(db)
    node_registry.update(db, "a", declared, by=FLEET)
    ctx.views.view(fresh_since=ctx.elapsed())

    outcome = refused(create(overtaken(ctx, lambda: node_registry.update(db, "a", other, by=FLEET)), declared))

    assert outcome.code == "out_of_capacity"
    assert {"node": "a", "outcome": "rulebroken", "rule": field} in walk_of(db, outcome.decision_id)


@pytest.mark.parametrize("to", [{"rack": "r1"}, {}])
def test_label_change_is_seen_under_lock_and_by_next_attempt(db: Database, to: dict[str, str]) -> None:
    ctx, _ = fleet_of_two(db)
    first = created(ctx, apart("db", within="rack"))
    free = "b" if first.node == "a" else "a"
    rack = "r1" if first.node == "a" else "r2"
    moved = {"rack": rack} if to else {}
    outcome = refused(
        create(
            overtaken(ctx, lambda: node_registry.update(db, free, {"labels": moved}, by=FLEET)),
            apart("db", within="rack"),
        )
    )

    assert outcome.code == "affinity_unsatisfied"
    broken = {"node": free, "outcome": "rulebroken", "rule": "placement_rules[0]"}
    assert broken in walk_of(db, outcome.decision_id)


def test_labels_do_not_change_while_admission_holds_node(maria: Database) -> None:
    _, ids = fleet_of_two(maria)
    url = maria.url.render_as_string(hide_password=False)
    with open_transaction(maria) as conn:
        conn.exec_driver_sql(HOLD.format(node_id=ids["a"]))
        other = Other(url, lambda db: node_registry.update(db, "a", {"labels": {"rack": "r9"}}, by=FLEET))
        other.stands(maria)
        assert node_registry.get(maria, "a").labels == {"rack": "r1"}  # type: ignore[union-attr]
    other.result()

    assert fleet_setup.rows(maria, "SELECT value FROM node_labels WHERE node_id = :id", id=ids["a"]) == [
        {"value": "r9"}
    ]


def test_label_rows_follow_registration_and_later_removal(db: Database) -> None:
    for labels in ({"rack": "r1", "tier": "x"}, {"rack": "r2"}, {}):
        node_id = fleet_setup.register(db, "n", labels=labels)
        found = fleet_setup.rows(db, "SELECT label, value FROM node_labels WHERE node_id = :id", id=node_id)
        assert {row["label"]: row["value"] for row in found} == labels


def test_redirect_obeys_rules_and_excludes_own_instance(db: Database) -> None:
    ctx = placement_setup.context(db)
    for name, rack in (("a", "r1"), ("b", "r1"), ("c", "r2")):
        placement_setup.node(db, ctx, name, {"rack": rack})
    first = created(ctx, {**apart("db", within="rack"), "placement": {"labels": {"rack": "r1"}}})
    leased = operations.lease(db, first.operation_id, "worker", 60)
    assert leased is not None
    # The other node of the rack: its own draft is still charged to the one it leaves.
    assert redirect(ctx, leased, "unfit") == ({"a", "b"} - {first.node}).pop()
    fleet_setup.assert_exact(db)


def test_redirect_finds_no_node_where_its_rule_would_break(db: Database) -> None:
    ctx, ids = fleet_of_two(db)
    first, second = created(ctx, apart("db")), created(ctx, apart("db"))
    leased = operations.lease(db, first.operation_id, "worker", 60)
    assert leased is not None
    assert redirect(ctx, leased, "unfit") is None

    assert fleet_setup.charged_to(db) == {first.uuid: ids[first.node], second.uuid: ids[second.node]}


@pytest.mark.parametrize("within", [None, "rack"])
def test_one_of_two_group_moves_to_same_node_wins(maria: Database, mariadb_ledger_url: str, within: str | None) -> None:
    ctx, _ = fleet_of_two(maria)
    third = placement_setup.node(maria, ctx, "c", {"rack": "r3"})
    for round_ in range(sized(3, soak=10)):
        body = apart(f"db-{round_}", within=within)
        made = [created(ctx, {**body, "placement": {"node": name}}) for name in ("a", "b")]
        for one in made:
            finish(maria, one)
        asks = [move_of(maria, one, third, body) for one in made]
        with rule_setup.racing(mariadb_ledger_url, 2) as racers:
            outcomes = racers.run(moving(asks))
        assert sorted(type(one).__name__ for one in outcomes) == ["Admitted", "RuleBroken"]
        winner = next(one for one, outcome in zip(made, outcomes, strict=True) if isinstance(outcome, Admitted))
        # An incoming move counts as a neighbour for all requests.
        assert refused(create(ctx, {**body, "placement": {"node": "c"}})).code == "affinity_unsatisfied"
        assert fleet_setup.abort(maria, winner.uuid, "test")
    fleet_setup.assert_exact(maria)


def moving(asks: list[NodeAsk]) -> Callable[[Context, int], AdmissionOutcome]:
    """Each racer begins one of these moves and retries on a lock."""

    def begin(db: Database, wanted: NodeAsk, _pause: race_runner.Pause) -> AdmissionOutcome:
        return fleet_setup.begin(db, wanted)

    def move(ctx: Context, at: int) -> AdmissionOutcome:
        return race_runner.until_decided(ctx.database, lambda: None, begin, asks[at])

    return move


def test_both_moves_win_without_recheck_under_lock(maria: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    rule_setup.naively(monkeypatch)
    ctx, _ = fleet_of_two(maria)
    third = placement_setup.node(maria, ctx, "c")
    # Pinned, because an instance already on the destination would not move there.
    made = [created(ctx, {**apart("db"), "placement": {"node": name}}) for name in ("a", "b")]

    assert all(isinstance(fleet_setup.begin(maria, move_of(maria, one, third, apart("db"))), Admitted) for one in made)


def test_named_destination_overrides_rules_and_is_recorded(db: Database) -> None:
    ctx, ids = fleet_of_two(db)
    first, second = created(ctx, apart("db")), created(ctx, apart("db"))
    wanted = move_of(db, first, ids[second.node], apart("db"))
    finish(db, first)
    assert isinstance(fleet_setup.begin(db, wanted), RuleBroken)
    assert isinstance(choose_destination(ctx, first.uuid, node=second.node), Chosen)

    (event,) = fleet_setup.events_of(db, OVERRIDDEN)
    assert (event["object_id"], event["level"]) == (first.uuid, "warning")
    fleet_setup.assert_exact(db)


def test_moving_instance_counts_on_both_nodes_until_move_ends(db: Database) -> None:
    ctx, ids = fleet_of_two(db)
    pinned = {name: {**apart("db"), "placement": {"node": name}} for name in ids}
    first = created(ctx, pinned["a"])
    assert isinstance(fleet_setup.begin(db, move_of(db, first, ids["b"], apart("db"))), Admitted)
    assert {refused(create(ctx, body)).code for body in pinned.values()} == {"affinity_unsatisfied"}
    assert fleet_setup.arrive(db, first.uuid)
    assert refused(create(ctx, pinned["b"])).code == "affinity_unsatisfied"

    assert created(ctx, pinned["a"]).node == "a"


def test_weighted_affinity_maps_to_preferences_and_writes_event(db: Database) -> None:
    ctx, _ = fleet_of_two(db)
    web = created(ctx, {"tags": ["web"]})
    weighted = created(ctx, {"metadata": {"affinity": {"web": 100, "noisy": -3}}})
    assert weighted.node == web.node

    (event,) = fleet_setup.events_of(db, "deprecated weighted affinity specification accepted")
    assert event["object_id"] == weighted.uuid
    payload = json.loads(event["payload"])
    assert payload["affinity"] == {"web": 100, "noisy": -3}
    assert payload["mapped_to"] == {"prefer_with_tag": ["web"], "prefer_without_tag": ["noisy"]}
    assert payload["note"]
