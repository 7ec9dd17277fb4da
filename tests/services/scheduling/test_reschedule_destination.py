"""Destination of a migration or evacuation: never the source, and subject to rules unless a node is named."""

from __future__ import annotations

from dataclasses import replace

import pytest

from fleet.ledger.db.database import Database
from fleet.ledger.nodes.samples import set_scheduling
from fleet.model.access.actor import FLEET
from fleet.model.capacity.resources import Amounts
from fleet.model.errors import Conflict, NotFound
from fleet.model.request import Reason
from fleet.services.base.context import Context
from fleet.services.operations.deletion.delete import delete_instance
from fleet.services.scheduling.place import Refusal
from fleet.services.scheduling.reschedule import OVERRIDDEN, Chosen
from tests.support.ledger import fleet_setup
from tests.support.scale.sizes import sized
from tests.support.services import placement_setup, reschedule_setup, rule_setup
from tests.support.services.placement_setup import refused
from tests.support.services.reschedule_setup import choose_destination, chosen, holds, running
from tests.support.services.rule_setup import apart

ROUNDS = sized(4, soak=10)


@pytest.fixture
def ctx(db: Database) -> Context:
    return placement_setup.context(db)


def test_migration_never_chooses_source_node(db: Database, ctx: Context) -> None:
    a = placement_setup.node(db, ctx, "a", cpu_load_1=0.0)
    b = placement_setup.node(db, ctx, "b", cpu_load_1=500.0)
    made = running(ctx, {"cpus": 2})
    assert made.node == "a"

    placed = chosen(choose_destination(ctx, made.uuid))
    assert (placed.node, placed.moves) == ("b", True)
    size = Amounts(2, 64, 0, 1)
    assert holds(db, made.uuid) == {"primary": (a, size), "incoming": (b, size)}
    assert fleet_setup.unclaimed(db) == (2, 64, 0)
    row = reschedule_setup.assert_replays(ctx, placed.decision_id)
    assert (row.reason, row.node_id, row.request["instance"]) == ("migrate", b, made.uuid)
    assert reschedule_setup.event_of(db, made.uuid, "instance move begun")["previous_node"] == "a"
    reschedule_setup.arrived(db, made.uuid)
    fleet_setup.assert_exact(db)


def test_with_no_other_node_migration_is_refused_and_changes_nothing(db: Database, ctx: Context) -> None:
    a = placement_setup.node(db, ctx, "a")
    made = running(ctx, {})

    refusal = refused(choose_destination(ctx, made.uuid))
    assert (refusal.code, refusal.counts) == ("no_schedulable_nodes", {"scheduling_state": {"migration_source": 1}})
    reschedule_setup.assert_replays(ctx, refusal.decision_id)
    assert holds(db, made.uuid) == {"primary": (a, Amounts(1, 64, 0, 1))}
    assert reschedule_setup.event_of(db, made.uuid, "schedule failed, no eligible node")["reason"] == "migrate"
    fleet_setup.assert_exact(db)


def test_instance_can_leave_lost_node(db: Database, ctx: Context) -> None:
    placement_setup.node(db, ctx, "a")
    made = running(ctx, {"placement": {"node": "a"}})
    b = placement_setup.node(db, ctx, "b")
    fleet_setup.publish(db, "a", config=ctx.configuration(), cpus=1000, healthy=False)

    placed = chosen(choose_destination(ctx, made.uuid, reason=Reason.EVACUATE))
    assert (placed.node_id, reschedule_setup.assert_replays(ctx, placed.decision_id).reason) == (b, "evacuate")
    fleet_setup.assert_exact(db)


def test_migration_obeys_rules_and_labels_unless_destination_is_named(db: Database, ctx: Context) -> None:
    for name, tier in (("a", "x"), ("b", "x"), ("c", "y")):
        placement_setup.node(db, ctx, name, {"tier": tier})
    body = {**apart("db"), "affinity": {"require_without_tag": ["noisy"]}, "placement": {"labels": {"tier": "x"}}}
    one, two = running(ctx, body), running(ctx, body)
    assert {one.node, two.node} == {"a", "b"}

    refusal = refused(choose_destination(ctx, one.uuid))
    assert (refusal.code, refusal.counts["labels"]) == ("affinity_unsatisfied", {"labels_missing": 1})
    for named in ("c", two.node):
        placed = chosen(choose_destination(ctx, one.uuid, node=named))
        assert placed.node == named
        begun = reschedule_setup.event_of(db, one.uuid, "instance move begun")
        assert begun["overridden"] == ["placement.labels", "placement_rules", "affinity"]
        row = reschedule_setup.assert_replays(ctx, placed.decision_id)
        assert "placement_rules" not in row.request
        assert fleet_setup.abort(db, one.uuid, "only a trial")
    assert len(fleet_setup.events_of(db, OVERRIDDEN)) == 2
    # The instance keeps its original request.
    assert refused(choose_destination(ctx, one.uuid)).code == "affinity_unsatisfied"
    fleet_setup.assert_exact(db)


def test_named_destination_needs_capacity_and_eligible_state(db: Database, ctx: Context) -> None:
    placement_setup.node(db, ctx, "a")
    made = running(ctx, {"cpus": 4})
    placement_setup.node(db, ctx, "small", cpus=2)
    placement_setup.node(db, ctx, "shut")
    placement_setup.node(db, ctx, "free")
    set_scheduling(db, "shut", "cordoned", by=FLEET)

    full = refused(choose_destination(ctx, made.uuid, node="small"))
    assert (full.code, full.stage) == ("out_of_capacity", "sufficient_idle_cpu")
    shut = refused(choose_destination(ctx, made.uuid, node="shut"))
    assert shut.code == "pin_ineligible"
    assert "cordoned" in shut.detail
    unknown = refused(choose_destination(ctx, made.uuid, node="nowhere"))
    assert unknown.code == "node_not_found"
    with pytest.raises(Conflict, match="on node a"):
        choose_destination(ctx, made.uuid, node="a")
    with pytest.raises(NotFound):
        choose_destination(ctx, "00000000-0000-0000-0000-000000000000", node="free")
    fleet_setup.assert_exact(db)


def test_no_room_at_listed_destinations_marks_nothing_full(db: Database, ctx: Context) -> None:
    placement_setup.node(db, ctx, "a")
    made = running(ctx, {"cpus": 4})
    placement_setup.node(db, ctx, "small", cpus=2)
    placement_setup.node(db, ctx, "free")
    set_scheduling(db, "a", "draining", by=FLEET)

    full = refused(choose_destination(ctx, made.uuid, destinations=["small"]))
    assert (full.code, full.stage) == ("out_of_capacity", "sufficient_idle_cpu")
    nowhere = refused(choose_destination(ctx, made.uuid, destinations=[]))
    assert nowhere.code == "no_schedulable_nodes"
    assert nowhere.counts == {"scheduling_state": {"migration_source": 1, "not_a_destination": 2}}
    unknown_node = refused(choose_destination(ctx, made.uuid, destinations=["free", "nowhere"]))
    assert unknown_node.code == "node_not_found"
    assert placement_setup.created(ctx, {"cpus": 4}).node == "free"
    assert chosen(choose_destination(ctx, made.uuid, destinations=["small", "free", "a"])).node == "free"
    fleet_setup.assert_exact(db)


def test_pin_does_not_restrict_migration(db: Database, ctx: Context) -> None:
    placement_setup.node(db, ctx, "a")
    placement_setup.node(db, ctx, "b")
    made = running(ctx, {"placement": {"node": "a"}})
    assert chosen(choose_destination(ctx, made.uuid)).node == "b"
    reschedule_setup.arrived(db, made.uuid)
    assert chosen(choose_destination(ctx, made.uuid)).node == "a"
    fleet_setup.assert_exact(db)


def test_migration_keeps_original_overhead(db: Database) -> None:
    ctx = placement_setup.context(db, instance_overhead_mb="64")
    placement_setup.node(db, ctx, "a", memory_mb=1024)
    made = running(ctx, {"memory_mb": 256})
    ctx = placement_setup.context(db, instance_overhead_mb="128")
    b = placement_setup.node(db, ctx, "b", memory_mb=320)

    chosen(choose_destination(ctx, made.uuid))
    assert holds(db, made.uuid)["incoming"] == (b, Amounts(1, 320, 0, 1))
    fleet_setup.assert_exact(db)


def two_of_a_group(db: Database, ctx: Context) -> list[str]:
    """Two anti-affine instances on separate nodes, and one free node."""
    for name in ("a", "b"):
        placement_setup.node(db, ctx, name)
    made = [running(ctx, apart("db")).uuid for _ in range(2)]
    placement_setup.node(db, ctx, "c")
    return made


def test_one_of_two_racing_group_migrations_gets_only_free_node(maria: Database, mariadb_ledger_url: str) -> None:
    made = two_of_a_group(maria, placement_setup.context(maria))
    with rule_setup.racing(mariadb_ledger_url, 2) as racers:
        for _ in range(ROUNDS):
            outcomes = racers.run(lambda own, at: choose_destination(own, made[at]))

            assert [one.node for one in outcomes if isinstance(one, Chosen)] == ["c"]
            assert [one.code for one in outcomes if isinstance(one, Refusal)] == ["affinity_unsatisfied"]
            fleet_setup.assert_exact(maria)
            assert [fleet_setup.abort(maria, one, "once more") for one in made].count(True) == 1


@pytest.mark.parametrize("naive", [False, True])
def test_migration_overtaken_by_group_member_decides_again(
    db: Database, ctx: Context, monkeypatch: pytest.MonkeyPatch, *, naive: bool
) -> None:
    first, second = two_of_a_group(db, ctx)
    if naive:
        # The naive version checks no rules under the locks and chooses the other instance's node.
        rule_setup.naively(monkeypatch)
    overtaking: list[Chosen | Refusal] = []

    def overtaken(point: str) -> None:
        if point == "place_after_decide" and not overtaking:
            overtaking.append(choose_destination(ctx, first))

    outcome = choose_destination(replace(ctx, fault=overtaken), second)
    assert chosen(overtaking[0]).node == "c"
    if naive:
        assert chosen(outcome).node == "c"
    else:
        assert refused(outcome).code == "affinity_unsatisfied"
    fleet_setup.assert_exact(db)


def test_concurrent_delete_wins_over_migration(db: Database, ctx: Context) -> None:
    placement_setup.node(db, ctx, "a")
    made = running(ctx, {})
    b = placement_setup.node(db, ctx, "b")

    def overtaken(point: str) -> None:
        if point == "place_after_decide":
            delete_instance(ctx, made.uuid, None, by=FLEET)

    with pytest.raises(Conflict, match="deleted"):
        choose_destination(replace(ctx, fault=overtaken), made.uuid)
    assert fleet_setup.used(db, b) == (0, 0, 0, 0)
    fleet_setup.assert_exact(db)


def test_concurrent_move_wins_over_migration(db: Database, ctx: Context) -> None:
    placement_setup.node(db, ctx, "a")
    made = running(ctx, {})
    for name in ("b", "c"):
        placement_setup.node(db, ctx, name)
    began: list[str] = []

    def overtaken(point: str) -> None:
        if point == "place_after_decide" and not began:
            began.append("")
            began.append(chosen(choose_destination(ctx, made.uuid, node="c")).node)

    with pytest.raises(Conflict, match="meanwhile"):
        choose_destination(replace(ctx, fault=overtaken), made.uuid, node="b")
    assert holds(db, made.uuid)["incoming"][0] == fleet_setup.rows(db, "SELECT id FROM nodes WHERE name = 'c'")[0]["id"]
    fleet_setup.assert_exact(db)
