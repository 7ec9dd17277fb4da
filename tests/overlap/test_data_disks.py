"""Changes of data disks, while other work meets them at each step. The invariants compare list, charge and files."""

import pytest

from fleet.ledger.records import instances
from fleet.model.errors import Conflict
from tests.overlap.hosts import Host
from tests.overlap.runs import simulated_world, take
from tests.overlap.settling import settle, settle_and_check
from tests.overlap.violation import Violation

BEFORE = {"data": 1, "logs": 1}
# The words of the request, the disks after it, and the pauses of the worker while it changes the file.
CHANGES = {
    "add_disk": ("a new bulk", BEFORE | {"new": 1}, ("hypervisor.defining", "hypervisor.plugging")),
    "resize_disk": ("a data", BEFORE | {"data": 2}, ("hypervisor.grow_disk", "hypervisor.growing")),
    "remove_disk": ("a data", {"logs": 1}, ("hypervisor.delete_disk", "hypervisor.unlinking")),
}
UNDOABLE = ("operation.begin", "disk.changing")
PAUSES = [(kind, call) for kind, (_, _, calls) in CHANGES.items() for call in (*UNDOABLE, *calls, "disk.done")]
FENCE = "power_off n1; evacuate n1; lead; wait 20; lead; wait 20; lead"
TIMED_OUT = "hold_disks a; remove_disk a data; run n1 a.remove_disk"


@pytest.fixture
def world():
    with simulated_world() as world:
        yield world


def do(world, lines):
    for line in lines.split(";"):
        take(world, line)


def create(world, storage="", option=""):
    do(world, f"node n1 2 {storage}; pool n1 {storage}; create_with_disks a {option}; run n1 a.create")
    do(world, f"node n2 2 {storage}; pool n2 {storage}")


def pause(world, kind, call):
    do(world, f"{kind} {CHANGES[kind][0]}; run n1 a.{kind} {call}")
    assert world.nodes["n1"].process(f"a.{kind}").next_call == call


def final_disks(world, name="a"):
    settle(world)
    disks = instances.get(world.db, world.uuids[name]).data_disks
    settle_and_check(world)
    return {disk.name: disk.size_gb for disk in disks}


def ended(world, kind):
    return [row for row in world.operations("done", "failed", "cancelled") if row["kind"] == kind]


def guest(world):
    return world.nodes["n1"].host.guests[world.uuids["a"]]


@pytest.mark.matrix
@pytest.mark.parametrize("how", ["cancel a.{}", "power a force-stop", "kill_worker n1; wait 700; start_worker n1"])
@pytest.mark.parametrize(("kind", "call"), PAUSES)
def test_interrupted_change_is_undone_or_completed(world, kind, call, how):
    create(world)
    pause(world, kind, call)
    do(world, how.format(kind))

    assert final_disks(world) == (BEFORE if call in UNDOABLE else CHANGES[kind][1])
    assert (ended(world, kind)[0]["state"] == "done") == (call not in UNDOABLE)


@pytest.mark.matrix
@pytest.mark.parametrize(("kind", "call"), PAUSES)
def test_delete_leaves_no_disk(world, kind, call):
    create(world)
    pause(world, kind, call)
    do(world, "delete a; kill_worker n1")

    assert settle_and_check(world) == {}


@pytest.mark.matrix
@pytest.mark.parametrize(("kind", "call"), PAUSES)
def test_fork_and_drain_wait_for_the_change(world, kind, call):
    create(world)
    pause(world, kind, call)
    do(world, "fork a b; run n1 b.fork; drain n1; lead")
    settle(world)

    assert instances.get(world.db, world.uuids["a"]).node == "n2"
    assert final_disks(world, "b") == CHANGES[kind][1]


@pytest.mark.matrix
@pytest.mark.parametrize("storage", ["", "nfs"])
@pytest.mark.parametrize(("kind", "call"), PAUSES)
def test_disks_match_the_list_after_a_fence(world, kind, call, storage):
    create(world, storage)
    pause(world, kind, call)
    do(world, f"{FENCE}; power_on n1")

    assert final_disks(world) == BEFORE | CHANGES[kind][1]


def test_unconfirmed_disk_is_not_copied_before_its_repair(world):
    create(world)
    do(world, f"power a stop; run n1 a.stop; add_disk a new; {FENCE}; power_on n1")
    do(world, "run n1 comparison; reconcile returned; run n1 a.stop")

    for line in ("migrate a n2", "snapshot a", "fork a b", "resize_disk a new"):
        with pytest.raises(Conflict, match="disk new ended without a report"):
            do(world, line)
    do(world, "run n1 watcher; run n1 a.repair_disks; migrate a n2")


@pytest.mark.matrix
@pytest.mark.parametrize("kind", CHANGES)
@pytest.mark.parametrize("state", ["stopped", "sleeping", "paused"])
def test_change_of_a_guest_that_does_not_run(world, kind, state):
    create(world, option="sleepy")
    ways = {
        "stopped": "power a stop; run n1 a.stop",
        "sleeping": "run n1 idleness; wait 20; run n1 idleness; run n1 a.sleep",
        "paused": "halt a pause; run n1 watcher",
    }
    do(world, ways[state])
    assert instances.get(world.db, world.uuids["a"]).shown_state == state

    if (kind, state) == ("remove_disk", "paused"):
        with pytest.raises(Conflict, match="paused, so it cannot lose a disk"):
            do(world, "remove_disk a data")
        return
    do(world, f"{kind} {CHANGES[kind][0]}")
    assert final_disks(world) == CHANGES[kind][1]


@pytest.mark.parametrize("kind", CHANGES)
def test_refused_change_is_undone(world, kind):
    create(world)
    pause(world, kind, "disk.changing")
    do(world, f"disturb n1 a.{kind} refusal")

    assert final_disks(world) == BEFORE
    assert ended(world, kind)[0]["error"] == "libvirt has refused"


def test_forced_stop_does_not_wait_with_a_change_for_the_storage(world):
    create(world)
    pause(world, "add_disk", "hypervisor.defining")
    do(world, "kill_worker n1; lose_storage n1; start_worker n1; wait 20; run n1 a.add_disk")
    do(world, "power a force-stop; wait 20; run n1 a.add_disk; run n1 a.stop")

    assert not guest(world).is_active
    assert "stays charged" in ended(world, "add_disk")[0]["error"]
    settle_and_check(world)


def test_protection_ends_a_remove_or_comes_too_late(world):
    create(world)
    pause(world, "remove_disk", "disk.changing")
    do(world, "update a protect; run n1 a.remove_disk; update a unprotect")
    assert "protected meanwhile" in ended(world, "remove_disk")[0]["error"]

    pause(world, "remove_disk", "hypervisor.delete_disk")
    with pytest.raises(Conflict, match="is being deleted"):
        do(world, "update a protect")


def test_late_release_is_attached_again_by_a_new_worker(world):
    create(world)
    do(world, f"{TIMED_OUT}; kill_worker n1; release_disks a; start_worker n1")
    assert "has not released disk data" in ended(world, "remove_disk")[0]["error"]
    assert guest(world).detached == {"data"}

    do(world, "run n1 watcher; run n1 a.repair_disks")

    assert not guest(world).detached
    assert "mount it again" in ended(world, "remove_disk")[0]["error"]
    [warning] = world.db.rows("SELECT payload ->> '$.disk' AS disk FROM events WHERE message LIKE '%mount it again'")
    assert warning["disk"] == "data"
    assert final_disks(world) == BEFORE


@pytest.mark.parametrize("repair", ["run n1 watcher disks.request_repair", "run n1 watcher; run n1 a.repair_disks 2"])
def test_repair_does_not_race_a_second_remove(world, repair):
    create(world)
    do(world, f"{TIMED_OUT}; release_disks a; {repair}")
    do(world, "remove_disk a data; run n1 a.remove_disk hypervisor.delete_disk; run n1 watcher")

    assert final_disks(world) == {"logs": 1}


def test_guest_without_a_port_gets_the_disk_with_a_reboot(world):
    create(world)
    guest(world).has_free_port = False
    do(world, "add_disk a new")
    settle(world)
    assert (ended(world, "add_disk")[0]["step"], guest(world).detached) == ("next_start", {"new"})

    do(world, "power a reboot; run n1 a.reboot")

    assert not guest(world).detached
    assert not ended(world, "repair_disks")


def test_refit_keeps_the_data_disks(world):
    do(world, "node n1 4; equip n1; pool n1; create_with_disks a; run n1 a.create; power a stop; run n1 a.stop")
    do(world, "refit a dedicated=1; run n1 a.resize; add_disk a new bulk; run n1 a.add_disk; refit a dedicated=0")

    assert final_disks(world) == BEFORE | {"new": 1}


@pytest.mark.parametrize(("kind", "method"), [("resize_disk", "grow_disk"), ("remove_disk", "delete_disk")])
def test_driver_that_does_nothing_is_noticed(world, monkeypatch, kind, method):
    create(world)
    monkeypatch.setattr(Host, method, lambda *_args: None)

    with pytest.raises(Violation, match="data disk"):
        do(world, f"{kind} a data; run n1 a.{kind}")
