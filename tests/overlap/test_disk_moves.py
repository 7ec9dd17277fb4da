"""The move of a disk, while other work meets it at each step. The invariants refuse a guest on a stale copy."""

import pytest

from fleet.model.errors import Conflict
from fleet.services.operations.disk_move_requests import assume_current
from tests.overlap import leftovers
from tests.overlap.runs import simulated_world
from tests.overlap.scripted import do, guest, instance, latest, recover
from tests.overlap.settling import settle, settle_and_check
from tests.overlap.violation import Violation

UNDOABLE = ("disk_move.copying", "hypervisor.copying", "disk_move.switching")
IN_DOUBT = ("hypervisor.pivoting", "hypervisor.pivoted")
CALLS = (*UNDOABLE, *IN_DOUBT, "disk_move.done")
FENCE = "power_off n1; evacuate n1; lead; wait 20; lead; wait 20; lead"
# What happens meanwhile, and whether it cancels the move.
EVENTS = {
    "kill_worker n1; start_worker n1": False,
    "shut_down a; run n1 watcher": False,
    "halt a crash; run n1 watcher": False,
    "lose_pool n1; run n1 a.move_disk": False,
    "cancel a.move_disk": True,
    "power a force-stop": True,
    "restart_policy a on-failure; halt a crash; run n1 watcher": True,
}


@pytest.fixture
def world():
    with simulated_world() as world:
        do(world, "node n1 4 nfs; pool n1 nfs; create a; run n1 a.create; node n2 4 nfs; pool n2 nfs")
        yield world


def pause(world, call):
    do(world, f"move_disk a root; run n1 a.move_disk {call}")
    assert world.nodes["n1"].process("a.move_disk").next_call == call


def outcome(world):
    """Return the node, the pool of the root disk, and the pools with a leftover."""
    recover(world)
    found = instance(world)
    assert (found.disk_move, found.pool) == (None, guest(world, found.node).spec.pool)
    kept = [leftover.pool for leftover in leftovers.listed(world) if not leftover.in_use]
    settle_and_check(world)
    return found.node, found.pool, kept


@pytest.mark.matrix
@pytest.mark.parametrize("call", [call for call in CALLS if call != "hypervisor.pivoting"])
@pytest.mark.parametrize("event", EVENTS)
def test_move_is_completed_or_undone(world, call, event):
    pause(world, call)
    do(world, event)

    node, pool, kept = outcome(world)

    assert (node, pool) == ("n1", "default" if EVENTS[event] and call in UNDOABLE else "bulk")
    # A simulated mirror notices its end only at the pivot, when the switch is recorded.
    has_failed_pivot = call in UNDOABLE[1:] and not EVENTS[event] and "kill_worker" not in event
    assert kept == (["bulk"] if has_failed_pivot else [])


@pytest.mark.parametrize(
    ("call", "expected"),
    [
        ("hypervisor.copying", ("n2", "default", ["bulk"])),
        ("hypervisor.pivoting", ("n1", "default", ["bulk"])),
        ("hypervisor.pivoted", ("n1", "bulk", ["default"])),
        ("disk_move.done", ("n2", "bulk", [])),
    ],
)
def test_evacuation_takes_the_current_copy_or_waits_for_the_node(world, call, expected):
    pause(world, call)
    do(world, FENCE)
    if call not in IN_DOUBT:
        do(world, "wait 100; run n2 a.evacuate")

    assert outcome(world) == expected


def test_evacuation_under_a_ledger_from_before_the_move_does_not_boot_the_source(world):
    do(world, "back_up")
    pause(world, "hypervisor.pivoted")
    do(world, f"kill_worker n1; restore_ledger; {FENCE}; wait 100; run n2 a.evacuate")

    assert latest(world, "a.evacuate")["state"] == "failed"
    assert not world.nodes["n2"].host.guests


def test_only_the_admin_brings_the_stale_source_back(world):
    pause(world, "hypervisor.pivoted")
    do(world, FENCE)
    [stale] = [leftover for leftover in leftovers.listed(world) if leftover.pool == "default"]
    assert stale.in_use
    assume_current(world.ctx, instance(world).uuid, "root", "default")

    with pytest.raises(Violation, match="lacks the announced content"):
        do(world, "evacuate n1; lead; wait 20; lead; wait 100; run n2 a.evacuate")


def test_admin_ends_the_doubt(world):
    pause(world, "hypervisor.pivoted")
    do(world, f"{FENCE}; assume_current a root; evacuate n1; lead; wait 20; lead; wait 100; run n2 a.evacuate")

    assert outcome(world) == ("n2", "bulk", ["default"])


def test_cancel_does_not_need_the_offline_target(world):
    pause(world, "hypervisor.copying")
    do(world, "lose_pool n1; power a force-stop; power a start")
    settle(world)

    assert (latest(world, "a.move_disk")["state"], latest(world, "a.start")["state"]) == ("cancelled", "done")
    assert outcome(world) == ("n1", "default", ["bulk"])


@pytest.mark.parametrize("by_hand", ["", "by_hand"])
def test_ledger_from_the_middle_of_the_copy_deletes_nothing(world, by_hand):
    pause(world, "hypervisor.copying")
    do(world, f"back_up; run n1 a.move_disk; restore_ledger {by_hand}")

    assert outcome(world) == ("n1", "bulk", [])


def test_delete_takes_both_copies(world):
    pause(world, "hypervisor.pivoted")
    do(world, "kill_worker n1; delete a; start_worker n1")
    settle(world)

    assert not any(world.storages.values())


def test_only_copy_is_not_purged_under_a_ledger_from_before_its_move(world):
    do(world, "back_up; move_disk a root; run n1 a.move_disk; restore_ledger")
    world.nodes["n1"].host.guests.clear()
    [leftover] = leftovers.listed(world)

    with pytest.raises(Conflict, match="may be the only copy"):
        leftovers.purge(world, leftover)


def test_stale_root_disk_in_the_home_is_a_leftover(world):
    do(world, "back_up")
    pause(world, "hypervisor.pivoted")
    do(world, "kill_worker n1; restore_ledger")
    recover(world)
    [leftover] = leftovers.listed(world)
    assert (leftover.pool, leftover.disks) == ("default", ("root",))

    leftovers.purge(world, leftover)

    assert outcome(world) == ("n1", "bulk", [])


def test_sleeping_guest_wakes_before_its_disk_moves():
    with simulated_world() as world:
        do(world, "node n1 4; pool n1; create_with_disks a sleepy; run n1 a.create")
        do(world, "run n1 idleness; wait 20; run n1 idleness; run n1 a.sleep")
        assert instance(world).shown_state == "sleeping"

        do(world, "move_disk a root")
        settle(world)

        assert (instance(world).shown_state, guest(world, "n1").spec.pool) == ("running", "bulk")
