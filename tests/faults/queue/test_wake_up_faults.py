"""With lost, duplicate or abandoned wake-ups, each operation still runs once, based only on its row."""

from __future__ import annotations

import threading

import pytest
from rq import Queue
from rq.job import Job, JobStatus
from rq.registry import StartedJobRegistry, clean_registries

from fleet.agent.engine.dispatch import carry_out
from fleet.ledger.records import operations
from fleet.model.lifecycle import InstanceState
from fleet.model.operations.operation import WorkResult
from fleet.queue.jobs import WAKE_SECONDS, WakeUp, queue_key, queue_name
from fleet.queue.worker import Worker
from tests.servers import wait_until
from tests.support.rigs.rig import WAIT_SECONDS_MAX, Rig, assert_made_once

POPPED_AND_LOST = 200
KILLED_AFTER_THE_POP = 3


@pytest.mark.system
def test_worker_that_is_killed_right_after_pop_loses_nothing(rig: Rig) -> None:
    created = [rig.create(f"i{number}", memory_mb=16) for number in range(6)]
    point = "worker_after_take"
    for _ in range(KILLED_AFTER_THE_POP):
        (rig.markers / point).unlink(missing_ok=True)
        rig.wait_for_kill(rig.start_worker(faults=f"{point}:kill"), point)
        # No lease was taken, so none has to expire. The worker's recorded wake-ups are requeued at once.
        assert {rig.operation(item.operation_id).attempts for item in created} == {0}
        assert rig.sweep().woken > 0
    rig.start_worker()

    for item in created:
        rig.wait_for_state(item.uuid, InstanceState.RUNNING)
    for item in created:
        assert_made_once(rig, item.uuid)


def pop_and_drop(rig: Rig) -> str | None:
    """Pop a job like a worker that then dies: the job exists but is in no queue."""
    keys = [Queue(queue_name(node_id), connection=rig.client).key for node_id in rig.node_ids]
    found = Queue.lpop(keys, None, connection=rig.client)
    if found is None:
        return None
    job_id = found[1].decode()
    ttl = rig.client.ttl(Job.key_for(job_id))
    assert 0 < ttl <= WAKE_SECONDS
    return str(job_id)


def test_popped_and_lost_wake_ups_are_requeued(rig: Rig) -> None:
    created = [rig.create(f"i{number}", memory_mb=16) for number in range(POPPED_AND_LOST // 10)]
    for crash in range(10):
        # The worker dies either after or before it records the popped job.
        popped = [rig.inbox().take(1) if crash % 2 else pop_and_drop(rig) for _ in created]
        assert None not in popped
        assert rig.sweep().woken == len(created)
    with rig.workshop() as shop:
        worker = Worker(
            rig.inbox(), lambda uuid: carry_out(shop, uuid), node_ids=lambda: rig.node_ids, stop=threading.Event()
        )
        assert worker.burst() == len(created)

    for instance in created:
        assert_made_once(rig, instance.uuid)


def test_rq_registries_release_nothing_in_ledger(rig: Rig) -> None:
    finished, running = rig.create("finished"), rig.create("running")
    assert rig.carry_out(finished.operation_id) is WorkResult.DONE
    leased = operations.lease(rig.db, running.operation_id, "a worker at work", 60)
    assert leased is not None
    before = [rig.operation(item.operation_id) for item in (finished, running)]
    for item in (finished, running):
        queue = Queue(queue_name(rig.instance(item.uuid).node_id or 0), connection=rig.client, serializer="json")
        job = Job.create(
            "fleet.queue.jobs.carry_out",
            args=(item.operation_id,),
            id=f"{item.operation_id}-9",
            connection=rig.client,
            serializer="json",
            status=JobStatus.STARTED,
            origin=queue.name,
        )
        job.save()
        rig.client.zadd(StartedJobRegistry(queue=queue, serializer="json").key, {f"{job.id}:execution": 1})
        clean_registries(queue, [])

    assert [rig.operation(item.operation_id) for item in (finished, running)] == before
    assert_made_once(rig, finished.uuid)
    assert len(rig.charges(running.uuid)) == 1
    assert rig.homes(running.uuid) == []


def test_same_job_delivered_to_two_workers_at_once_is_done_once(rig: Rig) -> None:
    for number in range(10):
        created = rig.create(f"i{number}")
        barrier = threading.Barrier(2)
        outcomes: list[WorkResult] = []

        def deliver(uuid: str, barrier: threading.Barrier, outcomes: list[WorkResult], owner: str) -> None:
            barrier.wait()
            outcomes.append(rig.carry_out(uuid, owner))

        threads = [
            threading.Thread(target=deliver, args=(created.operation_id, barrier, outcomes, owner)) for owner in "ab"
        ]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()

        assert sorted(outcomes) == [WorkResult.DONE, WorkResult.NOT_TAKEN]
        assert_made_once(rig, created.uuid)
        assert rig.carry_out(created.operation_id) is WorkResult.NOT_TAKEN


@pytest.mark.system
def test_two_jobs_for_one_operation_on_two_worker_processes(rig: Rig) -> None:
    created = rig.create()
    node_id = rig.instance(created.uuid).node_id or 0
    for number in range(1, 6):
        rig.wake_ups.put(WakeUp(created.operation_id, node_id, number))
    rig.start_worker()
    rig.start_worker()

    rig.wait_for_state(created.uuid, InstanceState.RUNNING)
    wait_until(
        lambda: rig.client.llen(queue_key(node_id)) == 0, seconds=WAIT_SECONDS_MAX, what="all wake-ups are taken"
    )
    assert_made_once(rig, created.uuid)
    assert rig.operation(created.operation_id).attempts == 1
