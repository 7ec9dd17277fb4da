"""Evacuations of simulated nodes. The tests run the reconciler's steps and the workers' attempts themselves."""

from dataclasses import replace
from unittest.mock import ANY, Mock, call

import pytest

from fleet.agent.node.questions import answer_question
from fleet.ledger.nodes import node_registry
from fleet.ledger.records import operations
from fleet.ledger.records.task_state import tasks
from fleet.model.access.actor import FLEET
from fleet.model.domains.domain import DomainState
from fleet.model.errors import Conflict, WorkerSilent
from fleet.model.lifecycle import OperationKind
from fleet.model.request import InstanceRequest
from fleet.model.tasks.task import MoveState
from fleet.services.audit import domain_audit
from fleet.services.audit.adopt import adopt
from fleet.services.disk_snapshots import catalogue
from fleet.services.inventory import nodes
from fleet.services.operations.changes.resize_requests import resize_instance
from fleet.services.operations.creation.create import create_instance
from fleet.services.operations.deletion.delete import delete_instance
from fleet.services.operations.engine.cancel import end_overdue
from fleet.services.operations.moves.migration_requests import migrate_instance
from fleet.services.operations.power.power import change_power
from fleet.services.recovery import lost_instances, lost_node, removed_node, returned_instances
from fleet.services.scheduling.place import Refusal
from fleet.services.tasks import evacuate, steps
from fleet.services.tasks.evacuation_verdicts import LOST_IN_DOUBT, OTHER_SNAPSHOT
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs import sites
from tests.support.rigs.disk_snapshots import taken
from tests.support.rigs.domains import ADMIN, ON_N1, compare, foreign, ledger_state, migrating, put, running
from tests.support.rigs.operation_steps import forked, idle
from tests.support.rigs.rig import assert_made_once
from tests.support.rigs.sites import OTHERS, REFUSES, Outage

pytestmark = pytest.mark.system

site = sites.site


def test_returning_node_has_no_charge_or_domain_of_restarted_instances(site: Outage) -> None:
    site.publish("n1", "n2", storage="nfs")
    uuids = site.fill(3)
    site.stop(uuids[2])
    task = site.evacuate(rebuild=True)
    with pytest.raises(Conflict, match="already running"):
        site.evacuate()
    with pytest.raises(Conflict, match="still holds"):
        nodes.remove(site.db, "n1", ADMIN)

    task = site.run(task)
    assert (task.state, {move.details["action"] for move in task.moves}) == ("done", {"restart"})
    assert all(move.details["data_lost"].startswith("Its memory") for move in task.moves)
    site.revive(storage="nfs")  # with its guests still running

    assert (site.states("n1"), site.states("n2")) == ({}, {"i0": "running", "i1": "running", "i2": "shut_off"})
    assert [ledger_state(site, uuid) for uuid in uuids] == 2 * [("running", "n2", 1)] + [("stopped", "n2", 1)]
    assert domain_audit.audit(site.context).differences == []
    nodes.remove(site.db, "n1", ADMIN)


def test_stopped_instances_hold_their_capacity_and_are_named(site: Outage) -> None:
    site.limit("n1", 6)
    uuids = site.fill(6)
    before = nodes.get(site.db, "n1").row
    for uuid in uuids:
        site.stop(uuid)
    site.work()
    site.publish()
    compare(site, "n1", "n1")

    after = nodes.get(site.db, "n1").row
    assert before is not None
    assert after is not None
    assert (after.used, {ledger_state(site, uuid) for uuid in uuids}) == (before.used, {("stopped", "n1", 1)})
    request = InstanceRequest.model_validate({"name": "new", "cpus": 1, "memory_mb": 512, "disk_gb": 1, **ON_N1})
    assert isinstance(create_instance(site.context, "system", request, by=FLEET), Refusal)
    with pytest.raises(Conflict) as refused:
        nodes.remove(site.db, "n1", ADMIN)
    assert len(refused.value.extra["instances"]) == 6


def test_evacuation_of_node_that_responds_changes_nothing(site: Outage) -> None:
    with pytest.raises(Conflict, match="responds: its last sample"):
        evacuate.preview(site.context, "n1")
    node_registry.report_worker(site.db, "n1", {"version": "1"})
    with pytest.raises(Conflict, match="responds: its worker answers"):
        site.evacuate()
    assert (tasks.listing(site.db, 1), nodes.get(site.db, "n1").scheduling) == ([], "enabled")


def test_worker_whose_hypervisor_hangs_is_not_taken_for_dead(site: Outage) -> None:
    def ask(_node_id, question):
        return answer_question(Mock(side_effect=WorkerSilent("no answer in time")), "n1", question)

    node_registry.report_worker(site.db, "n1", {"version": "1"})
    site.context = replace(site.context, ask=ask)
    with pytest.raises(Conflict, match="responds: its worker answers"):
        site.evacuate()


def test_returned_worker_is_noticed_after_a_crash_in_the_fence(site: Outage) -> None:
    running(site)
    task = site.evacuate(rebuild=True)
    node_registry.report_worker(site.db, "n1", {"version": "1"})
    site.step(task, replace(site.context, ask=Mock(side_effect=RuntimeError)))
    assert "has returned" in site.step(task).reason


def test_later_steps_do_not_fence_lost_instances_again(site: Outage, monkeypatch: pytest.MonkeyPatch) -> None:
    running(site)
    task = site.step(site.evacuate())
    monkeypatch.delattr(lost_instances, "detach")
    assert site.step(task).state == "done"


def test_instances_with_local_disks_stay_lost_until_their_node_returns(site: Outage) -> None:
    web, stopped, deleting, deleted_later = site.fill(4)
    creating, external = site.create("new", **ON_N1).uuid, site.create("ext", external=True, **ON_N1).uuid
    site.stop(stopped)
    delete_instance(site.context, deleting, None, by=FLEET)

    task = site.run(site.evacuate())

    assert (task.state, task.reason) == ("done", "these instances stay lost until the node returns: i0, i1, i3")
    assert [ledger_state(site, uuid)[::2] for uuid in (web, deleting, external)] == [
        ("lost", 1),
        ("deleted", 0),
        ("running", 1),
    ]
    assert delete_instance(site.context, deleted_later, None, by=FLEET).state == "deleted"
    site.driver("n1").stop(web)
    site.revive()
    assert site.states("n1") == {"i0": "running", "i1": "shut_off"}
    assert_made_once(site, web)
    assert_made_once(site, creating)


def test_later_rebuild_gets_new_gpus_and_avoids_failing_node(site: Outage) -> None:
    for name in ("n1", "n2", "n3"):
        node_registry.update(site.db, name, {"gpu_count": 1, "gpu_kind": "a100"}, by=FLEET)
    uuid = running(site, gpus=1).uuid
    site.run(site.evacuate())
    task = site.step(site.evacuate(rebuild=True))
    site.set_faults(task.moves[0].destination or "", REFUSES)

    (move,) = site.run(task).moves

    assert (move.state, move.attempts, move.details["data_lost"][:12]) == ("done", 2, "All its data")
    site.revive()
    assert_made_once(site, uuid)


def test_pending_resize_takes_effect_on_the_new_node(site: Outage) -> None:
    uuid = running(site).uuid
    resize_instance(site.context, uuid, {"cpus": 2, "memory_mb": 256, "disk_gb": 5}, by=FLEET)
    site.run(site.evacuate(rebuild=True))
    assert (site.instance(uuid).size, site.instance(uuid).next_size) == ((2, 256, 1), {})


def test_resize_that_the_fence_cancelled_is_not_charged_after_the_return(site: Outage) -> None:
    uuid = running(site).uuid
    before = site.instance(uuid).size
    resize_instance(site.context, uuid, {"cpus": 2, "disk_gb": 5}, by=FLEET)
    site.run(site.evacuate())
    site.revive()
    assert (site.instance(uuid).size, site.instance(uuid).next_size, site.differences()) == (before, {}, [])


def test_node_that_returns_during_evacuation_keeps_only_unmoved_instances(site: Outage) -> None:
    moving, waiting = site.fill(2)
    site.schedule("cordoned", "n3", "n4")
    site.limit("n2", 1)
    task = site.evacuate(rebuild=True)
    assert [move.state for move in task.moves] == ["planned", "waiting"]
    site.step(task)
    with pytest.raises(Conflict, match="being evacuated"):
        delete_instance(site.context, moving, None, by=FLEET)

    site.revive()
    site.work()

    assert "has returned" in site.step(task).reason
    assert [site.homes(uuid) for uuid in (moving, waiting)] == [["n2"], ["n1"]]
    assert_made_once(site, waiting)


@pytest.mark.parametrize("cause", ["cancel", "silent worker", "dead worker", "fenced", "removed"])
def test_move_that_ends_early_leaves_the_instance_lost(site: Outage, cause: str) -> None:
    uuid = running(site).uuid
    task = site.step(site.evacuate(rebuild=True))
    destination = task.moves[0].destination or ""
    if cause == "cancel":
        steps.cancel(site.context, task.id, by=FLEET)
    elif cause == "silent worker":
        execute(site.db, "UPDATE task_moves SET retry_at = 0")
        site.step(task)
    elif cause == "dead worker":
        operations.lease(site.db, task.moves[0].operation_id or "", "worker", 3600)
        execute(site.db, "UPDATE task_moves SET retry_at = 0")
        assert site.step(task).moves[0].state == "moving"
        execute(site.db, "UPDATE operations SET lease_expires_at = 0")
        site.step(task)
    elif cause == "fenced":
        site.run(site.evacuate(destination))
    else:
        lost_node.give_up(site.context, destination, ADMIN)
    assert ledger_state(site, uuid) == ("lost", "n1", 1)


@pytest.mark.parametrize("cause", ["fenced", "removed", "source fenced twice"])
def test_saved_memory_is_discarded_after_a_boot_on_a_dead_destination(site: Outage, cause: str) -> None:
    site.publish("n1", "n2", storage="nfs")
    uuid = running(site, sleep_after_idle_seconds=60).uuid
    site.carry_out(*idle(site, uuid))
    change_power(site.context, uuid, None, OperationKind.START, by=FLEET)
    site.set_faults("n2", {"script": [{"call": "create", "nth": 1, "fault": "timed_out", "effect": "done"}]})
    task = site.run(site.evacuate(), rounds=1)
    assert site.states("n2") == {"web": "running"}
    if cause == "removed":
        lost_node.give_up(site.context, "n2", ADMIN)
    else:
        site.run(site.evacuate("n2"))
    steps.cancel(site.context, task.id, by=FLEET)
    if cause == "source fenced twice":
        site.publish("n1", storage="nfs")
        returned_instances.resume_returned(site.context)
        site.step(site.evacuate())
        assert site.instance(uuid).state == "lost"

    site.publish("n1", storage="nfs")
    returned_instances.resume_returned(site.context)
    (start,), driver = operations.unfinished(site.db, uuid), Mock(wraps=site.driver("n1"))
    site.carry_out(start.uuid, hypervisor_of=lambda _node: driver)

    cold_start = [call.assign(ANY), call.put_virtual_hardware(ANY), call.start(uuid, ANY)]
    assert driver.mock_calls[:4] == [call.stop(uuid, force=True), *cold_start]
    assert ledger_state(site, uuid) == ("running", "n1", 1)


def test_cancel_does_not_abandon_domain_whose_answer_was_lost(site: Outage) -> None:
    uuid = running(site).uuid
    for name in OTHERS:
        site.set_faults(name, {"script": [{"call": "create", "nth": 1, "fault": "timed_out", "effect": "done"}]})
    task = site.run(site.evacuate(rebuild=True), rounds=1)
    steps.cancel(site.context, task.id, by=FLEET)
    site.revive()
    site.work()
    assert_made_once(site, uuid)


@pytest.mark.parametrize(("dead", "done"), [("n1", 0), ("n1", 1), ("n1", 2), ("n2", 0), ("n2", 2)])
def test_migrating_instance_is_rebuilt_only_if_its_guest_was_on_fenced_node(site: Outage, dead: str, done: int) -> None:
    uuid = migrating(site, done).uuid
    (home,) = site.homes(uuid)
    task = site.run(site.evacuate(dead, rebuild=True))
    assert (task.state, task.moves[0].details["action"]) == ("done", "rebuild" if home == dead else "none")
    site.revive(dead)
    assert_made_once(site, uuid)


def test_paused_copy_of_an_unfinished_migration_is_set_aside(site: Outage) -> None:
    uuid = migrating(site, 1).uuid
    put(site, "n2", replace(site.driver("n1").domains()[0], state=DomainState.PAUSED))
    site.run(site.evacuate())
    (clean,) = operations.listing(site.db, 1, instance=uuid)
    assert (clean.params, site.homes(uuid), ledger_state(site, uuid)) == (
        {"set_aside": True},
        ["n1"],
        ("lost", "n1", 1),
    )


def test_guest_that_arrived_just_before_its_source_died_is_kept(site: Outage) -> None:
    uuid = migrating(site, 1).uuid
    put(site, "n2", site.driver("n1").domains()[0])
    task = site.run(site.evacuate(rebuild=True))
    assert (task.moves[0].details["action"], ledger_state(site, uuid)) == ("none", ("running", "n2", 1))


def test_migration_between_two_dead_nodes_ends_once_both_are_fenced(site: Outage) -> None:
    uuid = migrating(site, 1).uuid
    put(site, "n2", site.driver("n1").domains()[0])
    site.kill("n2")
    source = site.run(site.evacuate(rebuild=True), rounds=2)
    assert ledger_state(site, uuid) == ("running", "n1", 2)
    destination = site.step(site.evacuate("n2"))
    steps.cancel(site.context, source.id, by=FLEET)
    steps.cancel(site.context, site.step(site.evacuate()).id, by=FLEET)
    assert ledger_state(site, uuid) == ("running", "n1", 2)

    assert (site.run(site.evacuate(rebuild=True)).state, site.run(destination).state) == ("done", "done")

    site.revive("n1")
    site.revive("n2")
    assert_made_once(site, uuid)


def test_snapshot_ends_a_migration_between_two_dead_nodes_and_no_other_guest_loses_its_disk(site: Outage) -> None:
    (bystander,) = site.fill(1)
    uuid = running(site).uuid
    snapshot = taken(site, uuid)
    site.carry_out(migrate_instance(site.context, site.instance(uuid), "n2", by=FLEET).operation_id)
    site.kill("n2")
    source = site.run(site.evacuate(snapshots={uuid: snapshot.uuid}), rounds=2)
    assert [move.why for move in source.having(MoveState.WAITING)] == [evacuate.UNFINISHED_MOVE]

    site.step(site.evacuate("n2"))
    source = site.run(source)

    actions = {move.instance_uuid: move.details["action"] for move in source.moves}
    assert (source.state, actions) == ("done", {uuid: "restore", bystander: "lost"})
    assert site.instance(uuid).state == "running"
    site.revive("n1")
    assert ledger_state(site, bystander) == ("running", "n1", 1)


@pytest.mark.parametrize("is_shared", [False, True])
def test_destination_that_may_have_the_newest_disk_is_removed_only_as_lost(site: Outage, is_shared: bool) -> None:
    if is_shared:
        site.publish(storage="nfs")
    site.schedule("cordoned", "n3", "n4")  # the guest stays lost
    uuid = migrating(site, 1).uuid
    site.kill("n2")
    source = site.evacuate(restore=True)
    site.evacuate("n2")
    site.step(source)
    assert ledger_state(site, uuid) == ("lost", "n1", 1)

    if is_shared:
        removed_node.remove(site.context, "n2", ADMIN)
    else:
        with pytest.raises(Conflict, match=r"may have the newest disk of .*`fleet node remove n2 --lost`"):
            removed_node.remove(site.context, "n2", ADMIN)
        lost_node.give_up(site.context, "n2", ADMIN)
    assert node_registry.get(site.db, "n2") is None


@pytest.mark.parametrize("has_older_snapshot", [False, True])
def test_guest_loses_no_more_than_announced_if_its_snapshot_goes(site: Outage, has_older_snapshot: bool) -> None:
    uuid = running(site).uuid
    if has_older_snapshot:
        taken(site, uuid, "older")
    announced = taken(site, uuid, "announced")
    task = site.evacuate(restore=True, rebuild=True)
    catalogue.delete(site.context, announced, by=ADMIN.by)

    (move,) = site.run(task).moves

    assert (move.why, ledger_state(site, uuid)) == (OTHER_SNAPSHOT, ("lost", "n1", 1))
    site.run(site.evacuate(restore=True, rebuild=True))
    assert site.instance(uuid).state == "running"


def test_guest_on_shared_disks_between_two_dead_nodes_needs_no_option(site: Outage) -> None:
    site.publish(storage="nfs")
    uuid = migrating(site, 1).uuid
    site.kill("n2")
    source = site.run(site.evacuate(), rounds=2)
    assert ledger_state(site, uuid) == ("running", "n1", 2)

    destination = site.step(site.evacuate("n2"))
    source = site.run(source)

    (move,) = source.moves
    assert (source.state, move.details["action"]) == ("done", "restart")
    assert ledger_state(site, uuid) == ("running", move.destination, 1)
    assert site.run(destination).state == "done"


def test_shared_disk_is_not_called_intact_if_the_guest_may_have_run_on_another(site: Outage) -> None:
    site.publish("n1", "n3", storage="nfs")
    migrating(site, 1)
    site.kill("n1")
    site.kill("n2")

    (move,) = evacuate.preview(site.context, "n1", rebuild=True).moves

    assert (move.details["action"], move.details["data_lost"]) == ("restart", LOST_IN_DOUBT)


def test_delete_behind_a_migration_reaches_the_fenced_destination(site: Outage) -> None:
    uuid = migrating(site, 2).uuid
    delete_instance(site.context, uuid, None, by=FLEET)
    site.run(site.evacuate("n2"))
    site.revive("n2")
    assert (site.homes(uuid), site.charges(uuid), operations.unfinished(site.db, uuid)) == ([], [], [])


def test_deadline_leaves_instances_lost_without_reservations(site: Outage) -> None:
    uuids = site.fill(3)
    site.schedule("cordoned", "n3", "n4")
    site.limit("n2", 2)
    task = site.step(site.evacuate(rebuild=True))
    for table in ("tasks", "operations"):
        execute(site.db, f"UPDATE {table} SET deadline_at = 1 WHERE deadline_at IS NOT NULL")

    assert site.step(task).reason == "the deadline passed after 0 of 3 moves"
    site.carry_out(task.moves[0].operation_id or "")
    end_overdue(site.db)

    assert {ledger_state(site, uuid) for uuid in uuids} == {("lost", "n1", 1)}
    assert [move.state for move in steps.get(site.context, task.id).moves] == 3 * ["failed"]


@pytest.mark.parametrize("rebuild", [False, True])
def test_sleeping_adopted_and_forking_instances(site: Outage, rebuild: bool) -> None:
    sleeper = running(site, sleep_after_idle_seconds=60).uuid
    site.carry_out(*idle(site, sleeper))
    adopted = put(site, "n1", foreign("mail")).uuid
    adopt(site.context, "n1", "mail", by=FLEET)
    copy = forked(site, sleeper).uuid

    assert site.run(site.evacuate(rebuild=rebuild)).state == "done"
    assert [ledger_state(site, uuid) for uuid in (adopted, copy)] == [("lost", "n1", 1), ("error", "n1", 0)]
    site.driver("n1").stop(adopted)
    site.revive()

    assert site.instance(sleeper).shown_state == ("stopped" if rebuild else "sleeping")
    assert site.states("n1") == {"mail": "running"} | ({} if rebuild else {"web": "shut_off"})


@pytest.mark.parametrize(
    ("of_destination", "short"),
    [
        ({"custom_resources": {"seat": 1, "gbit": 2}}, "seat"),
        ({"custom_resources": {"seat": 2, "gbit": 2}, "max_instances": 1}, "slots"),
        ({"custom_resources": {"seat": 1, "gbit": 1}}, "gbit or seat"),
    ],
)
def test_instance_that_must_leave_the_room_to_another_names_what_is_short(site: Outage, of_destination, short) -> None:
    node_registry.update(site.db, "n1", {"custom_resources": {"seat": 2, "gbit": 2}}, by=FLEET)
    node_registry.update(site.db, "n2", of_destination, by=FLEET)
    site.publish("n1", "n2")
    site.fill(2, custom_resources={"seat": 1, "gbit": 1})
    site.kill("n1")

    moves = evacuate.preview(site.context, "n1", rebuild=True).moves

    assert [move.why for move in moves if move.destination != "n2"] == [
        f"the nodes that have room for it need that room for other instances (not enough {short})"
    ]
