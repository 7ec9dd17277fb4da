"""The node's side of consoles, screens, screenshots and typed keys: their seats, and a thread for each session."""

import threading
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import partial
from typing import Final, Protocol

from fleet.agent.console.keys import Typist
from fleet.agent.console.screen import ScreenPump
from fleet.agent.console.screenshot import PictureSender
from fleet.agent.console.serial_line import SerialLine
from fleet.hypervisor.contract import Hypervisor
from fleet.model.console.display import NoScreen
from fleet.model.domains.driver_errors import Fault, HypervisorError, refused
from fleet.queue.console import ConsoleChannel, Ending, SessionEnded, SessionKind
from fleet.queue.pace import ScreenRates
from fleet.queue.questions import ANSWERING_MAX, Message
from fleet.telemetry import get_logger

SESSIONS_MAX: Final = 32  # of each kind; the admin may exceed it
SESSIONS_OF_NAMESPACE_MAX: Final = 8
SCREENSHOTS_MAX: Final = 4  # each holds a whole picture, and one of the places for calls to QEMU
SCREENSHOTS_OF_NAMESPACE_MAX: Final = 3
# A session that waits for a hung QEMU holds one of the worker's threads for answers. Other questions need the rest.
# The seats of one namespace cannot fill this limit.
OPENING_MAX: Final = ANSWERING_MAX // 2
TAKE_OVER_SECONDS: Final = 2.0
FORBIDDEN: Final = (
    "the node's Redis account may not publish console output; an operator must apply the rules of `fleet ctl redis-acl`"
)
_COUNTED_AS: Final = {
    SessionKind.SERIAL: "consoles attached",
    SessionKind.SCREEN: "screens open",
    SessionKind.SCREENSHOT: "screenshots in progress",
    SessionKind.KEYS: "requests to type in progress",
}

_log = get_logger(__name__)


class _Session(Protocol):
    def run(self, channel: ConsoleChannel, taken_over: threading.Event) -> Ending: ...

    def close(self) -> None: ...


@dataclass(eq=False)
class _Seat:
    """The right to one session with a guest."""

    kind: SessionKind
    namespace: str  # of the caller
    taken_over: threading.Event = field(default_factory=threading.Event)
    vacated: threading.Event = field(default_factory=threading.Event)


class _TooMany(Exception):
    pass


class Consoles:
    """The sessions of one node.

    | a second session of a kind with one guest | |
    |---|---|
    | console, screen | replaces the first, whose client may be gone |
    | keys | is refused, so that two texts do not mix |
    | screenshot | runs beside the first |
    """

    def __init__(self, driver: Hypervisor, open_channel: Callable[[int, str, SessionKind], ConsoleChannel]) -> None:
        self._driver = driver
        self._open_channel = open_channel
        self._rates = ScreenRates()
        self._opening = threading.BoundedSemaphore(OPENING_MAX)
        self._lock = threading.Lock()
        self._seats: dict[_Seat, str] = {}  # with the guest's uuid, until the session's thread has ended

    def attach(self, question: Message) -> Message:
        """Answer the question of `services/operations/node/attach.py`, and leave the session running."""
        kind = next(kind for kind in SessionKind if kind in question)
        if not self._opening.acquire(blocking=False):
            return {"error": "too many consoles and screens of the node wait for their guests", "transient": True}
        try:
            return self._begin(question, kind)
        except _TooMany as limit:
            return {"limit": str(limit)}
        except SessionEnded as error:
            _log.warning("console.not_attached", instance=question[kind], reason=error.detail)
            if error.ending is Ending.QUEUE_FORBIDS:
                return {"error": FORBIDDEN, "transient": False}
            return {"error": "the node's worker cannot reach the API through Redis", "transient": True}
        except HypervisorError as error:
            _log.warning("console.not_attached", instance=question[kind], reason=error.detail)
            if error.fault is Fault.TIMED_OUT:
                return {"error": "the guest's QEMU or the node's libvirt does not answer", "transient": True}
            # The text of a connection error has libvirt's address, which is not for tenants.
            problem = "the node's libvirt does not answer" if error.transient else error.detail
            return {"error": problem, "transient": error.transient}
        finally:
            self._opening.release()

    def _begin(self, question: Message, kind: SessionKind) -> Message:
        uuid = question[kind]
        seat = _Seat(kind, question["namespace"])
        with ExitStack() as on_error:
            predecessors = self._take_seat(seat, uuid, may_exceed=question["may_exceed"])
            on_error.callback(self._vacate, seat)
            channel = self._open_channel(question["node_id"], question["session"], kind)
            on_error.callback(channel.close)
            if kind is not SessionKind.SCREEN:
                _take_over(predecessors, channel)
            if kind is SessionKind.KEYS and not all(other.vacated.is_set() for other in predecessors):
                raise refused("another request is typing on this guest; try again when it has ended")
            session = self._open(seat, question)
            if isinstance(session, NoScreen):
                return {"no_screen": session}
            on_error.callback(session.close)
            if kind is SessionKind.SCREEN:  # QEMU serves two at once, so a refused viewer need not end the open screen
                _take_over(predecessors, channel)
            threading.Thread(target=self._serve, args=(seat, channel, session), name="console", daemon=True).start()
            on_error.pop_all()
        return {}

    def _open(self, seat: _Seat, question: Message) -> _Session | NoScreen:
        uuid = question[seat.kind]
        if seat.kind is SessionKind.SCREENSHOT:
            picture = self._driver.screenshot(uuid, question["head"])
            return picture if isinstance(picture, NoScreen) else PictureSender(picture)
        if seat.kind is SessionKind.KEYS:
            keyboard = self._driver.open_keyboard(uuid)
            return keyboard if isinstance(keyboard, NoScreen) else Typist(keyboard, question["interval_ms"])
        if seat.kind is SessionKind.SERIAL:
            return SerialLine(self._driver.open_serial_port(uuid))
        screen = self._driver.open_screen(uuid)
        if isinstance(screen, NoScreen):
            return screen
        return ScreenPump(screen, partial(self._rates.spend, seat.namespace))

    def _take_seat(self, seat: _Seat, uuid: str, *, may_exceed: bool) -> list[_Seat]:
        """Return the seats that it replaces. Those that should have left already count against the limits."""
        counted = _COUNTED_AS[seat.kind]
        is_screenshot = seat.kind is SessionKind.SCREENSHOT
        of_namespace_max = SCREENSHOTS_OF_NAMESPACE_MAX if is_screenshot else SESSIONS_OF_NAMESPACE_MAX
        of_node_max = SCREENSHOTS_MAX if is_screenshot else SESSIONS_MAX
        with self._lock:
            seats = {other: guest for other, guest in self._seats.items() if other.kind is seat.kind}
            predecessors = [other for other, guest in seats.items() if guest == uuid and not is_screenshot]
            staying = [other for other in seats if other not in predecessors[-1:]]
            if sum(1 for other in staying if other.namespace == seat.namespace) >= of_namespace_max:
                raise _TooMany(f"the namespace has {of_namespace_max} {counted} on this node")
            if len(staying) >= of_node_max and not may_exceed:
                raise _TooMany(f"the instance's node has {of_node_max} {counted}")
            self._seats[seat] = uuid
            return predecessors

    def _vacate(self, seat: _Seat) -> None:
        with self._lock:
            del self._seats[seat]
        seat.vacated.set()

    def _serve(self, seat: _Seat, channel: ConsoleChannel, session: _Session) -> None:
        ending = Ending.HYPERVISOR_LOST
        try:
            ending = session.run(channel, seat.taken_over)
        except SessionEnded as error:
            ending = error.ending
        except HypervisorError as error:
            _log.warning("console.lost", reason=error.detail)
        finally:
            channel.close(ending)
            session.close()
            self._vacate(seat)


def _take_over(predecessors: list[_Seat], channel: ConsoleChannel) -> None:
    """Ask the earlier sessions to end, and give them a moment for it."""
    if not channel.send():  # the API has stopped waiting, so the open session must stay
        raise SessionEnded(Ending.PEER_LOST)
    for predecessor in predecessors:
        predecessor.taken_over.set()
    deadline = time.monotonic() + TAKE_OVER_SECONDS
    for predecessor in predecessors:
        predecessor.vacated.wait(max(0.0, deadline - time.monotonic()))
