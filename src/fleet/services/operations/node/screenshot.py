"""A picture of a guest's display, from its node. fleet stores it nowhere."""

from contextlib import closing
from typing import Final

from fleet.ledger.records.instances import InstanceView
from fleet.model.console.screen_limits import PNG_END, PNG_SIGNATURE, SCREENSHOT_BYTES_MAX, SCREENSHOT_SECONDS
from fleet.model.errors import WorkerUnavailable
from fleet.queue.console import HEARTBEAT_SECONDS, ConsoleChannel, Ending, SessionEnded, SessionKind
from fleet.queue.questions import MALFORMED
from fleet.services.access.caller import Caller
from fleet.services.base.context import Context
from fleet.services.operations.node.attach import attach

ANSWER_SECONDS: Final = SCREENSHOT_SECONDS + 2
RECEIVE_SECONDS_MAX: Final = 15
INTERRUPTED: Final = "the screenshot did not arrive from the node in whole; try again"


def take_screenshot(ctx: Context, caller: Caller, instance: InstanceView, head: int) -> bytes:
    """Return a PNG, and audit that."""
    session = attach(ctx, caller, instance, SessionKind.SCREENSHOT, head=head, answer_seconds=ANSWER_SECONDS)
    with closing(session.channel) as channel:
        picture = _receive(ctx, channel)
    if not (picture.startswith(PNG_SIGNATURE) and picture.endswith(PNG_END)):  # Redis may have lost the last frame
        raise WorkerUnavailable(INTERRUPTED)
    return picture


def _receive(ctx: Context, channel: ConsoleChannel) -> bytes:
    picture = bytearray()
    deadline = ctx.elapsed() + RECEIVE_SECONDS_MAX
    try:
        while ctx.elapsed() < deadline:
            frame = channel.receive(HEARTBEAT_SECONDS)
            if frame is None or not frame.payload:
                continue
            picture += frame.payload
            if len(picture) > SCREENSHOT_BYTES_MAX:
                raise WorkerUnavailable(MALFORMED)
            channel.acknowledge(len(frame.payload))
    except SessionEnded as error:
        if error.ending is Ending.PORT_CLOSED:
            return bytes(picture)
    raise WorkerUnavailable(INTERRUPTED)
