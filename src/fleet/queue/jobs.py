"""Wake-ups: RQ jobs whose only argument is an operation's uuid, on one queue per node (docs/adr/0005).

A job may be lost, duplicated or late: the operation's lease decides which worker runs it, and the sweeper repeats lost
wake-ups.
"""

import os
import re
from collections import deque
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

import redis
from rq import Queue
from rq.job import Job, JobStatus
from rq.serializers import JSONSerializer

from fleet.queue.connection import queue_errors
from fleet.telemetry import get_logger

WAKE_SECONDS: Final = 60  # then the job expires, and the sweeper queues a new one
NOTICE: Final = "00000000-0000-0000-0000-000000000000"
"""In place of an operation's uuid, this tells a worker to report now."""
_JOB_ID: Final = re.compile(r"\d+-([0-9a-f-]{36})-(?:0|[1-9]\d*)")

_log = get_logger(__name__)


@dataclass(frozen=True, slots=True)
class WakeUp:
    operation_uuid: str  # or the uuid of an updated instance
    node_id: int
    number: int = 0  # of the operation's latest lease

    @property
    def job_id(self) -> str:
        """Starts with the node's id, so that an ACL pattern can match the jobs of one node."""
        return f"{self.node_id}-{self.operation_uuid}-{self.number}"


def carry_out(operation_uuid: str) -> None:
    """The function that jobs name. Only a plain RQ worker would call it."""
    raise RuntimeError(f"operation {operation_uuid} is carried out by sf-worker, not by a plain rq worker")


def queue_name(node_id: int) -> str:
    return f"node:{node_id}"


def queue_key(node_id: int) -> str:
    return Queue.redis_queue_namespace_prefix + queue_name(node_id)


@dataclass(frozen=True, slots=True)
class WakeUps:
    client: redis.Redis

    def put(self, *wake_ups: WakeUp) -> None:
        """Queue the wake-ups in one round trip, however many nodes they are for."""
        if not wake_ups:
            return
        with queue_errors(), self.client.pipeline(transaction=False) as pipeline:
            pipeline.sadd(Queue.redis_queues_keys, *{queue_key(wake_up.node_id) for wake_up in wake_ups})
            for wake_up in dict.fromkeys(wake_ups):
                job = self._job(wake_up)
                job.save(pipeline)
                pipeline.expire(job.key, WAKE_SECONDS)
                pipeline.rpush(queue_key(wake_up.node_id), job.id)
            _execute(pipeline)

    def put_missing(self, wake_ups: Sequence[WakeUp]) -> int:
        """Queue the wake-ups that are not waiting already, and return their number."""
        with queue_errors(), self.client.pipeline(transaction=False) as pipeline:
            for wake_up in wake_ups:
                pipeline.exists(Job.key_for(wake_up.job_id))  # the job may have expired
                pipeline.lpos(queue_key(wake_up.node_id), wake_up.job_id)  # a worker may have popped it and died
            replies = _execute(pipeline)
        found = zip(wake_ups, replies[::2], replies[1::2], strict=True)
        missing = [wake_up for wake_up, exists, position in found if not exists or position is None]
        self.put(*missing)
        return len(missing)

    def _job(self, wake_up: WakeUp) -> Job:
        """The job that `Queue.enqueue_many` would store. That takes seven commands for each, and twice the time."""
        job = Job.create(
            carry_out,
            args=[wake_up.operation_uuid],
            connection=self.client,
            id=wake_up.job_id,
            origin=queue_name(wake_up.node_id),
            status=JobStatus.QUEUED,
            timeout=Queue.DEFAULT_TIMEOUT,
            ttl=WAKE_SECONDS,
            serializer=JSONSerializer(),
        )
        job.enqueued_at = job.created_at
        return job


def _execute(pipeline: redis.client.Pipeline) -> list[Any]:
    """A key of the wrong type affects one node. It must not count as an outage, which would delay all nodes."""
    keys = [arguments[1] for arguments, _ in pipeline.command_stack]
    replies = pipeline.execute(raise_on_error=False)
    errors = {key: reply for key, reply in zip(keys, replies, strict=True) if isinstance(reply, Exception)}
    for key, error in errors.items():
        if not str(error).startswith("WRONGTYPE"):
            raise error
        _log.warning("queue.wrong_type", key=os.fsdecode(key), hint="delete this key in Redis")
    return replies


class Inbox:
    """Takes wake-ups from the queues of the nodes that a worker serves."""

    def __init__(self, client: redis.Redis) -> None:
        self._client = client
        self._node_ids: set[int] = set()
        self._queues: deque[str] = deque()

    def serve(self, node_ids: Iterable[int]) -> None:
        wanted = set(node_ids)
        if wanted != self._node_ids:
            self._node_ids = wanted
            self._queues = deque(map(queue_key, sorted(wanted)))

    def take(self, seconds: float) -> str | None:
        """Wait for a wake-up and return its operation's uuid. Foreign, duplicate and expired entries are dropped."""
        self._queues.rotate()  # Redis always serves the first queue that has work
        with queue_errors():
            while self._queues and (found := self._pop(list(self._queues), seconds)):
                job_id = _JOB_ID.fullmatch(os.fsdecode(found[1]))
                if job_id is None:
                    seconds = 0.01  # take what is queued behind it, but do not wait again
                    continue
                with suppress(redis.exceptions.NoPermissionError):  # the entry names another node's job
                    if self._client.delete(Job.key_for(job_id[0])):
                        return job_id[1]
        return None

    def close(self) -> None:
        """Stop waiting. This inbox waits only within `take`."""

    def doubt_server(self) -> None:
        """Another connection has found the server dead. This inbox finds that out as fast by itself."""

    def _pop(self, keys: list[str], seconds: float) -> Sequence[Any] | None:
        return self._client.blpop(keys, seconds)
