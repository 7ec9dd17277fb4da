"""Revivals, while they meet other operations and deaths. The hosts' own files show what each disk holds."""

from dataclasses import replace

import pytest

from fleet.model.access.actor import FLEET
from fleet.model.errors import Conflict
from fleet.services.operations.disks.disk_move_requests import assume_current
from tests.overlap.disks import installed
from tests.overlap.runs import simulated_world
from tests.overlap.scripted import do, guest, instance, latest, recover
from tests.overlap.settling import settle, settle_and_check
from tests.overlap.steps.revivals import revive

# Instance `a` runs on n1. Its root disk is local, and the pool of both nodes is shared.
SAVED = """
    node n1 4; pool n1 nfs; create_with_disks a; run n1 a.create; node n2 4; pool n2 nfs;
    snapshot a; run n1 a.snapshot
"""


@pytest.fixture
def world():
    with simulated_world() as world:
        do(world, SAVED)
        yield world


def histories(world, node="n1"):
    host = world.nodes[node].host
    files = {disk.name: host.file(world.uuids["a"], disk) for disk in instance(world).disks}
    return {name: file.history for name, file in files.items() if file}


def assert_kept(before, after):
    assert before
    for name, history in before.items():
        assert after[name][: len(history)] == history
        assert installed(after[name]) is None


def test_lost_disks_are_restored_and_shared_disks_stay(world):
    do(world, "reinstall n1")
    surviving = histories(world)

    do(world, "restore_guests; run n1 a.revive")

    assert_kept(surviving, histories(world))
    assert installed(histories(world)["root"])
    assert settle_and_check(world) == {"a": "running on n1"}


def test_host_that_keeps_its_disks_needs_no_snapshot(world):
    do(world, "delete_snapshot a; reinstall n1 keeps-disks")
    surviving = histories(world)

    do(world, "restore_guests; run n1 a.revive")

    assert_kept(surviving, histories(world))
    assert settle_and_check(world) == {"a": "running on n1"}


@pytest.mark.parametrize("until", ["revive.installing", "operation.mark_creating", "hypervisor.create", "revive.done"])
def test_killed_worker_goes_on(world, until):
    do(world, f"reinstall n1; restore_guests; run n1 a.revive {until}; kill_worker n1; start_worker n1")

    assert settle_and_check(world) == {"a": "running on n1"}


@pytest.mark.parametrize("until", ["", "run n1 a.revive hypervisor.install_disk"])
def test_disk_that_appears_meanwhile_is_not_overwritten(world, until):
    host = world.nodes["n1"].host
    root = instance(world).disks[0]
    original = host.file(world.uuids["a"], root)
    do(world, f"reinstall n1; restore_guests; {until}")
    host.put_file(world.uuids["a"], root, original)

    do(world, "run n1 a.revive")

    assert "has appeared" in latest(world, "a.revive")["error"]
    do(world, "restore_guests; run n1 a.revive")
    assert_kept({"root": original.history}, histories(world))
    assert instance(world).state == "running"


@pytest.mark.parametrize("until", ["", "run n1 a.revive revive.installing"])
def test_guest_that_turns_up_on_another_node_does_not_run_twice(world, until):
    running = replace(guest(world))
    do(world, f"reinstall n1; restore_guests; {until}")
    world.nodes["n2"].host.guests[world.uuids["a"]] = running

    do(world, "run n1 a.revive")

    assert "node n2 has the guest's domain" in latest(world, "a.revive")["error"]
    assert guest(world) is None


def test_snapshot_stays_while_it_is_read(world):
    do(world, "reinstall n1; restore_guests")

    with pytest.raises(Conflict):
        do(world, "delete_snapshot a")


@pytest.mark.parametrize("until", ["revive.installing", "hypervisor.create", "revive.done"])
def test_delete_during_a_revival_leaves_nothing(world, until):
    do(world, f"reinstall n1; restore_guests; run n1 a.revive {until}; delete a; run n1 a.delete")

    assert settle_and_check(world) == {}


def test_cancelled_revival_can_be_repeated(world):
    do(world, "reinstall n1; restore_guests; run n1 a.revive revive.installing; cancel a.revive; run n1 a.revive")
    assert (latest(world, "a.revive")["state"], guest(world)) == ("cancelled", None)

    do(world, "restore_guests")

    assert settle_and_check(world) == {"a": "running on n1"}


def test_guest_of_a_node_that_dies_during_the_revival_starts_elsewhere(world):
    do(world, "reinstall n1; restore_guests; run n1 a.revive hypervisor.install_disk; power_off n1; remove_lost n1")
    surviving = histories(world, "n2")

    do(world, "restore_guests")
    recover(world)

    assert (instance(world).state, instance(world).node) == ("running", "n2")
    assert_kept(surviving, histories(world, "n2"))


@pytest.mark.parametrize(
    ("disk", "until", "pool", "action"),
    [
        ("root", "hypervisor.copying", "default", "restored"),
        ("root", "hypervisor.pivoted", "bulk", "kept"),
        ("data", "hypervisor.pivoting", "bulk", "kept"),
        ("data", "hypervisor.pivoted", "default", "restored"),
    ],
)
def test_guest_that_is_wiped_during_a_disk_move_gets_the_current_copy(world, disk, until, pool, action):
    do(world, f"move_disk a {disk}; run n1 a.move_disk {until}; reinstall n1")
    settle(world)

    (planned,) = revive(world, dry_run=True)
    (revival,) = revive(world)
    settle(world)

    assert planned.disks[disk] == revival.disks[disk] == action, revival
    assert {listed.name: listed.pool for listed in instance(world).disks}[disk] == pool
    assert settle_and_check(world) == {"a": "running on n1"}


@pytest.mark.parametrize("is_trusted", [True, False])
def test_operator_decides_on_a_copy_that_may_be_incomplete(world, is_trusted):
    do(world, "move_disk a root; run n1 a.move_disk hypervisor.copying; back_up; run n1 a.move_disk")
    do(world, "reinstall n1; restore_ledger")
    settle(world)

    (blocked,) = revive(world)
    assert "--assume-current" in blocked.note

    if is_trusted:
        assume_current(world.ctx, world.uuids["a"], "root", "bulk", by=FLEET)
    (revival,) = revive(world, rebuild=not is_trusted)

    assert revival.disks["root"] == ("kept" if is_trusted else "restored")
    assert settle_and_check(world) == {"a": "running on n1"}


@pytest.mark.parametrize(
    ("work", "outcome"),
    [
        ("move_disk a root; run n1 a.move_disk hypervisor.copying", "running on n1"),
        ("migrate a; run n2 a.migrate", "running on n1"),
        ("snapshot a; run n1 a.snapshot hypervisor.copy_out", "running on n1"),
        ("add_disk a more", "running on n1"),
        ("power a reboot", "running on n1"),
        ("power_off n1; evacuate n1 restore; lead; wait 20; lead; wait 20; lead; power_on n1", "stopped on n2"),
    ],
)
def test_guest_returns_to_a_lost_site_whatever_was_open_in_the_backup(world, work, outcome):
    do(world, f"{work}; back_up; reinstall n1; reinstall n2")
    world.losses.give_up(world.invariants.written.files)
    world.nodes["n1"].host.pools["bulk"].folders.clear()
    do(world, "restore_ledger")
    settle(world)

    (revival,) = revive(world, rebuild=True)

    assert revival.disks.get("root") == "restored", revival
    assert settle_and_check(world) == {"a": outcome}


@pytest.mark.parametrize(
    ("move", "place"),
    [("move_disk a root", "on node n1 has disk root"), ("migrate a", "on node n2 has disk root")],
)
def test_disk_that_has_moved_since_the_backup_is_not_passed_over(world, move, place):
    do(world, f"back_up; {move}")
    settle(world)
    do(world, "reinstall n1; reinstall n2 keeps-disks; restore_ledger")
    settle(world)

    (blocked,) = revive(world)
    assert (blocked.state, place in blocked.note) == ("blocked", True), blocked

    revive(world, rebuild=True)
    assert settle_and_check(world) == {"a": "running on n1"}


@pytest.fixture
def old_copy(world):
    """Node n1 is removed, and n2 has a root disk of its guest."""
    root = instance(world).disks[0]
    copy = world.nodes["n1"].host.file(world.uuids["a"], root)
    do(world, "reinstall n1; power_off n1; remove_lost n1")
    world.nodes["n2"].host.put_file(world.uuids["a"], root, copy)
    return copy


def test_copy_on_another_node_counts_only_if_the_operator_says_so(world, old_copy):
    (blocked,) = revive(world)
    assert (blocked.state, "node n2 has a copy of" in blocked.note) == ("blocked", True), blocked

    (revival,) = revive(world, disks_on="n2")
    recover(world)

    assert revival.disks["root"] == "kept"
    assert (instance(world).state, instance(world).node) == ("running", "n2")
    assert_kept({"root": old_copy.history}, histories(world, "n2"))


def test_copy_that_is_given_up_is_not_overwritten(world, old_copy):
    (blocked,) = revive(world, rebuild=True)
    assert "is never overwritten" in blocked.note

    do(world, "node n3 4; pool n3 nfs")
    (revival,) = revive(world, rebuild=True)
    recover(world)

    assert (revival.disks["root"], revival.disks["data"]) == ("restored", "kept")
    assert (instance(world).state, instance(world).node) == ("running", "n3")
    assert histories(world, "n2")["root"] == old_copy.history
