"""The node's side of attached consoles: one thread for each, between the guest's serial port and Redis.

A session works in turns, so its cost does not depend on how fast the guest writes. Each turn empties the port, because
libvirt would buffer without a limit. Output that the client is too slow for is dropped; the console log still has it.
"""

import threading
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass, field
from typing import Final

from fleet.hypervisor.contract import Hypervisor, SerialPort
from fleet.model.driver_errors import HypervisorError
from fleet.queue.console import SKIPPED_COUNT, ConsoleChannel, Ending, Kind, SessionEnded
from fleet.queue.questions import Message
from fleet.telemetry import get_logger

SESSIONS_MAX: Final = 32  # the admin may exceed it
SESSIONS_OF_NAMESPACE_MAX: Final = 8
TURN_SECONDS: Final = 0.05
TYPING_TURN_SECONDS: Final = 0.01
TYPING_SECONDS: Final = 0.25  # turns stay short for this long after a key, so that its echo is quick
INPUT_BYTES_PER_TURN: Final = 128  # about 115,200 baud
BACKLOG_BYTES_MAX: Final = 1024**2
TAKE_OVER_SECONDS: Final = 2.0
FORBIDDEN: Final = (
    "the node's Redis account may not publish console output; an operator must apply the rules of `fleet ctl redis-acl`"
)

_log = get_logger(__name__)


@dataclass(eq=False)
class _Seat:
    """The right to use one guest's port."""

    namespace: str  # of the caller
    taken_over: threading.Event = field(default_factory=threading.Event)
    vacated: threading.Event = field(default_factory=threading.Event)


class _TooMany(Exception):
    pass


class Consoles:
    """The sessions of one node. A new session for a guest replaces the old one, whose client may be gone."""

    def __init__(self, driver: Hypervisor, open_channel: Callable[[int, str], ConsoleChannel]) -> None:
        self._driver = driver
        self._open_channel = open_channel
        self._lock = threading.Lock()
        self._seats: dict[_Seat, str] = {}  # with the guest's uuid, until the session's thread has ended

    def attach(self, question: Message) -> Message:
        """Answer the question of `services/operations/node/attach.py`, and leave the session running."""
        try:
            self._begin(question)
        except _TooMany as limit:
            return {"limit": str(limit)}
        except SessionEnded as error:
            _log.warning("console.not_attached", instance=question["attach"], reason=error.detail)
            if error.ending is Ending.QUEUE_FORBIDS:
                return {"error": FORBIDDEN, "transient": False}
            return {"error": "the node's worker cannot reach the API through Redis", "transient": True}
        except HypervisorError as error:
            _log.warning("console.not_attached", instance=question["attach"], reason=error.detail)
            # The text of a connection error has libvirt's address, which is not for tenants.
            problem = "the node's libvirt does not answer" if error.transient else error.detail
            return {"error": problem, "transient": error.transient}
        return {}

    def _begin(self, question: Message) -> None:
        uuid = question["attach"]
        seat = _Seat(question["namespace"])
        with ExitStack() as on_error:
            predecessors = self._take_seat(seat, uuid, is_admin=question["is_admin"])
            on_error.callback(self._vacate, seat)
            channel = self._open_channel(question["node_id"], question["session"])
            on_error.callback(channel.close)
            if not channel.send():  # the API has stopped waiting, so the open session must stay
                raise SessionEnded(Ending.PEER_LOST)
            for predecessor in predecessors:
                predecessor.taken_over.set()
            deadline = time.monotonic() + TAKE_OVER_SECONDS
            for predecessor in predecessors:
                predecessor.vacated.wait(max(0.0, deadline - time.monotonic()))
            port = self._driver.open_serial_port(uuid)
            on_error.callback(port.close)
            threading.Thread(target=self._serve, args=(seat, channel, port), name="console", daemon=True).start()
            on_error.pop_all()

    def _take_seat(self, seat: _Seat, uuid: str, *, is_admin: bool) -> list[_Seat]:
        """Return the seats that it replaces. Those that should have left already count against the limits."""
        with self._lock:
            predecessors = [other for other, guest in self._seats.items() if guest == uuid]
            staying = [other for other in self._seats if other not in predecessors[-1:]]
            if sum(1 for other in staying if other.namespace == seat.namespace) >= SESSIONS_OF_NAMESPACE_MAX:
                raise _TooMany(f"the namespace has {SESSIONS_OF_NAMESPACE_MAX} consoles attached on this node")
            if len(staying) >= SESSIONS_MAX and not is_admin:
                raise _TooMany(f"the instance's node has {SESSIONS_MAX} consoles attached")
            self._seats[seat] = uuid
            return predecessors

    def _vacate(self, seat: _Seat) -> None:
        with self._lock:
            del self._seats[seat]
        seat.vacated.set()

    def _serve(self, seat: _Seat, channel: ConsoleChannel, port: SerialPort) -> None:
        ending = Ending.HYPERVISOR_LOST
        try:
            ending = _Session(channel, port, seat.taken_over).run()
        except SessionEnded as error:
            ending = error.ending
        except HypervisorError as error:
            _log.warning("console.lost", reason=error.detail)
        finally:
            channel.close(ending)
            port.close()
            self._vacate(seat)


class _Session:
    def __init__(self, channel: ConsoleChannel, port: SerialPort, taken_over: threading.Event) -> None:
        self._channel = channel
        self._port = port
        self._taken_over = taken_over
        self._input = bytearray()  # the channel's window limits it
        self._backlog = bytearray()
        self._skipped_bytes = 0  # dropped from the start of the backlog, and not yet reported
        self._port_is_open = True
        self._typing_until = 0.0

    def run(self) -> Ending:
        while not self._taken_over.is_set():
            if not self._port_is_open and not self._backlog:
                return Ending.PORT_CLOSED
            self._await_turn()
            if self._port_is_open:
                self._write_port()
                self._read_port()
            self._send_backlog()
        return Ending.TAKEN_OVER

    def _await_turn(self) -> None:
        """Gather input meanwhile."""
        began = time.monotonic()
        while True:
            is_typing = bool(self._input) or began < self._typing_until
            seconds = began + (TYPING_TURN_SECONDS if is_typing else TURN_SECONDS) - time.monotonic()
            frame = self._channel.receive(max(0.0, seconds))
            if frame is not None:
                self._input += frame.payload
            if frame is None or seconds <= 0:
                return

    def _write_port(self) -> None:
        if not self._input:
            return
        part = bytes(self._input[:INPUT_BYTES_PER_TURN])
        del self._input[: len(part)]
        self._port.write(part)
        self._channel.acknowledge(len(part))
        self._typing_until = time.monotonic() + TYPING_SECONDS

    def _read_port(self) -> None:
        output = self._port.read()
        if output is None:
            self._port_is_open = False
            return
        self._backlog += output
        excess = len(self._backlog) - BACKLOG_BYTES_MAX
        if excess > 0:
            del self._backlog[:excess]
            self._skipped_bytes += excess

    def _send_backlog(self) -> None:
        if self._skipped_bytes:
            if self._channel.room_bytes <= SKIPPED_COUNT.size:
                return
            self._channel.send(SKIPPED_COUNT.pack(self._skipped_bytes), Kind.SKIPPED)
            self._skipped_bytes = 0
        part = bytes(self._backlog[: self._channel.room_bytes])
        if part:
            del self._backlog[: len(part)]
            self._channel.send(part)
