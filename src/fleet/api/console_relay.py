"""Carries one attached console or screen between its WebSocket and Redis. See docs/reference/console-protocol.md."""

import asyncio
import json
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final, NamedTuple, NoReturn

import anyio
from anyio.to_thread import run_sync
from starlette import status
from starlette.types import Message
from starlette.websockets import WebSocket, WebSocketDisconnect

from fleet.model.errors import DatabaseUnavailable
from fleet.queue.console import SKIPPED_COUNT, ConsoleChannel, Ending, Frame, Kind, SessionEnded
from fleet.queue.pace import Pace
from fleet.services.access.authentication import CACHE_SECONDS

RECEIVE_SECONDS: Final = 0.25
KEY_CHECK_SECONDS: Final = 0.8 * CACHE_SECONDS  # early enough that no key press waits for the check
MESSAGE_PAUSE_SECONDS: Final = 0.005  # limits the frames that one client can cause
SCREEN_BURST_SECONDS: Final = 0.1  # a key and the request for its picture are several messages
STALL_SECONDS_MAX: Final = 60
CLOSE_SECONDS_MAX: Final = 2

# The close frames. A reason has at most 123 bytes, and names no node.
CLOSINGS: Final = {
    Ending.PORT_CLOSED: (status.WS_1000_NORMAL_CLOSURE, "the guest has stopped, or has moved to another node"),
    Ending.TAKEN_OVER: (4001, "another connection has taken the console over"),
    Ending.KEY_ENDED: (4002, "the key was revoked or has expired, or the guest has lost its tag"),
    Ending.READER_STALLED: (4003, f"the client has read nothing for {STALL_SECONDS_MAX} s"),
    Ending.DATABASE_LOST: (4004, "the key cannot be checked, because the database does not answer"),
    Ending.HYPERVISOR_LOST: (4005, "the node's worker has lost its connection to libvirt"),
    Ending.PEER_LOST: (4006, "the node's worker has stopped or does not answer"),
    Ending.QUEUE_LOST: (4007, "the connection through Redis was interrupted"),
    Ending.QUEUE_FORBIDS: (4008, "a Redis account has lost the right to carry consoles"),
}
MALFORMED: Final = (status.WS_1011_INTERNAL_ERROR, "the node's worker sent a malformed frame")


class ScreenPauses(NamedTuple):
    """Each function gets the size of a frame, and returns seconds."""

    after_input: Callable[[int], float]
    after_output: Callable[[int], float]


class ConsoleRelay:
    """Four tasks; the first that raises SessionEnded ends all. Redis calls run in the session's own threads."""

    def __init__(
        self,
        websocket: WebSocket,
        channel: ConsoleChannel,
        key_is_valid: Callable[[], bool],
        pauses: ScreenPauses | None = None,  # None: a serial console
    ) -> None:
        self._pauses = pauses
        self._input_pace = Pace(0 if pauses is None else SCREEN_BURST_SECONDS)
        self._websocket = websocket
        self._channel = channel
        self._key_is_valid = key_is_valid
        self._threads = anyio.CapacityLimiter(3)  # one receives, one sends, one acknowledges
        self._output: asyncio.Queue[Frame | Ending] = asyncio.Queue()  # the channel's window limits it
        self._has_room = asyncio.Event()
        self._key_valid_until = 0.0
        self._ending: Ending | None = None

    async def run(self, subprotocol: str | None) -> Ending:
        """Accept the WebSocket and relay until the session ends. Then close the channel and the WebSocket."""
        try:
            async with anyio.create_task_group() as tasks:

                async def until_ended(work: Callable[[], Awaitable[None]]) -> None:
                    try:
                        await work()
                    except SessionEnded as error:
                        self._ending = self._ending or error.ending
                        tasks.cancel_scope.cancel()

                await until_ended(lambda: self._accept(subprotocol))
                if self._ending is None:
                    for work in (self._read_client, self._read_node, self._write_client, self._watch_key):
                        tasks.start_soon(until_ended, work)
        finally:
            ending = self._ending or Ending.API_STOPPED
            with anyio.CancelScope(shield=True):
                await run_sync(self._channel.close, ending, limiter=self._threads)
        code, reason = CLOSINGS.get(ending, MALFORMED)
        if ending not in {Ending.DETACHED, Ending.API_STOPPED}:  # else it is closed already
            with anyio.move_on_after(CLOSE_SECONDS_MAX), suppress(SessionEnded):
                await self._send({"type": "websocket.close", "code": code, "reason": reason})
        return ending

    async def _accept(self, subprotocol: str | None) -> None:
        await self._send({"type": "websocket.accept", "subprotocol": subprotocol})
        if subprotocol is not None:  # its refusals are accepted too, so the handshake says nothing
            await self._send({"type": "websocket.send", "text": json.dumps({"type": "attached"})})

    async def _read_client(self) -> NoReturn:
        while True:
            message = await self._websocket.receive()
            if message["type"] == "websocket.disconnect":
                restarts = message["code"] == status.WS_1012_SERVICE_RESTART
                raise SessionEnded(Ending.API_STOPPED if restarts else Ending.DETACHED)
            data = message.get("bytes") or (message.get("text") or "").encode()
            while data:
                while self._channel.room_bytes <= 0:
                    self._has_room.clear()
                    await self._has_room.wait()
                await self._require_key()
                part = data[: self._channel.room_bytes]
                data = data[len(part) :]
                await run_sync(self._channel.send, part, limiter=self._threads)
                if self._pauses is not None:
                    await anyio.sleep(self._pauses.after_input(len(part)))
            await anyio.sleep(self._input_pace.spend(MESSAGE_PAUSE_SECONDS))

    async def _read_node(self) -> None:
        """Never waits for the client, so that Redis holds nothing back and the heartbeats continue."""
        try:
            while True:
                frame = await run_sync(self._channel.receive, RECEIVE_SECONDS, limiter=self._threads)
                if frame is None:
                    continue
                self._has_room.set()
                if frame.payload or self._output.empty():  # an empty one only makes the writer report progress
                    self._output.put_nowait(frame)
        except SessionEnded as error:
            self._output.put_nowait(error.ending)  # after the guest's last words

    async def _write_client(self) -> NoReturn:
        reported_bytes = 0
        while True:
            frame = await self._output.get()
            if isinstance(frame, Ending):
                raise SessionEnded(frame)
            await self._require_key()
            if frame.kind is Kind.SKIPPED:
                [skipped_bytes] = SKIPPED_COUNT.unpack(frame.payload)
                await self._notify("skipped", skipped_bytes)
            elif frame.payload:
                await self._send({"type": "websocket.send", "bytes": frame.payload})
            if frame.payload:
                if self._pauses is not None:
                    await anyio.sleep(self._pauses.after_output(len(frame.payload)))
                await run_sync(self._channel.acknowledge, len(frame.payload), limiter=self._threads)
            if self._channel.bytes_delivered > reported_bytes:
                reported_bytes = self._channel.bytes_delivered
                await self._notify("written", reported_bytes)

    async def _watch_key(self) -> NoReturn:
        while True:
            await anyio.sleep(KEY_CHECK_SECONDS)
            await self._check_key()

    async def _require_key(self) -> None:
        """No byte passes on an older check than a request may use, so none does once a revocation has answered."""
        if time.monotonic() >= self._key_valid_until:
            await self._check_key()

    async def _check_key(self) -> None:
        read_at = time.monotonic()
        try:
            is_valid = await run_sync(self._key_is_valid)
        except DatabaseUnavailable as error:
            raise SessionEnded(Ending.DATABASE_LOST) from error
        if not is_valid:
            raise SessionEnded(Ending.KEY_ENDED)
        self._key_valid_until = read_at + CACHE_SECONDS

    async def _notify(self, kind: str, size_bytes: int) -> None:
        await self._send({"type": "websocket.send", "text": json.dumps({"type": kind, "bytes": size_bytes})})

    async def _send(self, message: Message) -> None:
        try:
            with anyio.fail_after(STALL_SECONDS_MAX):
                await self._websocket.send(message)
        except TimeoutError:
            raise SessionEnded(Ending.READER_STALLED) from None
        except (WebSocketDisconnect, OSError, RuntimeError):  # uvicorn raises the last after a missed ping
            raise SessionEnded(Ending.DETACHED) from None
