"""Pressing a guest's keys, one press at a time. So the typing ends with its request, and it is known how far it came.

| frame | from | meaning |
|---|---|---|
| key codes, a byte each | API | press these keys together |
| their acknowledgement | worker | the guest has had its time for them |
| a sentence | worker | why the press has failed; the session ends |
"""

from typing import Final

from fleet.ledger.records.instances import InstanceView
from fleet.model.console.keyboard import TYPING_SECONDS_MAX, KeyPress
from fleet.model.errors import Conflict
from fleet.queue.console import HEARTBEAT_SECONDS, Ending, SessionEnded, SessionKind
from fleet.services.access.caller import Caller
from fleet.services.base.context import Context
from fleet.services.operations.node.attach import attach
from fleet.services.operations.node.node_queries import ERROR_CHARACTERS_MAX

ANSWER_SECONDS: Final = 10


class Typing:
    """Holds the guest's keyboard until `close`. The audit has that keys were sent, but neither which nor how many."""

    def __init__(self, ctx: Context, caller: Caller, instance: InstanceView, interval_ms: int) -> None:
        session = attach(
            ctx, caller, instance, SessionKind.KEYS, interval_ms=interval_ms, answer_seconds=ANSWER_SECONDS
        )
        self._ctx = ctx
        self._channel = session.channel
        self._deadline = ctx.elapsed() + TYPING_SECONDS_MAX
        self._pressed = 0

    def press(self, keys: KeyPress) -> None:
        delivered_bytes = self._channel.bytes_delivered + len(keys)
        try:
            self._channel.send(bytes(keys))
            while self._channel.bytes_delivered < delivered_bytes:
                if self._ctx.elapsed() >= self._deadline:
                    raise self.interrupted(f"its {TYPING_SECONDS_MAX} s are over, because the guest's node is busy")
                frame = self._channel.receive(HEARTBEAT_SECONDS)
                if frame is not None and frame.payload:
                    raise self.interrupted(frame.payload[:ERROR_CHARACTERS_MAX].decode(errors="replace"))
        except SessionEnded as error:
            raise self.interrupted("the connection to the node's worker was lost") from error
        self._pressed += 1

    def interrupted(self, cause: str) -> Conflict:
        """Never a 503: clients repeat those, and would type the beginning twice."""
        return Conflict(f"the typing has stopped after {self._pressed} key presses: {cause}", pressed=self._pressed)

    def close(self) -> None:
        self._channel.close(Ending.DETACHED)
