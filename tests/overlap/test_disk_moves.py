"""The move of a disk, while other work meets it at each step. The invariants refuse a guest on a stale copy."""

from dataclasses import replace

import pytest

from fleet.model.access.actor import FLEET
from fleet.model.errors import Conflict
from fleet.services.fencing import fence_findings
from fleet.services.inventory import nodes
from fleet.services.operations.disks.disk_move_requests import assume_current
from fleet.services.recovery import sole_writer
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
        ("hypervisor.pivoting", ("n2", "default", ["bulk"])),
        ("hypervisor.pivoted", ("n2", "bulk", ["default"])),
        ("disk_move.done", ("n2", "bulk", [])),
    ],
)
def test_evacuation_takes_the_current_copy(world, call, expected):
    pause(world, call)
    do(world, f"{FENCE}; wait 100; run n2 a.evacuate")

    assert outcome(world) == expected


def test_evacuation_under_a_ledger_from_before_the_move_does_not_boot_the_source(world):
    do(world, "back_up")
    pause(world, "hypervisor.pivoted")
    do(world, f"kill_worker n1; restore_ledger; reconcile survey; {FENCE}; wait 100; run n2 a.evacuate")

    assert latest(world, "a.evacuate")["state"] == "failed"
    assert not world.nodes["n2"].host.guests


@pytest.mark.parametrize("call", IN_DOUBT)
@pytest.mark.parametrize("disk", ["data", "logs"])
def test_evacuation_takes_the_current_copy_of_a_data_disk(call, disk):
    with simulated_world() as world:
        do(world, "node n1 4 nfs; pool n1 nfs; create_with_disks a; run n1 a.create; node n2 4 nfs; pool n2 nfs")
        do(world, f"move_disk a {disk}; run n1 a.move_disk {call}; {FENCE}; wait 100; run n2 a.evacuate")

        assert instance(world).node == "n2"
        settle_and_check(world)


def test_switch_to_shared_storage_permits_an_automatic_fencing():
    with simulated_world() as world:
        do(world, "node n1 4; pool n1 nfs; create a; run n1 a.create; node n2 4; pool n2 nfs")
        pause(world, "hypervisor.pivoted")
        do(world, "power_off n1; wait 200")

        assert fence_findings.find(world.ctx, nodes.get(world.db, "n1"), is_off=False).stuck_guests is None
        assert instance(world).disk_move.is_in_doubt


def test_source_that_is_set_aside_proves_the_switch_without_the_mark(world):
    pause(world, "hypervisor.pivoted")
    world.nodes["n1"].host.pools["bulk"].folder(instance(world).uuid).switched.clear()
    do(world, f"{FENCE}; wait 100; run n2 a.evacuate")

    assert outcome(world) == ("n2", "bulk", ["default"])


def test_evacuation_waits_until_a_node_can_read_the_pools(world):
    pause(world, "hypervisor.pivoted")
    do(world, f"kill_worker n2; {FENCE}")
    assert instance(world).disk_move.is_in_doubt

    do(world, "start_worker n2; wait 20; lead; wait 100; run n2 a.evacuate")
    assert outcome(world) == ("n2", "bulk", ["default"])


def test_pools_count_only_after_the_block(world, monkeypatch):
    pause(world, "hypervisor.pivoting")
    with monkeypatch.context() as patch:
        patch.setattr(sole_writer, "why_pending", lambda _db, _node, pools: "pending" if "bulk" in pools else None)
        do(world, FENCE)
    assert instance(world).disk_move.is_in_doubt

    do(world, "wait 20; lead; wait 100; run n2 a.evacuate")
    assert outcome(world) == ("n2", "default", ["bulk"])


def test_node_that_returns_has_the_last_word(world):
    pause(world, "hypervisor.pivoting")
    do(world, f"cordon n2; {FENCE}")
    assert instance(world).disk_move.phase == "reverted"

    do(world, "power_on n1; reconcile returned")
    assert instance(world).disk_move.is_in_doubt
    assert outcome(world) == ("n1", "default", ["bulk"])


def die_after_pivot(world):
    """The definition names the target, but the source is still in its place."""
    pause(world, "hypervisor.pivoting")
    host = world.nodes["n1"].host
    uuid = instance(world).uuid
    source = guest(world, "n1").disk_named("root")
    target = replace(source, pool="bulk")
    host.put_file(uuid, target, host.file(uuid, source))
    guest(world, "n1").define(target)
    do(world, FENCE)


@pytest.mark.parametrize(
    "interruption",
    [
        "",
        "run n1 a.start hypervisor.create; kill_worker n1; start_worker n1",
        "power a force-stop",
    ],
)
def test_node_returns_to_the_source_that_an_unreported_evacuation_has_booted(world, interruption):
    die_after_pivot(world)
    do(world, "wait 100; run n2 a.evacuate evacuate.done")
    assert guest(world, "n2").is_active
    do(world, FENCE.replace("n1", "n2"))

    do(world, f"power_on n1; lead; reconcile returned; {interruption}")

    assert outcome(world) == ("n1", "default", ["bulk"])


def test_removed_node_returns_to_the_source_that_an_unreported_evacuation_has_booted(world):
    die_after_pivot(world)
    do(world, "wait 100; run n2 a.evacuate evacuate.done")
    do(world, FENCE.replace("n1", "n2"))

    do(world, "remove_lost n1; power_on n1; register n1")

    assert outcome(world) == ("n1", "default", ["bulk"])


def test_removed_node_returns_with_a_switch_that_no_other_node_could_see():
    with simulated_world() as world:
        do(world, "node n1 4; pool n1; create a; run n1 a.create; node n2 4; pool n2")
        pause(world, "hypervisor.pivoted")
        do(world, f"{FENCE}; remove_lost n1; power_on n1; register n1")

        assert outcome(world) == ("n1", "bulk", ["default"])


def test_only_the_admin_brings_the_stale_source_back():
    with simulated_world() as world:
        do(world, "node n1 4 nfs; pool n1; create a; run n1 a.create; node n2 4 nfs; pool n2")
        pause(world, "hypervisor.pivoted")
        do(world, FENCE)
        [stale] = [leftover for leftover in leftovers.listed(world) if leftover.pool == "default"]
        assert stale.in_use
        assert (instance(world).state, instance(world).pool) == ("lost", "bulk")
        assume_current(world.ctx, instance(world).uuid, "root", "default", by=FLEET)

        with pytest.raises(Violation, match="lacks the announced content"):
            do(world, "evacuate n1; lead; wait 20; lead; wait 100; run n2 a.evacuate")


def test_admin_cannot_overrule_a_current_copy_that_survives(world):
    pause(world, "hypervisor.pivoted")
    do(world, f"cordon n2; {FENCE}")

    with pytest.raises(Conflict, match="is in pool bulk"):
        assume_current(world.ctx, instance(world).uuid, "root", "default", by=FLEET)


def test_admin_ends_the_doubt_of_a_restored_ledger(world):
    pause(world, "hypervisor.pivoted")
    do(world, f"back_up; kill_worker n1; restore_ledger; reconcile survey; {FENCE}")
    assert instance(world).disk_move.is_in_doubt  # the pools may show a later move
    do(world, "assume_current a root; evacuate n1; lead; wait 20; lead; wait 100; run n2 a.evacuate")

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
