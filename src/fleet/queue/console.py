"""One attached console over Redis pub/sub, between an API process and a node's worker (docs/adr/0027).

Redis stores nothing of a channel, but it also never slows a sender down, and drops a message without telling. So every
frame starts with its kind, its number, and the count of the other end's bytes that this end has passed on.

| problem | remedy |
|---|---|
| a slow receiver | a sender stays at most one window ahead of that count |
| a lost frame | the next number is wrong, and the session ends |
| a process that has ended | Redis reports that a frame had no subscriber |
| a host that is gone | each end sends a frame every second, and gives up after `SILENCE_SECONDS_MAX` |
"""

import struct
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from enum import IntEnum, StrEnum, auto
from typing import Final, NamedTuple, Self

import redis

from fleet.model.errors import FleetError
from fleet.queue.connection import CONSUMER_SECONDS, connect
from fleet.queue.jobs import queue_name

INPUT_WINDOW_BYTES: Final = 4 * 1024
OUTPUT_WINDOW_BYTES: Final = 64 * 1024
SCREEN_INPUT_WINDOW_BYTES: Final = 64 * 1024
SCREEN_OUTPUT_WINDOW_BYTES: Final = 512 * 1024
HEARTBEAT_SECONDS: Final = 1.0
SILENCE_SECONDS_MAX: Final = 15.0
LAST_FRAMES_SECONDS: Final = 1.0  # the other end has left, but its last frames may still be on their way

HEADER: Final = struct.Struct(">BQQ")
SKIPPED_COUNT: Final = struct.Struct(">Q")


class SessionKind(StrEnum):
    """What a session carries. Its question has the guest's uuid under this key, so no worker mistakes a newer kind."""

    SERIAL = "attach"
    SCREEN = "screen"  # VNC
    SCREENSHOT = "screenshot"
    KEYS = "keys"


class Kind(IntEnum):
    DATA = 0  # without a payload: a heartbeat or an acknowledgement
    SKIPPED = 1  # the payload counts output that the worker has dropped
    END = 2  # the payload is an `Ending`


class Ending(StrEnum):
    """Why a session has ended. Audit events have these values."""

    DETACHED = auto()
    PORT_CLOSED = auto()
    TAKEN_OVER = auto()
    KEY_ENDED = auto()
    READER_STALLED = auto()
    API_STOPPED = auto()
    DATABASE_LOST = auto()
    HYPERVISOR_LOST = auto()
    PEER_LOST = auto()
    QUEUE_LOST = auto()
    QUEUE_FORBIDS = auto()
    BAD_FRAME = auto()


class SessionEnded(FleetError):
    def __init__(self, ending: Ending, detail: str = "") -> None:
        super().__init__(detail or ending)
        self.ending = ending


class Frame(NamedTuple):
    kind: Kind
    payload: bytes


def input_channel(node_id: int, session: str) -> str:
    return f"{queue_name(node_id)}:console-input:{session}"


def output_channel(node_id: int, session: str) -> str:
    return f"{queue_name(node_id)}:console-output:{session}"


def _group_channel(group: str) -> str:
    return f"node:all:sessions:{group}"  # the API's account may use it, and no node's


class _Direction(NamedTuple):
    channel: str
    window_bytes: int


class ConsoleChannel:
    """One end of a session, with its own connections. One thread may receive while others send.

    A method that cannot continue the session raises SessionEnded.
    """

    def __init__(self, url: str, *, incoming: _Direction, outgoing: _Direction) -> None:
        self._incoming = incoming
        self._outgoing = outgoing
        self._sending = threading.Lock()  # frames must leave in the order of their numbers
        self._frames_sent = 0
        self._frames_received = 0
        self._bytes_sent = 0
        self._bytes_received = 0
        self._bytes_passed_on = 0
        self.bytes_delivered = 0  # of those that were sent, the other end has passed these on
        self._sent_at = time.monotonic()
        self._give_up_at = self._sent_at + SILENCE_SECONDS_MAX
        self._client = connect(url, blocking=True)
        self._listener = self._client.pubsub()  # type: ignore[no-untyped-call]
        try:
            with _redis_errors():
                self._subscribe(incoming.channel)
        except SessionEnded:
            self.close()
            raise

    @classmethod
    def of_api(cls, url: str, node_id: int, session: str, kind: SessionKind = SessionKind.SERIAL) -> Self:
        keys, screen = _directions(node_id, session, kind)
        return cls(url, incoming=screen, outgoing=keys)

    @classmethod
    def of_worker(cls, url: str, node_id: int, session: str, kind: SessionKind = SessionKind.SERIAL) -> Self:
        keys, screen = _directions(node_id, session, kind)
        return cls(url, incoming=keys, outgoing=screen)

    @property
    def room_bytes(self) -> int:
        """The largest payload that may be sent now."""
        return self._outgoing.window_bytes - (self._bytes_sent - self.bytes_delivered)

    def send(self, payload: bytes = b"", kind: Kind = Kind.DATA) -> bool:
        """Return whether the other end still listens. If it does not, `receive` soon ends the session."""
        with self._sending, _redis_errors():
            header = HEADER.pack(kind, self._frames_sent, self._bytes_passed_on)
            self._frames_sent += 1
            self._bytes_sent += len(payload)
            self._sent_at = time.monotonic()
            is_heard = bool(self._client.publish(self._outgoing.channel, header + payload))
        if not is_heard:
            self._give_up_at = min(self._give_up_at, time.monotonic() + LAST_FRAMES_SECONDS)
        return is_heard

    def acknowledge(self, size_bytes: int) -> None:
        """Report that so many bytes of the received payloads have been passed on, which makes room for as many."""
        self._bytes_passed_on += size_bytes
        self.send()

    def receive(self, seconds: float) -> Frame | None:
        """Wait for one frame. Call it at least once a second, because it also sends the heartbeats."""
        if time.monotonic() - self._sent_at >= HEARTBEAT_SECONDS:
            self.send()
        with _redis_errors():
            # get_message() alone would apply the short timeout to the rest of a frame that has begun to arrive.
            has_data = self._listener.connection.can_read(timeout=seconds)
            message = self._listener.get_message(timeout=CONSUMER_SECONDS) if has_data else None
        if (
            message is not None
            and message["type"] == "message"
            and message["channel"].decode() == self._incoming.channel
        ):
            self._give_up_at = time.monotonic() + SILENCE_SECONDS_MAX
            return self._unpack(message["data"])
        if not has_data and time.monotonic() >= self._give_up_at:
            raise SessionEnded(Ending.PEER_LOST)
        return None

    def join(self, group: str) -> int:
        """Return how many sessions of all processes are in the group now. Call it before the other end can send.

        Redis counts the subscribers of the group's channel, so a session leaves with its connection.
        """
        with _redis_errors():
            self._subscribe(_group_channel(group))
        return self.count(group)

    def count(self, group: str) -> int:
        with _redis_errors():
            return int(self._client.publish(_group_channel(group), b""))

    def close(self, ending: Ending | None = None) -> None:
        """Tell the other end the `ending`, if that is still possible."""
        if ending is not None:
            with suppress(SessionEnded):
                self.send(ending.encode(), Kind.END)
        self._listener.close()
        self._client.close()

    def _subscribe(self, channel: str) -> None:
        self._listener.subscribe(channel)
        if self._listener.get_message(timeout=CONSUMER_SECONDS) is None:
            raise redis.TimeoutError("the subscription was not confirmed")

    def _unpack(self, data: bytes) -> Frame:
        """Trust nothing in it: a node must not be able to fill the API's memory."""
        payload = data[HEADER.size :]
        try:
            kind_number, number, delivered = HEADER.unpack_from(data)
            kind = Kind(kind_number)
            if kind is Kind.END:
                raise SessionEnded(Ending(payload.decode()))
            if kind is Kind.SKIPPED:
                SKIPPED_COUNT.unpack(payload)
        except (struct.error, ValueError):
            raise SessionEnded(Ending.BAD_FRAME) from None
        if number != self._frames_received:
            raise SessionEnded(Ending.QUEUE_LOST, "a frame is missing")
        self._frames_received += 1
        self._bytes_received += len(payload)
        overruns = self._bytes_received - self._bytes_passed_on > self._incoming.window_bytes
        if overruns or not self.bytes_delivered <= delivered <= self._bytes_sent:
            raise SessionEnded(Ending.BAD_FRAME)
        self.bytes_delivered = delivered
        return Frame(kind, payload)


def _directions(node_id: int, session: str, kind: SessionKind) -> tuple[_Direction, _Direction]:
    is_serial = kind is SessionKind.SERIAL
    return (
        _Direction(input_channel(node_id, session), INPUT_WINDOW_BYTES if is_serial else SCREEN_INPUT_WINDOW_BYTES),
        _Direction(output_channel(node_id, session), OUTPUT_WINDOW_BYTES if is_serial else SCREEN_OUTPUT_WINDOW_BYTES),
    )


@contextmanager
def _redis_errors() -> Iterator[None]:
    try:
        yield
    except redis.exceptions.NoPermissionError as error:
        raise SessionEnded(Ending.QUEUE_FORBIDS, str(error)) from error
    except redis.RedisError as error:
        raise SessionEnded(Ending.QUEUE_LOST, str(error)) from error
