"""A recreate, while the original or another recreate may still run."""

import pytest

from fleet.model.errors import Conflict
from fleet.services.operations.boot import second_copies
from fleet.services.tasks import steps
from tests.overlap.runs import simulated_world
from tests.overlap.scripted import do, instance
from tests.overlap.settling import settle, settle_and_check
from tests.overlap.steps.revivals import revive

TAKEN = "node n1; create a; run n1 a.create; node n2; snapshot a; run n1 a.snapshot; snapshot a; run n1 a.snapshot"
DELETED = "delete a; run n1 a.delete"


@pytest.fixture
def world():
    with simulated_world() as world:
        do(world, TAKEN)
        yield world


def test_second_snapshot_makes_no_twin(world):
    do(world, f"{DELETED}; recreate b a.1")

    with pytest.raises(Conflict, match="still exists"):
        do(world, "recreate c a.2")
    assert set(settle_and_check(world)) == {"b"}


def test_guest_that_was_deleted_on_a_dead_node_returns_after_that_node(world):
    do(world, "power_off n1; evacuate n1; lead; lead; delete a")

    with pytest.raises(Conflict, match="may still run"):
        do(world, "recreate b a")
    do(world, "power_on n1")
    settle(world)
    do(world, "recreate b a")
    assert set(settle_and_check(world)) == {"b"}


def test_ledger_that_has_lost_a_recreate_allows_no_second(world):
    do(world, f"{DELETED}; back_up; recreate b a")
    settle(world)
    do(world, "restore_ledger")

    with pytest.raises(Conflict, match="rebuild-ledger"):
        do(world, "recreate c a")
    do(world, "rebuild_ledger")
    settle(world)
    with pytest.raises(Conflict, match="still exists"):
        do(world, "recreate c a")
    assert set(settle_and_check(world)) == {"b"}


def test_original_that_a_restored_ledger_has_is_not_revived_beside_its_successor(world):
    do(world, f"back_up; {DELETED}; recreate b a")
    settle(world)
    do(world, "restore_ledger; rebuild_ledger")
    settle(world)

    do(world, "restore_guests")

    assert settle_and_check(world)["a"].startswith("error")


def test_original_that_a_restored_ledger_has_is_not_evacuated_beside_its_successor(world):
    do(world, f"back_up; {DELETED}; cordon n1; recreate b a")
    settle(world)
    do(world, "power_off n1; restore_ledger; rebuild_ledger")

    do(world, "evacuate n1 restore; lead; lead")

    assert [row["name"] for row in world.operations("pending", "running")] == []
    (task,) = world.running_tasks()
    assert "was recreated as" in steps.get(world.ctx, task["id"]).moves[0].why


def test_original_is_not_evacuated_before_a_rebuild_has_recorded_its_successor(world):
    do(world, f"back_up; {DELETED}; cordon n1; recreate b a")
    settle(world)
    do(world, "power_off n1; restore_ledger; reconcile survey")

    do(world, "evacuate n1 restore; lead; lead")

    assert [row["name"] for row in world.operations("pending", "running")] == []
    (task,) = world.running_tasks()
    assert "node n2 has a newer copy" in steps.get(world.ctx, task["id"]).moves[0].why


@pytest.mark.parametrize("cordoned", ["n1", "n2"])
def test_original_is_not_revived_before_a_rebuild_has_recorded_its_successor(world, cordoned):
    do(world, f"back_up; {DELETED}; cordon {cordoned}; recreate b a")
    settle(world)
    do(world, "restore_ledger")
    settle(world)

    (blocked,) = revive(world)

    assert (blocked.state, "must not run twice" in blocked.note) == ("blocked", True), blocked
    assert second_copies.objection_to_boot(world.ctx.database, instance(world)).is_final
