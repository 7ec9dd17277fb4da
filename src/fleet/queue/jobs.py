"""Wake-ups: RQ jobs whose only argument is an operation's uuid, on one queue a node.

A job holds no work and no state. It may be lost, doubled or late: the lease on the operation's row decides who works,
and the sweeper puts a lost wake-up back. A job's id is made of the uuid and the number of leases so far, so putting the
same wake-up twice is one job. RQ's registries stay empty: they release nothing of ours.
"""

from __future__ import annotations

import json
import os
import re
from collections import deque
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

import redis
from rq import Queue
from rq.job import Job, JobStatus

from fleet.queue.connection import unavailable

FUNCTION: Final = "fleet.queue.jobs.carry_out"
# A wake-up that nobody took for so long is worth nothing: the sweeper puts a new one.
WAKE_SECONDS: Final = 60
_JOB_ID: Final = re.compile(r"([0-9a-f-]{36})-\d+")


@dataclass(frozen=True, slots=True)
class WakeUp:
    """What is put on a queue: which operation, for which node's worker, and how often it was leased so far."""

    operation_uuid: str
    node_id: int
    number: int = 0

    @property
    def job_id(self) -> str:
        """The job's id: the same wake-up is the same job."""
        return f"{self.operation_uuid}-{self.number}"


def carry_out(operation_uuid: str) -> None:
    """Refuse: only a worker of the product knows what to do with an operation."""
    raise RuntimeError(f"operation {operation_uuid} is carried out by sf-worker, not by a plain rq worker")


def queue_name(node_id: int) -> str:
    """The queue of a node's worker."""
    return f"node:{node_id}"


class WakeUps:
    """The producer's side."""

    def __init__(self, client: redis.Redis) -> None:
        self._client = client

    def put(self, *wake_ups: WakeUp) -> None:
        """Put wake-ups, all in one round trip.

        Raises:
            QueueUnavailable: the server did not take them; the sweeper will put them again.
        """
        try:
            with self._client.pipeline(transaction=False) as pipeline:
                _enqueue(pipeline, wake_ups)
                pipeline.execute()
        except redis.RedisError as error:
            raise unavailable(error) from error

    def put_missing(self, wake_ups: Sequence[WakeUp]) -> int:
        """Put those of `wake_ups` that are not waiting already; return how many were put.

        One waits while its queue names it and its job is there: a worker that died at once after it took one leaves a
        job that no queue names, and a job that is too old leaves a name without one.

        Raises:
            QueueUnavailable: the server did not take them.
        """
        try:
            with self._client.pipeline(transaction=False) as pipeline:
                for wake_up in wake_ups:
                    pipeline.exists(Job.key_for(wake_up.job_id))
                    pipeline.lpos(_queue_key(wake_up.node_id), wake_up.job_id)
                found = pipeline.execute() if wake_ups else []
                waits = [there and place is not None for there, place in zip(found[::2], found[1::2], strict=True)]
                missing = [wake_up for wake_up, waiting in zip(wake_ups, waits, strict=True) if not waiting]
                _enqueue(pipeline, missing)
                pipeline.execute()
        except redis.RedisError as error:
            raise unavailable(error) from error
        return len(missing)

    def waiting(self, node_id: int) -> int:
        """How many wake-ups a node's queue holds."""
        try:
            return int(self._client.llen(_queue_key(node_id)))
        except redis.RedisError as error:
            raise unavailable(error) from error


def _queue_key(node_id: int) -> str:
    return Queue.redis_queue_namespace_prefix + queue_name(node_id)


def _enqueue(pipeline: redis.client.Pipeline, wake_ups: Sequence[WakeUp]) -> None:
    """Write jobs with only the fields that RQ needs to read them: `Queue.enqueue` costs as much as a decision."""
    for wake_up in wake_ups:
        key = Job.key_for(wake_up.job_id)
        call = json.dumps([FUNCTION, None, [wake_up.operation_uuid], {}])
        pipeline.hset(
            key, mapping={"data": call, "origin": queue_name(wake_up.node_id), "status": JobStatus.QUEUED.value}
        )
        pipeline.expire(key, WAKE_SECONDS)
        pipeline.rpush(_queue_key(wake_up.node_id), wake_up.job_id)
    if wake_ups:
        pipeline.sadd(Queue.redis_queues_keys, *{_queue_key(wake_up.node_id) for wake_up in wake_ups})


class Inbox:
    """The consumer's side: takes one wake-up at a time off the queues of the nodes it serves."""

    def __init__(self, client: redis.Redis) -> None:
        self._client = client
        self._node_ids: set[int] = set()
        self._queues: deque[str] = deque()

    def serve(self, node_ids: Iterable[int]) -> None:
        """Listen to the queues of these nodes from now on."""
        wanted = set(node_ids)
        if wanted != self._node_ids:
            self._node_ids, self._queues = wanted, deque(map(_queue_key, sorted(wanted)))

    @property
    def idle(self) -> bool:
        """Whether there is no queue to listen to."""
        return not self._queues

    def take(self, seconds: int) -> str | None:
        """Wait at most `seconds` for a wake-up; return its operation's uuid, or None.

        Foreign, doubled and expired entries are dropped unread. Without a queue the answer comes at once.

        Raises:
            QueueUnavailable: the server did not answer.
        """
        # Redis serves the first queue that has work, so the order rotates.
        self._queues.rotate()
        try:
            while self._queues and (found := self._client.blpop(list(self._queues), seconds)):
                job_id = os.fsdecode(found[1])
                ours = _JOB_ID.fullmatch(job_id)
                if ours is None:
                    return None
                if self._client.delete(Job.key_for(job_id)):
                    return ours[1]
        except redis.RedisError as error:
            raise unavailable(error) from error
        return None
