"""Synchronous requests to a node's worker over Redis pub/sub. A request fails at once if no worker is subscribed."""

import json
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from threading import BoundedSemaphore, Event, Thread
from typing import Any, Final
from uuid import uuid4

import redis

from fleet.backoff import Backoff
from fleet.model.errors import WorkerSilent, WorkerUnavailable
from fleet.queue.connection import queue_errors, unavailable
from fleet.queue.jobs import queue_name
from fleet.queue.primary import require_primary
from fleet.telemetry import get_logger

ANSWER_SECONDS: Final = 5
ANSWER_KEPT_SECONDS: Final = 30
ANSWER_BYTES_MAX: Final = 16 * 1024**2
MALFORMED: Final = "the node's worker (sf-worker) sent a malformed answer"
LISTEN_SECONDS: Final = 1.0
PING_AFTER_TURNS: Final = 6  # pings are most of what an idle fleet costs Redis
LOST_AFTER_TURNS: Final = 8
RESP3: Final = 3  # redis-py's default protocol; the older one allows a subscriber only PING
PAUSE_SECONDS_MIN: Final = 1.0
PAUSE_SECONDS_MAX: Final = 4.0
ANSWERING_MAX: Final = 64  # questions that a worker answers at once; it drops further ones

Message = Mapping[str, Any]
_log = get_logger(__name__)


@dataclass(frozen=True, slots=True)
class Questions:
    client: redis.Redis  # must allow blocking calls
    answer_seconds: int = ANSWER_SECONDS

    def ask(self, node_id: int, question: Message) -> Message:
        """A question that takes long names its own `answer_seconds`."""
        seconds = question.get("answer_seconds", self.answer_seconds)
        key = f"{queue_name(node_id)}:answers:{uuid4()}"
        with suppress(redis.RedisError):  # drops an idle connection to a former primary, dead or demoted
            require_primary(self.client, self.client.execute_command("HELLO"))  # type: ignore[no-untyped-call]
        with queue_errors():
            if not self.client.publish(_channel(node_id), json.dumps({**question, "answer_to": key})):
                raise WorkerSilent("the node's worker (sf-worker) does not run, or cannot reach the queue")
            found = next(filter(None, (self.client.blpop([key], timeout=1) for _ in range(seconds))), None)
        if found is None:
            raise WorkerSilent(f"the node's worker (sf-worker) did not answer within {seconds} s")
        if len(found[1]) > ANSWER_BYTES_MAX:
            raise WorkerUnavailable(f"{MALFORMED}: it has more than {ANSWER_BYTES_MAX // 1024**2} MiB")
        with suppress(ValueError, RecursionError):
            answer = json.loads(found[1])
            if isinstance(answer, dict):
                return answer
        raise WorkerUnavailable(MALFORMED)


def answer_questions(
    client: redis.Redis,
    node_ids: Callable[[], Iterable[int]],
    answer: Callable[[Message], Message],
    stop: Event,
    *,
    lost: Callable[[], None] = lambda: None,  # called when the server does not answer
) -> None:
    """Answer each question in its own thread, because one that needs the hypervisor can take long."""
    answering = BoundedSemaphore(ANSWERING_MAX)

    def run(data: bytes) -> None:
        try:
            _answer(client, data, answer)
        except Exception:  # noqa: BLE001 - a malformed question or a lost connection; the sender times out
            _log.exception("question.broke")
        finally:
            answering.release()

    backoff = Backoff(PAUSE_SECONDS_MIN, PAUSE_SECONDS_MAX)
    while not stop.is_set():
        try:
            with client.pubsub() as listener:  # type: ignore[no-untyped-call]
                subscription = _CheckedSubscription(client, listener)
                while not stop.is_set():
                    wanted = {_channel(node_id).encode() for node_id in node_ids()}
                    if new := wanted - listener.channels.keys():
                        listener.subscribe(*new)
                    if old := listener.channels.keys() - wanted:
                        listener.unsubscribe(*old)
                    if not wanted:
                        stop.wait(LISTEN_SECONDS)
                    elif message := subscription.receive():
                        backoff.succeeded()
                        if message["type"] == "message" and answering.acquire(blocking=False):
                            Thread(target=run, args=(message["data"],), name="answer", daemon=True).start()
        except redis.RedisError as error:
            if isinstance(error, redis.TimeoutError | redis.ConnectionError):
                lost()
            pause = backoff.failed()
            _log.warning("questions.lost", reason=unavailable(error).detail, pause_seconds=round(pause, 1))
            stop.wait(pause)


class _CheckedSubscription:
    """Raises a RedisError when its server is dead or has become a replica.

    A dead host closes no connection, and redis-py's health check of a subscriber never waits for the reply. A replica
    still delivers messages, but the primary tells their senders that nobody listens.
    """

    def __init__(self, client: redis.Redis, listener: redis.client.PubSub) -> None:
        self._client = client
        self._listener: Any = listener
        self._silent_turns = 0
        self._pinged_at = time.monotonic()

    def receive(self) -> Message | None:
        """Wait for one turn. The reply to a ping is a message too."""
        if time.monotonic() - self._pinged_at >= PING_AFTER_TURNS * LISTEN_SECONDS:
            self._pinged_at = time.monotonic()
            may_send_hello = self._listener.connection.protocol == RESP3
            self._listener.execute_command("HELLO" if may_send_hello else "PING")
        reply = self._listener.parse_response(block=False, timeout=LISTEN_SECONDS)
        if reply is None:
            self._silent_turns += 1
            if self._silent_turns >= LOST_AFTER_TURNS:
                raise redis.TimeoutError("no reply to a ping")
            return None
        self._silent_turns = 0
        if isinstance(reply, dict):
            require_primary(self._client, reply)
            return {"type": "pong"}
        message: Message | None = self._listener.handle_message(reply)
        return message


def _answer(client: redis.Redis, data: bytes, answer: Callable[[Message], Message]) -> None:
    question = json.loads(data)
    key = str(question["answer_to"])
    found = json.dumps(answer(question))
    with client.pipeline(transaction=False) as pipeline:
        pipeline.rpush(key, found)
        pipeline.expire(key, ANSWER_KEPT_SECONDS)
        pipeline.execute()


def _channel(node_id: int) -> str:
    return f"{queue_name(node_id)}:questions"
