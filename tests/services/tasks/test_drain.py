"""Drains on simulated nodes. The tests run the reconciler's steps and the workers' attempts themselves."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

import pytest

from fleet.ledger.checks import retention
from fleet.ledger.nodes import node_registry, samples
from fleet.ledger.nodes.node_registry import NodeIn
from fleet.ledger.records import operations
from fleet.ledger.records.control_plane import leases
from fleet.ledger.records.task_state import tasks
from fleet.model.access.actor import FLEET
from fleet.model.errors import Conflict, InvalidRequest, NodeNotFound
from fleet.model.tasks.task import TaskKind, TaskState
from fleet.queue.jobs import NOTICE, WakeUp
from fleet.services.operations.deletion.delete import delete_instance
from fleet.services.tasks import drain, runner, steps
from tests.servers import wait_until
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs.operation_steps import carry_on
from tests.support.rigs.rig import SHORT_LEASE, WAIT_SECONDS_MAX, assert_made_once
from tests.support.rigs.sites import REFUSES, DrainRig
from tests.support.services.operation_requests import cancel_operation, retry_operation
from tests.support.services.rule_setup import apart

pytestmark = pytest.mark.system


@pytest.fixture
def site(tmp_path: Path, mariadb_ledger_url: str, redis_url: str) -> Iterator[DrainRig]:
    made = DrainRig(tmp_path, mariadb_ledger_url, redis_url, node_count=4)
    made.elect()
    yield made
    made.close()


def test_drain_reserves_only_for_started_moves_and_passes_a_pinned_instance(site: DrainRig) -> None:
    (pinned,), movable = site.fill(1, placement={"node": "n1"}, memory_mb=1024), site.fill(4)

    task = site.step(site.step(site.drain(parallel=3)))
    assert site.status() == ("draining", 3)
    task = site.run(task)

    assert (task.state, task.progress["done"], site.status()) == ("failed", 4, ("cordoned", 0))
    assert ("pinned" in task.moves[0].why, site.homes(pinned)) == (True, ["n1"])
    for uuid in movable:
        assert_made_once(site, uuid)


def test_preview_is_cumulative_and_writes_nothing(site: DrainRig) -> None:
    site.fill(3)
    site.limit("n2", 2)
    before = site.count("events"), site.count("decisions")

    only = drain.preview(site.context, "n1", destinations=["n2"])
    first = drain.preview(site.context, "n1", destinations=["n2"], allow_any=True)

    assert ([move.destination for move in only.moves], only.details["go"]) == (["n2", "n2", None], False)
    assert ([move.destination == "n2" for move in first.moves], first.details["go"]) == ([True, True, False], True)
    assert (site.count("events"), site.count("decisions"), site.status()) == (*before, ("enabled", 0))


def test_preview_says_when_it_lowers_the_parallel_moves(site: DrainRig) -> None:
    node_registry.register(site.db, NodeIn(name="real", declared={"backend": "libvirt"}), by=FLEET)
    lowered, kept = (drain.preview(site.context, name, parallel=9) for name in ("real", "n1"))
    assert (lowered.details["parallel"], kept.details["parallel"], kept.reason) == (4, 9, "")
    assert "lowered from 9 to 4" in lowered.reason


def test_preview_applies_rules_to_its_earlier_moves(site: DrainRig) -> None:
    site.fill(1, **apart("db"))
    site.fill(1, tags=apart("db")["tags"], memory_mb=1024)

    assert [move.destination for move in drain.preview(site.context, "n1", destinations=["n2"]).moves] == ["n2", None]


def test_waiting_replica_names_its_siblings_and_the_ways_out(site: DrainRig) -> None:
    site.fill(1, **apart("db"))
    site.create("db-2", **apart("db"), placement={"node": "n2"})
    site.create("web", tags={"role": "web"}, placement={"node": "n2"})

    (foreseen,) = drain.preview(site.context, "n1", destinations=["n2"]).moves
    (waiting,) = site.run(site.drain(destinations=["n2"]), 2).moves

    assert waiting.why == foreseen.why
    assert waiting.why.startswith("it must stay apart from its sibling db-2 on n2;")
    assert f"`fleet instance migrate {waiting.instance_uuid} --to NODE`" in waiting.why
    assert "`fleet maintenance start --stop-unmovable`" in waiting.why


def test_drain_waits_quietly_for_room_and_estimates_from_its_moves(site: DrainRig) -> None:
    site.fill(3)
    site.limit("n2", 2)
    task = site.run(site.drain(destinations=["n2"]), 3)
    assert (task.progress["waiting"], site.count("decisions WHERE outcome = 'refused'")) == (1, 0)

    site.limit("n2", 3)

    assert (site.run(task).state, site.status()) == ("done", ("cordoned", 0))
    execute(site.db, "UPDATE operations SET created_at = finished_at - 40000000")
    assert drain.preview(site.context, "n2").expected_seconds == 80


def test_destination_cordoned_after_ranking_is_not_taken(site: DrainRig) -> None:
    def cordon(point: str) -> None:
        if point == "place_after_decide":
            site.schedule("cordoned", "n3")

    (uuid,) = site.fill(1)
    site.schedule("cordoned", "n2", "n4")

    (move,) = site.step(site.drain(), replace(site.context, fault=cordon)).moves

    assert (move.state, bool(move.why), site.status(), site.homes(uuid)) == ("waiting", True, ("draining", 0), ["n1"])
    assert_made_once(site, uuid)


def test_drain_survives_a_reboot_a_deploy_and_a_new_leader(site: DrainRig) -> None:
    site.fill(2)
    task = site.step(site.drain(parallel=1))

    assert "n1" in samples.mark_missing(site.db, 0)
    site.elect()
    later = site.run(task, 1)
    assert later.moves[1].why == "node n1 does not respond"
    node_registry.register(site.db, NodeIn(name="n1", declared={"backend": "simulated"}), by=FLEET)
    site.publish()

    with pytest.raises(Conflict):  # the former leader
        steps.migrate(site.context, task, task.moves[1], None)
    assert not steps.finish(site.context, task, TaskState.FAILED)
    assert site.status() == ("draining", 0)
    assert site.run(later).state == "done"


def test_cancel_releases_everything_and_fences_a_running_step(site: DrainRig) -> None:
    site.fill(5)
    site.limit("n2", 1)
    task = site.step(site.drain(destinations=["n2"]))

    cancelled = steps.cancel(site.context, task.id, by=FLEET)
    with pytest.raises(Conflict):
        steps.migrate(site.context, task, task.moves[1], None)

    assert {move.state for move in cancelled.moves} == {"cancelled"}
    assert (site.run(cancelled).state, site.status()) == ("cancelled", ("enabled", 0))
    assert site.count("operations WHERE kind = 'migrate' AND finished_at IS NULL") == 0


def test_node_is_told_that_its_drain_has_ended(site: DrainRig) -> None:
    site.fill(1)
    task = site.drain()
    woken = []
    steps.cancel(replace(site.context, wake=woken.append), task.id, by=FLEET)

    assert woken == [WakeUp(NOTICE, site.as_node("n1").scope.node_id)]


def test_drain_keeps_the_labels_of_the_create(site: DrainRig) -> None:
    for name in ("n1", "n3"):
        node_registry.update(site.db, name, {"labels": {"tier": "gold"}}, by=FLEET)
    site.fill(2, placement={"labels": {"tier": "gold"}})
    site.limit("n3", 1)

    task = site.run(site.drain(), 3)

    assert [(move.state, move.destination) for move in task.moves] == [("done", "n3"), ("waiting", None)]
    assert task.moves[1].why.startswith(
        "no destination fits: all of the node's slots are taken (1 node); the node lacks"
    )
    assert "the instance needs 1 vCPU and 512 MiB" in task.moves[1].why


def test_node_is_not_empty_when_its_last_move_fails(site: DrainRig) -> None:
    site.fill(1)
    task = site.step(site.drain())
    (move,) = task.moves
    site.set_faults(move.destination or "", REFUSES)
    carry_on(site, move.operation_id or "")

    drain.step(site.context, task)  # it still sees the move as under way
    assert not steps.finish(site.context, task, TaskState.DONE)

    assert site.status() == ("draining", 0)
    (again,) = site.run(site.step(task)).moves
    assert (again.state, again.attempts) == ("done", 2)


def test_failing_move_is_given_up_and_a_cancelled_one_is_not_repeated(site: DrainRig) -> None:
    site.fill(2)
    site.set_faults("n2", REFUSES)
    task = site.step(site.drain(destinations=["n2"]))
    cancel_operation(site.context, task.moves[1].operation_id or "")

    task = site.run(site.step(task))

    assert [(move.state, move.attempts) for move in task.moves] == [("failed", 3), ("cancelled", 1)]
    assert task.reason == "these instances could not move: i0, i1"


def test_move_goes_elsewhere_if_no_worker_takes_it(site: DrainRig) -> None:
    site.fill(2)
    task = site.step(site.drain(destinations=["n2"], allow_any=True))
    execute(site.db, "UPDATE task_moves SET retry_at = 0")

    task = site.run(site.step(task))

    assert (task.state, "n2" in {move.destination for move in task.moves}) == ("done", False)


@pytest.mark.parametrize("waits", [False, True])
def test_move_goes_elsewhere_if_its_destination_dies_before_the_copy(site: DrainRig, waits: bool) -> None:
    (uuid,) = site.fill(1)
    task = site.step(site.drain(destinations=["n2"], allow_any=True))
    operations.lease(site.db, task.moves[0].operation_id or "", "worker", 3600)
    if waits:
        execute(site.db, "UPDATE operations SET state = 'pending', lease_expires_at = NULL WHERE kind = 'migrate'")
    execute(site.db, "UPDATE task_moves SET retry_at = 0")
    assert site.step(task).moves[0].state == "moving"
    execute(site.db, f"UPDATE operations SET {'next_attempt_at' if waits else 'lease_expires_at'} = 1")

    task = site.step(task)

    assert (site.status(), site.count("operations WHERE kind = 'clean'")) == (("draining", 0), 1)
    assert (site.run(task).state, site.homes(uuid) == ["n2"]) == ("done", False)


def test_drain_follows_instances_that_come_and_go(site: DrainRig) -> None:
    (deleted,) = site.fill(1)
    planned = drain.preview(site.context, "n1")
    site.fill(1)
    task = drain.start(site.context, planned, by=FLEET)
    deleting = delete_instance(site.context, deleted, None, by=FLEET)
    task = site.run(task, 2)
    assert [move.state for move in task.moves] == ["waiting", "done"]

    site.carry_out(deleting.operation_id or "")

    assert site.run(task).state == "done"


def test_deadline_starts_no_move_and_lets_the_running_one_finish(site: DrainRig) -> None:
    site.fill(2)
    task = site.step(site.drain(parallel=1))
    execute(site.db, "UPDATE tasks SET deadline_at = 1")

    task = site.run(site.step(task))

    assert ("deadline" in task.reason, site.status()) == (True, ("cordoned", 0))
    assert [move.state for move in task.moves] == ["done", "failed"]
    execute(site.db, "UPDATE tasks SET finished_at = 1")
    retention.sweep(site.db, site.lease, site.context.configuration())
    assert site.count("tasks") + site.count("task_moves") == 0


def test_stalled_move_is_withdrawn_after_its_task_has_ended(site: DrainRig) -> None:
    (uuid,) = site.fill(1)
    task = site.step(site.drain())
    execute(site.db, "UPDATE tasks SET deadline_at = 1")
    assert site.step(task).state == "failed"
    steps.withdraw_stalled_after_end(site.context)
    assert site.status() == ("cordoned", 1)
    execute(site.db, "UPDATE task_moves SET retry_at = 0")

    steps.withdraw_stalled_after_end(site.context)

    (move,) = steps.get(site.context, task.id).moves
    assert (move.state, move.why) == ("failed", f"the worker of {move.destination} does not respond")
    assert (site.status(), site.homes(uuid), site.differences()) == (("cordoned", 0), ["n1"], [])


def test_failed_migration_cannot_be_retried_beside_the_next_attempt(site: DrainRig) -> None:
    """Both operations would act on one reservation, and one could clean up the guest that the other has moved."""
    (uuid,) = site.fill(1)
    site.set_faults("n2", REFUSES)
    task = site.step(site.drain(destinations=["n2"]))
    failed = task.moves[0].operation_id or ""
    carry_on(site, failed)
    site.set_faults("n2", {})
    task = site.step(site.step(task))
    assert (task.moves[0].attempts, site.status()) == (2, ("draining", 1))

    with pytest.raises(Conflict, match="migrate again"):
        retry_operation(site.db, failed)

    assert (site.run(task).state, site.homes(uuid)) == ("done", ["n2"])


def test_broken_step_is_contained_and_ends_at_the_deadline(site: DrainRig, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(runner.STEPS, TaskKind.DRAIN, lambda *_: 1 / 0)
    task = site.step(site.drain())
    assert task.state == "running"
    execute(site.db, "UPDATE tasks SET deadline_at = 1")
    assert site.step(task).state == "failed"


def test_second_drain_and_bad_destinations_change_nothing(site: DrainRig) -> None:
    for name, error in (("n1", InvalidRequest), ("absent", NodeNotFound)):
        with pytest.raises(error, match=name):
            site.drain(destinations=[name])
    assert site.status() == ("enabled", 0)
    planned = drain.preview(site.context, "n1")

    with ThreadPoolExecutor(2) as pool:
        racing = [pool.submit(drain.start, site.context, planned, by=FLEET) for _ in range(2)]

    (task,) = tasks.listing(site.db, 10)
    (refused,) = filter(None, (one.exception() for one in racing))
    assert isinstance(refused, Conflict)
    assert task.id in refused.detail


@pytest.mark.soak
@pytest.mark.parametrize("point", ["before_move_commit", "after_move_commit", "before_task_end"])
def test_drain_survives_killed_daemons(site: DrainRig, point: str) -> None:
    uuids, point = site.fill(3), f"reconciler_{point}"
    task, worker = site.drain(), site.start_worker(*SHORT_LEASE)
    leases.drop(site.db, site.lease)
    site.wait_for_kill(site.start("reconciler", faults=f"{point}:kill"), point)
    worker.kill()
    assert site.status()[0] == "draining"

    execute(site.db, "UPDATE leases SET expires_at = 0")
    site.start("reconciler")
    site.start_worker()

    wait_until(lambda: steps.get(site.context, task.id).state == "done", seconds=WAIT_SECONDS_MAX, what="it is done")
    assert (site.status(), site.count("operations WHERE kind = 'migrate'")) == (("cordoned", 0), 3)
    for uuid in uuids:
        assert_made_once(site, uuid)
