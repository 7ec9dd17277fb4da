"""Work from a ledger that is behind its nodes. The dump is loaded by hand, so its open operations run again."""

from dataclasses import replace

import pytest

from fleet.ledger.records import instances, operations
from fleet.model.errors import InstanceProtected, InvalidRequest
from fleet.services.audit import domain_audit, ledger_rebuild
from fleet.services.audit.safeguard import REFUSED
from fleet.services.base.calls import NodeScope
from fleet.services.operations.node import guests
from tests.overlap import leftovers
from tests.overlap.runs import simulated_world, take
from tests.overlap.settling import settle_and_check
from tests.overlap.steps.backups import RESTORE_SECONDS, delete_domain

LOCAL = "node n1; create a; run n1 a.create; node n2"
SHARED = "node n1 3 nfs; create a; run n1 a.create; node n2 3 nfs"
SHARED_ROOT = "node n1; pool n1 nfs; create_in_pool a; run n1 a.create; node n2; pool n2 nfs"
TO_N2 = "migrate a n2; run n2 a.migrate; run n1 a.migrate; run n2 a.migrate"
TO_N1 = "migrate a n1; run n1 a.migrate; run n2 a.migrate; run n1 a.migrate"
STOPPED_ON_N2 = f"{TO_N2}; run n1 a.clean; power a stop; run n2 a.stop"
PROTECT = "update a protect; run n1 a.record"
DELETE = "delete a; run n1 a.delete"
WITH_SNAPSHOT = f"{LOCAL}; add_disk a data; run n1 a.add_disk; snapshot a stopped; run n1 a.stop; run n1 a.snapshot"
REQUESTS = {"restore": "restore a a", "remove_disk": "remove_disk a data"}
FENCE = "power_off n1; evacuate n1; lead; wait 20; lead; wait 20; lead"


@pytest.fixture
def world():
    with simulated_world() as world:
        yield world


def do(world, script):
    for line in script.split(";"):
        take(world, line)


def lose(world, script):
    """Take these steps, and then give the ledger its earlier content."""
    backup = world.db.sqlite.dump()
    do(world, script)
    world.db.sqlite.load(backup)
    world.was_restored = True
    for node in world.nodes.values():
        node.kill_worker()
        if node.host.is_on:
            node.start_worker()
        node.wake_ups.clear()
    wake_all(world)


def wake_all(world):
    world.wait(RESTORE_SECONDS)
    for operation in world.operations("pending", "running"):
        world.node_with(operation["node_id"]).wake_ups[operation["uuid"]] = None


def instance(world, name="a"):
    return instances.get(world.db, world.uuids[name])


def last_operation(world, name="a"):
    return operations.listing(world.db, 1, instance=world.uuids[name])[0]


def contents(world):
    """Each node's domains, and the history of each file."""
    hosts = [node.host for node in world.nodes.values()]
    return [(set(host.guests), {name: dict(folder.files) for name, folder in host.folders.items()}) for host in hosts]


def assert_refused(world, script, cause, name="a"):
    before = contents(world)
    do(world, script)
    assert contents(world) == before
    assert last_operation(world, name).state == "failed"
    assert cause in last_operation(world, name).error


def assert_job_refused(world, node, kind, cause):
    """Like `assert_refused`, for an operation that need not be the last."""
    before = contents(world)
    do(world, f"run {node} a.{kind}")
    assert contents(world) == before
    (refusal,) = world.db.rows("SELECT payload FROM events WHERE message = ?", REFUSED)
    assert cause in refusal["payload"]


def test_the_ledger_takes_lost_updates(world):
    do(world, LOCAL)
    lose(world, f"update a tag; update a rename; {PROTECT}")
    do(world, "run n1 watcher")
    taken = instance(world)
    assert (taken.name, taken.tags, taken.protected) == ("a-renamed", {"noisy": ""}, True)


@pytest.mark.parametrize("earlier", ["wait 1", "update a tag"])
def test_a_delete_meets_a_lost_protection(world, earlier):
    do(world, f"{LOCAL}; update a protect; update a unprotect")
    lose(world, PROTECT)
    assert_refused(world, f"{earlier}; {DELETE}", "newer than the ledger")
    assert instance(world).state == "running"
    assert instance(world).error.startswith("its delete failed")
    with pytest.raises(InstanceProtected):
        do(world, "delete a")
    do(world, f"update a unprotect; {DELETE}")  # the domain still says `protected`
    assert instance(world).state == "deleted"


@pytest.mark.parametrize("nodes", [SHARED, SHARED_ROOT], ids=["default", "root_pool"])
def test_a_refused_delete_finds_the_guest_on_its_storage(world, nodes):
    do(world, nodes)
    lose(world, STOPPED_ON_N2)
    do(world, f"kill_worker n2; {DELETE}")
    assert "waits for an answer from node n2" in last_operation(world).error
    wake_all(world)
    assert_refused(world, "start_worker n2; run n1 a.delete", "node n2 has the guest's domain")
    assert (instance(world).state, instance(world).node) == ("stopped", "n2")
    do(world, "delete a; run n2 a.delete")
    assert contents(world) == [(set(), {})] * 2


def test_a_delete_works_once_the_stray_domain_of_a_cancelled_clean_up_is_gone(world):
    do(world, f"{SHARED}; power_off n1; evacuate n1; lead; lead; run n2 a.evacuate; cancel a.clean; power_on n1")
    do(world, "run n1 watcher; run n1 comparison; delete a; run n2 a.delete")
    assert "node n1 has the guest's domain" in last_operation(world).error

    delete_domain(world, "n1", "a")
    do(world, "run n1 a.clean; delete a; run n2 a.delete")

    assert not world.instances()


def test_a_guest_with_local_disks_waits_for_the_rebuild(world):
    do(world, LOCAL)
    lose(world, f"{STOPPED_ON_N2}; update a protect; run n2 a.record")
    do(world, "run n2 comparison; run n1 comparison; run n1 comparison")
    assert "node n2 reports it" in instance(world).error
    assert_refused(world, DELETE, "rebuild-ledger")
    assert instance(world).node == "n1"
    list(ledger_rebuild.rebuild(world.ctx, domain_audit.audit(world.ctx, "n2"), "admin", dry_run=False))
    assert (instance(world).node, instance(world).protected) == ("n2", True)


def test_a_second_definition_that_its_node_reports_keeps_the_disk(world):
    do(world, f"{SHARED}; power a stop; run n1 a.stop")
    world.invariants.check = lambda: None
    uuid = world.uuids["a"]
    world.nodes["n2"].host.guests[uuid] = replace(world.nodes["n1"].host.guests[uuid])
    assert_refused(world, f"run n2 comparison; {DELETE}", "node n2 has the guest's domain")


@pytest.mark.parametrize("until", ["", "guests.record"])
def test_a_clean_up_spares_a_guest_that_has_come_back(world, until):
    do(world, f"{LOCAL}; {TO_N2}")
    lose(world, f"run n1 a.clean; {TO_N1} {until}; run n2 a.clean")
    assert_refused(world, "run n1 a.clean", "newer than the ledger")


def test_a_restore_runs_once_and_a_new_request_works(world):
    do(world, f"{LOCAL}; snapshot a stopped; run n1 a.stop; run n1 a.snapshot; restore a a")
    lose(world, "run n1 a.restore; power a start; run n1 a.start; power a stop; run n1 a.stop")
    assert_refused(world, "run n1 watcher; run n1 a.restore", "newer than the ledger")
    do(world, "restore a a; run n1 a.restore")
    assert last_operation(world).state == "done"


@pytest.mark.parametrize("pool", ["default", "bulk"])
def test_a_restore_adds_no_disk_over_one_that_the_ledger_lacks(world, pool):
    do(world, "node n1; pool n1; create_with_disks a; run n1 a.create; snapshot a; run n1 a.snapshot")
    do(world, "remove_disk a data; run n1 a.remove_disk")
    lose(world, f"add_disk a data {pool}; run n1 a.add_disk")
    do(world, "power a stop; run n1 a.stop; run n1 watcher")

    do(world, "restore a a.1; run n1 a.restore")

    assert "has a disk data that the ledger lacks" in last_operation(world).error
    do(world, "run n1 comparison")
    assert {disk.name: disk.pool for disk in instance(world).data_disks} == {"logs": "default", "data": pool}


def evacuate_with_unlisted_disk(world):
    do(world, "node n1; pool n1 nfs; create_with_disks a; run n1 a.create; node n2; pool n2 nfs")
    do(world, "add_disk a new bulk; run n1 a.add_disk; snapshot a; run n1 a.snapshot")
    do(world, "remove_disk a data; run n1 a.remove_disk")
    lose(world, "add_disk a data bulk; run n1 a.add_disk")
    do(world, "power_off n1; evacuate n1 restore; lead; lead")


def test_the_undoing_of_an_evacuation_spares_a_disk_that_it_did_not_add(world):
    evacuate_with_unlisted_disk(world)
    do(world, "disturb n2 a.evacuate refusal; run n2 a.evacuate; cancel_task evacuate")
    do(world, "wait 130; evacuate n1 restore; lead; lead; run n2 a.evacuate")

    assert settle_and_check(world) == {"a": "running on n1"}


def test_an_evacuation_sets_aside_an_unlisted_disk_where_it_adds_one(world):
    evacuate_with_unlisted_disk(world)

    do(world, "run n2 a.evacuate")

    assert instance(world).node == "n2"
    assert ["data"] in [list(leftover.disks) for leftover in leftovers.listed(world)]


def test_a_removal_spares_a_later_disk_of_that_name(world):
    add = "add_disk a data; run n1 a.add_disk"
    do(world, f"{LOCAL}; {add}; remove_disk a data")
    lose(world, f"run n1 a.remove_disk; {add}")
    assert_refused(world, "run n1 a.remove_disk", "newer than the ledger")
    assert instance(world).disk_ids == world.nodes["n1"].host.guests[world.uuids["a"]].spec.disk_ids


@pytest.mark.parametrize("change", ["update a tag", "leave_out a data"])
def test_a_change_before_the_replay_does_not_hide_it(world, change):
    do(world, f"{WITH_SNAPSHOT}; restore a a")
    lose(world, "run n1 a.restore")
    do(world, f"{change}; run n1 watcher")
    assert_job_refused(world, "n1", "restore", "newer than the ledger")


def test_updates_from_before_and_after_the_loss_both_stay(world):
    do(world, f"{WITH_SNAPSHOT}; restore a a")
    lose(world, f"run n1 a.restore; {PROTECT}")
    do(world, "update a tag; run n1 a.restore; run n1 watcher")
    record = world.nodes["n1"].host.read_record(world.uuids["a"])
    assert (record.protected, record.request["tags"]) == (True, {"noisy": ""})


@pytest.mark.parametrize("kind", REQUESTS)
@pytest.mark.parametrize(
    "ending",
    [
        "cancel {job}",
        "disturb n1 {job} refusal; run n1 {job}",
        f"{FENCE}; power_on n1; run n1 comparison; reconcile returned",
    ],
)
def test_work_that_ended_without_a_change_is_not_carried_out(world, kind, ending):
    do(world, f"{WITH_SNAPSHOT}; {REQUESTS[kind]}; wait 1")
    lose(world, ending.format(job=f"a.{kind}") + "; run n1 watcher")
    do(world, "update a tag")
    assert_job_refused(world, "n1", kind, "newer than the ledger")


def test_the_cancel_of_a_replay_keeps_lost_updates(world):
    do(world, f"{WITH_SNAPSHOT}; restore a a")
    lose(world, "wait 1; run n1 a.restore; update a tag; run n1 a.record")
    do(world, "cancel a.restore; run n1 watcher")
    assert instance(world).tags == {"noisy": ""}


def test_a_repair_makes_no_disk_anew_that_was_removed_since(world):
    do(world, f"{LOCAL}; power a stop; run n1 a.stop; add_disk a new; {FENCE}; power_on n1")
    do(world, "run n1 comparison; reconcile returned; run n1 a.stop; run n1 watcher")
    lose(world, "run n1 a.repair_disks; remove_disk a new; run n1 a.remove_disk")
    assert_job_refused(world, "n1", "repair_disks", "newer than the ledger")


def begin_evacuation_from_snapshot(world):
    do(world, "node n1; pool n1 nfs; create_with_disks a; run n1 a.create; snapshot a; run n1 a.snapshot")
    do(world, "node n2; pool n2 nfs; power_off n1; evacuate n1 restore+roll_back; lead; lead")


def test_an_evacuation_replaces_the_disks_only_once(world):
    begin_evacuation_from_snapshot(world)
    lose(world, "run n2 a.evacuate")
    assert_job_refused(world, "n2", "evacuate", "newer than the ledger")


def test_no_disk_is_put_back_over_a_guest_that_was_evacuated_since(world):
    begin_evacuation_from_snapshot(world)
    do(world, "disturb n2 a.evacuate refusal; run n2 a.evacuate; cancel_task evacuate; wait 130")
    do(world, "node n3; pool n3 nfs; cordon n2")
    lose(world, "evacuate n1 restore+roll_back; lead; lead; run n3 a.evacuate; power a stop; run n3 a.stop")
    do(world, "power_on n1")
    wake_all(world)
    assert_job_refused(world, "n1", "clean", "node n3 has the guest's domain")


def test_a_guest_that_has_left_the_dead_node_is_not_evacuated(world):
    do(world, f"{SHARED}; node n3")
    lose(world, "migrate a n3; run n3 a.migrate; run n1 a.migrate; run n3 a.migrate")
    do(world, FENCE)
    assert_job_refused(world, "n2", "evacuate", "the guest runs on node n3 already")


@pytest.mark.parametrize(("request_line", "job"), [("delete a", "a.delete"), ("remove_disk a data", "a.remove_disk")])
def test_no_disk_goes_before_the_dead_source_of_a_forgotten_migration_answers(world, request_line, job):
    do(world, f"{SHARED}; add_disk a data; run n1 a.add_disk; back_up; {PROTECT}; {TO_N2}; run n1 a.clean")
    do(world, "migrate a n1; run n1 a.migrate; power_off n2 200; restore_ledger")
    before = contents(world)

    do(world, f"{request_line}; run n1 {job}")

    assert last_operation(world).error.startswith("waits for an answer from node n2")
    assert contents(world) == before
    assert "a" in settle_and_check(world)


def test_a_create_makes_no_twin_of_a_guest_that_has_moved_with_its_disk(world):
    do(world, "node n1; create a; node n2")
    lose(world, f"run n1 a.create; {TO_N2}; run n1 a.clean")
    assert_refused(world, "run n1 a.create", "node n2 has the guest's domain")
    assert_refused(world, "retry a.create; run n1 a.create", "node n2 has the guest's domain")


def test_a_late_create_asks_no_node_of_a_large_fleet(world, monkeypatch):
    asked = []
    monkeypatch.setattr("fleet.services.audit.safeguard.UNSUSPECTED_NODES_MAX", 1)
    monkeypatch.setattr("fleet.services.operations.node.domain_search.ask_domain", lambda *args: asked.append(args[2]))
    do(world, "node n1; create a; create b; node n2; wait 31; run n1 a.create")
    assert asked == ["n2"]
    do(world, "node n3; run n1 b.create")
    assert asked == ["n2"]
    assert instance(world, "b").state == "running"


def test_an_overdue_fork_is_not_undone_after_its_success(world):
    do(world, f"{LOCAL}; fork a b")
    lose(world, "run n1 b.fork; wait 100000")
    assert_refused(world, "run n1 b.fork", "newer than the ledger", "b")
    do(world, "run n1 comparison")
    assert instance(world, "b").state == "running"


def test_a_create_leaves_the_disk_of_its_moved_guest_alone(world):
    do(world, "node n1 3 nfs; create a; node n2 3 nfs")
    lose(world, f"run n1 a.create; {STOPPED_ON_N2}")
    assert_refused(world, "run n1 a.create", "node n2 has the guest's domain")
    assert (instance(world).state, instance(world).node) == ("stopped", "n2")


def test_a_delete_sets_an_unlisted_disk_aside(world):
    do(world, LOCAL)
    lose(world, "add_disk a data; run n1 a.add_disk")
    do(world, f"run n1 watcher; {DELETE}")
    ((name, folder),) = world.nodes["n1"].host.folders.items()
    assert name.startswith(f"{world.uuids['a']}.unlisted-")
    assert set(folder.files) == {"data"}


def test_an_unlisted_disk_is_not_set_aside_under_its_guest(world, monkeypatch):
    do(world, SHARED)
    lose(world, f"add_disk a data; run n1 a.add_disk; {TO_N2}")
    # Leaves the lock.
    monkeypatch.setattr("fleet.agent.engine.safeguard.require_sole_user", lambda *_args, **_kwargs: None)
    before = contents(world)
    do(world, DELETE)
    assert contents(world) == before


def test_only_its_own_node_gives_an_instance_a_record_and_only_a_valid_record(world):
    do(world, LOCAL)
    before = instance(world)
    record = replace(world.nodes["n1"].host.read_record(before.uuid), revision=1, name="other")
    own, other = (NodeScope(world.db, world.ctx, node.name, node.node_id) for node in world.nodes.values())
    assert not other.call(guests.offer_record, before.uuid, record)
    with pytest.raises(InvalidRequest):
        own.call(guests.offer_record, before.uuid, replace(record, request={"tags": 1}))
    assert instance(world) == before


def test_ordinary_work_on_shared_storage_makes_no_further_call(world):
    calls = []
    world.invariants.check = lambda: None
    world.before = calls.append
    do(world, f"{SHARED}; {STOPPED_ON_N2}; delete a; run n2 a.delete")
    assert instance(world).state == "deleted"
    assert not [call for call in calls if call.startswith("safeguard.")]
