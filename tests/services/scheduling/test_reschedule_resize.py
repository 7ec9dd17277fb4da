"""Resizing and its charges: in place if the increase fits, otherwise on another node."""

from __future__ import annotations

import pytest

from fleet.ledger.db.database import Database
from fleet.ledger.nodes.samples import set_scheduling
from fleet.ledger.records import instances
from fleet.model.access.actor import FLEET
from fleet.model.capacity.resources import Amounts
from fleet.model.errors import Conflict, InvalidRequest, NotFound
from fleet.services.base.context import Context
from fleet.services.explaining import timeline
from fleet.services.scheduling.reschedule import Chosen, subject
from fleet.services.scheduling.walk_events import is_waived
from tests.support.ledger import fleet_setup
from tests.support.services import placement_setup, reschedule_setup
from tests.support.services.reschedule_setup import chosen, holds, resize, running
from tests.support.services.rule_setup import apart


@pytest.fixture
def ctx(db: Database) -> Context:
    return placement_setup.context(db)


def test_instance_grows_in_place_when_increase_fits(db: Database, ctx: Context) -> None:
    a = placement_setup.node(db, ctx, "a", cpus=8)
    placement_setup.node(db, ctx, "b", cpus=100)
    made = running(ctx, {"cpus": 4, "placement": {"labels": {}}, "strategy": "binpack"})
    assert made.node == "a"

    placed = chosen(resize(ctx, made.uuid, Amounts(8, 64, 0)))
    assert (placed.node, placed.moves) == ("a", False)
    assert holds(db, made.uuid) == {"primary": (a, Amounts(8, 64, 0, 1))}
    view = instances.get(db, made.uuid)
    assert view is not None
    assert (view.cpus, view.memory_mb) == (8, 64)
    row = reschedule_setup.assert_replays(ctx, placed.decision_id)
    assert (row.reason, row.outcome, row.node_id) == ("resize", "placed", a)
    assert fleet_setup.unclaimed(db)[0] == 8
    fleet_setup.assert_exact(db)


def test_resize_grows_on_its_cordoned_node_and_not_on_its_draining_one(db: Database, ctx: Context) -> None:
    ids = {name: placement_setup.node(db, ctx, name) for name in ("a", "b")}
    made = running(ctx, {"placement": {"node": "a"}})
    set_scheduling(db, "a", "cordoned", by=FLEET)
    assert chosen(resize(ctx, made.uuid, Amounts(2, 64, 0))).node == "a"

    set_scheduling(db, "a", "draining", by=FLEET)
    refusal = placement_setup.refused(resize(ctx, made.uuid, Amounts(3, 64, 0)))
    # The instance is pinned to its node, so it cannot move.
    assert refusal.code == "pin_ineligible"
    fleet_setup.assert_exact(db)

    free = running(ctx, {})
    assert free.node == "b"
    set_scheduling(db, "b", "draining", by=FLEET)
    set_scheduling(db, "a", "enabled", by=FLEET)
    placed = chosen(resize(ctx, free.uuid, Amounts(2, 64, 0)))
    assert (placed.node_id, placed.moves) == (ids["a"], True)
    fleet_setup.assert_exact(db)


def test_resize_moves_when_its_node_is_full_and_is_paid_from_then_on(db: Database, ctx: Context) -> None:
    a = placement_setup.node(db, ctx, "a", cpus=4)
    b = placement_setup.node(db, ctx, "b", cpus=8)
    made = running(ctx, {"cpus": 3, "memory_mb": 100, "placement": {"labels": {}}, "strategy": "binpack"})
    assert made.node == "a"

    placed = chosen(resize(ctx, made.uuid, Amounts(6, 80, 1)))
    assert (placed.node, placed.moves) == ("b", True)
    assert holds(db, made.uuid) == {"primary": (a, Amounts(3, 100, 0, 1)), "incoming": (b, Amounts(6, 80, 1, 1))}
    assert fleet_setup.unclaimed(db) == (6, 100, 1)
    view = instances.get(db, made.uuid)
    assert view is not None
    assert (view.node, view.cpus) == ("a", 3)
    reschedule_setup.assert_replays(ctx, placed.decision_id)
    fleet_setup.assert_exact(db)

    reschedule_setup.arrived(db, made.uuid)
    assert holds(db, made.uuid) == {"primary": (b, Amounts(6, 80, 1, 1))}
    assert fleet_setup.unclaimed(db) == (6, 80, 1)
    fleet_setup.assert_exact(db)


def test_moving_resize_keeps_original_labels(db: Database, ctx: Context) -> None:
    placement_setup.node(db, ctx, "a", {"tier": "one"}, cpus=2)
    placement_setup.node(db, ctx, "b", {"tier": "two"})
    one = running(ctx, {"placement": {"labels": {"tier": "one"}}})

    refusal = placement_setup.refused(resize(ctx, one.uuid, Amounts(3, 64, 0)))
    assert refusal.counts == {"labels": {"labels_missing": 1}, "sufficient_idle_cpu": {"over_limit_cpus": 1}}
    placement_setup.node(db, ctx, "c", {"tier": "one"})
    assert chosen(resize(ctx, one.uuid, Amounts(3, 64, 0))).node == "c"


def test_resize_in_place_skips_placement_rules(db: Database, ctx: Context) -> None:
    placement_setup.node(db, ctx, "a")
    one = running(ctx, apart("db"))
    running(ctx, {"tags": {"role": "db"}})

    assert chosen(resize(ctx, one.uuid, Amounts(2, 64, 0))).moves is False


def test_rule_can_exclude_all_other_nodes_from_resize(db: Database, ctx: Context) -> None:
    placement_setup.node(db, ctx, "a", cpus=2)
    one = running(ctx, apart("db"))
    placement_setup.node(db, ctx, "b")
    assert running(ctx, apart("db")).node == "b"

    refusal = placement_setup.refused(resize(ctx, one.uuid, Amounts(3, 64, 0)))
    assert (refusal.code, refusal.stage) == ("affinity_unsatisfied", "placement_rules")
    assert refusal.counts == {
        "sufficient_idle_cpu": {"over_limit_cpus": 1},
        "placement_rules": {"rules_not_satisfied": 1},
    }
    reschedule_setup.assert_replays(ctx, refusal.decision_id)
    placement_setup.node(db, ctx, "c")
    assert chosen(resize(ctx, one.uuid, Amounts(3, 64, 0))).node == "c"
    fleet_setup.assert_exact(db)


def waived(db: Database, placed: Chosen) -> bool:
    return is_waived(placement_setup.walk_of(db, placed.decision_id))


def test_shrink_is_never_refused(db: Database, ctx: Context) -> None:
    placement_setup.node(db, ctx, "a", cpus=4)
    made = running(ctx, {"cpus": 4, "memory_mb": 512})
    fleet_setup.publish(db, "a", config=ctx.configuration(), cpus=2, memory_mb=64, cpu_load_1=99.0)

    placed = chosen(resize(ctx, made.uuid, Amounts(3, 256, 0)))
    assert (placed.node, placed.moves, waived(db, placed)) == ("a", False, False)
    assert fleet_setup.unclaimed(db) == (3, 256, 0)
    fleet_setup.assert_exact(db, over_limit={"a"})


def test_resize_to_current_size_makes_no_decision(db: Database, ctx: Context) -> None:
    placement_setup.node(db, ctx, "a")
    made = running(ctx, {"cpus": 4})
    before = len(fleet_setup.rows(db, "SELECT id FROM decisions"))

    placed = chosen(resize(ctx, made.uuid, Amounts(4, 64, 0)))
    assert (placed.node, placed.moves, placed.decision_id) == ("a", False, None)
    assert len(fleet_setup.rows(db, "SELECT id FROM decisions")) == before


def test_resize_keeps_original_overhead(db: Database) -> None:
    ctx = placement_setup.context(db, instance_overhead_mb="64")
    a = placement_setup.node(db, ctx, "a", memory_mb=2048)
    made = running(ctx, {"memory_mb": 256})
    ctx = placement_setup.context(db, instance_overhead_mb="1000")

    chosen(resize(ctx, made.uuid, Amounts(2, 512, 0)))
    assert holds(db, made.uuid) == {"primary": (a, Amounts(2, 576, 0, 1))}
    chosen(resize(ctx, made.uuid, Amounts(3, 512, 0)))
    assert holds(db, made.uuid) == {"primary": (a, Amounts(3, 576, 0, 1))}
    assert subject(ctx, made.uuid).overhead_mb == 64


def test_hard_claim_refuses_increase_with_reason(db: Database) -> None:
    ctx = placement_setup.context(db, claim_enforcement="hard")
    placement_setup.node(db, ctx, "a")
    fleet_setup.claim(db, limit=(4, 1024, 10))
    made = running(ctx, {"cpus": 3})

    refusal = placement_setup.refused(resize(ctx, made.uuid, Amounts(5, 64, 0)))
    assert (refusal.code, refusal.extra["failing_stage"]) == ("claim_exceeded", "claim")
    assert chosen(resize(ctx, made.uuid, Amounts(4, 64, 0))).node == "a"
    fleet_setup.assert_exact(db)


def test_demand_alone_never_fails_resize(db: Database) -> None:
    ctx = placement_setup.context(db, scheduler_target_load="0.5")
    placement_setup.node(db, ctx, "a", cpus=8, cpu_load_1=7.0)
    made = running(ctx, {"cpus": 2})

    placed = chosen(resize(ctx, made.uuid, Amounts(3, 64, 0)))
    assert (placed.node, placed.moves, waived(db, placed)) == ("a", False, True)


def test_resize_stages_appear_in_instance_timeline(db: Database, ctx: Context) -> None:
    placement_setup.node(db, ctx, "a", cpus=2)
    made = running(ctx, {})
    placement_setup.node(db, ctx, "b")
    chosen(resize(ctx, made.uuid, Amounts(2, 64, 0)))
    chosen(resize(ctx, made.uuid, Amounts(3, 64, 0)))

    messages = [one.event.message for one in timeline.of_instance(ctx, made.uuid, limit=500, newest_first=False).events]
    assert messages.count("schedule at stage sufficient_idle_cpu") == 3
    assert messages.index("instance resized where it is") < messages.index("instance move begun")
    begun = reschedule_setup.event_of(db, made.uuid, "instance move begun")
    assert (begun["node"], begun["from_node"], begun["reason"], begun["cpus"]) == ("b", "a", "resize", 3)


def test_unsettled_instance_cannot_be_resized(db: Database, ctx: Context) -> None:
    placement_setup.node(db, ctx, "a", cpus=2)
    draft = placement_setup.created(ctx, {})
    with pytest.raises(Conflict, match="creating"):
        resize(ctx, draft.uuid, Amounts(2, 64, 0))
    with pytest.raises(NotFound):
        resize(ctx, "00000000-0000-0000-0000-000000000000", Amounts(2, 64, 0))
    with pytest.raises(InvalidRequest, match="cpus must be 1"):
        resize(ctx, draft.uuid, Amounts(0, 64, 0))

    reschedule_setup.runs(ctx, draft.uuid)
    placement_setup.node(db, ctx, "b")
    chosen(resize(ctx, draft.uuid, Amounts(3, 64, 0)))
    with pytest.raises(Conflict, match="moved"):
        resize(ctx, draft.uuid, Amounts(4, 64, 0))
    assert fleet_setup.abort(db, draft.uuid, "given up")
    fleet_setup.assert_exact(db)
