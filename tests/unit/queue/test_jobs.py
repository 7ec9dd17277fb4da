"""Wake-up jobs are JSON with one argument. Duplicates are harmless and foreign jobs are dropped."""

from __future__ import annotations

import uuid
from collections.abc import Iterator
from unittest.mock import patch

import fakeredis
import pytest
import redis
from rq import Queue
from rq.job import Job

from fleet.model.errors import QueueUnavailable
from fleet.queue.connection import connect
from fleet.queue.jobs import WAKE_SECONDS, Inbox, WakeUp, WakeUps, carry_out, queue_key, queue_name


@pytest.fixture
def client() -> Iterator[fakeredis.FakeStrictRedis]:
    made = fakeredis.FakeStrictRedis()
    yield made
    made.close()


def an_operation() -> str:
    return str(uuid.uuid4())


def inbox_of(client: redis.Redis, *node_ids: int) -> Inbox:
    inbox = Inbox(client)
    inbox.serve(node_ids)
    return inbox


def test_wake_up_reaches_only_queue_of_its_node(client: fakeredis.FakeStrictRedis) -> None:
    operation = an_operation()
    WakeUps(client).put(WakeUp(operation, 7))

    assert inbox_of(client, 8, 9).take(1) is None
    assert inbox_of(client, 7, 8).take(1) == operation
    assert inbox_of(client, 7, 8).take(1) is None


def test_worker_of_one_node_leaves_nothing_behind_in_redis(client: fakeredis.FakeStrictRedis) -> None:
    operation = an_operation()
    WakeUps(client).put(WakeUp(operation, 7))

    assert inbox_of(client, 7).take(1) == operation
    assert [key for key in client.scan_iter() if b"intermediate" in key or b":job:" in key] == []


def test_payload_is_json_with_uuid_alone(client: fakeredis.FakeStrictRedis) -> None:
    operation = an_operation()
    WakeUps(client).put(WakeUp(operation, 7))
    job = Job.fetch(WakeUp(operation, 7).job_id, connection=client, serializer="json")

    assert (job.args, job.kwargs) == ([operation], {})
    assert client.hget(job.key, "data") is not None


def test_put_writes_only_queues_and_jobs_that_expire(client: fakeredis.FakeStrictRedis) -> None:
    wake_up = WakeUp(an_operation(), 7)
    job_key = Job.key_for(wake_up.job_id)
    WakeUps(client).put(wake_up)

    assert {key.decode() for key in client.scan_iter()} == {job_key, queue_key(7), Queue.redis_queues_keys}
    assert 0 < client.ttl(job_key) <= WAKE_SECONDS


def test_job_is_the_one_that_rq_would_queue(client: fakeredis.FakeStrictRedis) -> None:
    wake_up = WakeUp(an_operation(), 7)

    def stored() -> dict[bytes, object]:
        fields = client.hgetall(Job.key_for(wake_up.job_id))
        return {name: bool(value) if name.endswith(b"_at") else value for name, value in fields.items()}

    queue = Queue(queue_name(7), connection=client, serializer="json")
    queue.enqueue(carry_out, wake_up.operation_uuid, job_id=wake_up.job_id, ttl=WAKE_SECONDS)
    of_rq = stored()
    client.flushall()
    WakeUps(client).put(wake_up)

    assert stored() == of_rq


def test_batch_with_a_wake_up_twice_queues_it_once(client: fakeredis.FakeStrictRedis) -> None:
    twice = WakeUp(an_operation(), 7)
    once = WakeUp(an_operation(), 7)
    WakeUps(client).put(twice, once, twice)

    assert Queue(queue_name(7), connection=client).job_ids == [twice.job_id, once.job_id]


def test_batch_over_many_nodes_is_one_round_trip(client: fakeredis.FakeStrictRedis) -> None:
    client.ping()
    send = redis.Connection.send_packed_command

    with patch.object(redis.Connection, "send_packed_command", autospec=True, side_effect=send) as sent:
        WakeUps(client).put(*(WakeUp(an_operation(), node_id) for node_id in range(50)))

    assert sent.call_count == 1
    assert len(Queue.all(client)) == 50


def test_pending_wake_up_is_deduplicated(client: fakeredis.FakeStrictRedis) -> None:
    wake_ups = WakeUps(client)
    waiting = [WakeUp(an_operation(), 7) for _ in range(3)]
    wake_ups.put(waiting[0])

    assert wake_ups.put_missing(waiting) == 2
    assert wake_ups.put_missing(waiting) == 0
    assert client.llen(queue_key(7)) == 3


def test_new_lease_allows_new_wake_up(client: fakeredis.FakeStrictRedis) -> None:
    wake_ups, operation = WakeUps(client), an_operation()
    wake_ups.put(WakeUp(operation, 7, 0))

    assert wake_ups.put_missing([WakeUp(operation, 7, 1)]) == 1


def test_consumed_wake_up_can_be_requeued(client: fakeredis.FakeStrictRedis) -> None:
    wake_ups, wake_up = WakeUps(client), WakeUp(an_operation(), 7)
    wake_ups.put(wake_up)
    inbox_of(client, 7).take(1)

    assert wake_ups.put_missing([wake_up]) == 1


def test_wake_up_popped_by_dead_process_is_requeued(client: fakeredis.FakeStrictRedis) -> None:
    wake_ups, lost, waiting = WakeUps(client), WakeUp(an_operation(), 7), WakeUp(an_operation(), 7)
    wake_ups.put(lost, waiting)
    Queue.lpop([Queue(queue_name(7), connection=client).key], None, connection=client)

    assert wake_ups.put_missing([lost, waiting]) == 1
    inbox = inbox_of(client, 7)
    assert [inbox.take(1) for _ in range(3)] == [waiting.operation_uuid, lost.operation_uuid, None]


def test_expired_wake_up_is_requeued(client: fakeredis.FakeStrictRedis) -> None:
    wake_ups, wake_up = WakeUps(client), WakeUp(an_operation(), 7)
    wake_ups.put(wake_up)
    client.delete(Job.key_for(wake_up.job_id))

    assert wake_ups.put_missing([wake_up]) == 1
    assert inbox_of(client, 7).take(1) == wake_up.operation_uuid
    assert inbox_of(client, 7).take(1) is None


def test_no_queue_is_starved_by_others(client: fakeredis.FakeStrictRedis) -> None:
    wake_ups = WakeUps(client)
    mine = {node_id: [an_operation() for _ in range(4)] for node_id in (1, 2)}
    for node_id, operations in mine.items():
        for operation in operations:
            wake_ups.put(WakeUp(operation, node_id))
    inbox = inbox_of(client, 1, 2)
    first_four = [inbox.take(1) for _ in range(4)]

    assert len([operation for operation in first_four if operation in mine[2]]) == 2


@pytest.mark.parametrize("arguments", [(), ("not-a-uuid",), (7,), ("a" * 36, "b" * 36)])
def test_foreign_job_is_dropped(client: fakeredis.FakeStrictRedis, arguments: tuple[object, ...]) -> None:
    queue = Queue(queue_name(7), connection=client, serializer="json")
    queue.enqueue_job(queue.create_job("os.system", args=arguments))

    assert inbox_of(client, 7, 8).take(1) is None
    assert queue.count == 0


def test_pickled_job_is_dropped_unread(client: fakeredis.FakeStrictRedis) -> None:
    queue = Queue(queue_name(7), connection=client)
    queue.enqueue_job(queue.create_job("os.getcwd"))

    assert inbox_of(client, 7, 8).take(1) is None


def test_take_without_queues_returns_none(client: fakeredis.FakeStrictRedis) -> None:
    inbox = inbox_of(client)

    assert inbox.take(1) is None


def test_unreachable_server_raises_queue_unavailable() -> None:
    absent = connect("redis://127.0.0.1:1/0")

    with pytest.raises(QueueUnavailable):
        WakeUps(absent).put(WakeUp(an_operation(), 7))
    with pytest.raises(QueueUnavailable):
        WakeUps(absent).put_missing([WakeUp(an_operation(), 7)])
    with pytest.raises(QueueUnavailable):
        inbox_of(absent, 7, 8).take(1)


def test_plain_rq_worker_gets_wrong_worker_error() -> None:
    with pytest.raises(RuntimeError, match="sf-worker"):
        carry_out(an_operation())


def test_rq_lists_queue_and_dequeues_job(client: fakeredis.FakeStrictRedis) -> None:
    operation = an_operation()
    WakeUps(client).put(WakeUp(operation, 7))

    job, queue = Queue.dequeue_any(Queue.all(client), timeout=None, connection=client, serializer="json")
    assert (queue.name, job.func, job.args, job.get_status()) == ("node:7", carry_out, [operation], "queued")


def test_job_that_an_earlier_release_has_left_without_a_node_id_is_dropped(client: fakeredis.FakeStrictRedis) -> None:
    wake_up = WakeUp(an_operation(), 7, 3)
    Queue("node:7", connection=client, serializer="json").enqueue(
        carry_out, wake_up.operation_uuid, job_id=f"{wake_up.operation_uuid}-3"
    )
    behind = WakeUp(an_operation(), 7)
    WakeUps(client).put(behind)

    assert inbox_of(client, 7).take(1) == behind.operation_uuid


def test_malformed_entry_is_dropped(client: fakeredis.FakeStrictRedis) -> None:
    client.rpush("rq:queue:node:7", b"\xff\x00")

    assert inbox_of(client, 7).take(1) is None
    assert client.llen(queue_key(7)) == 0
