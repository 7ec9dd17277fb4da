"""The node's side of a screenshot. The picture travels in a session, because an answer would reach Redis's disk."""

import threading
import time
from typing import Final

from fleet.queue.console import HEARTBEAT_SECONDS, ConsoleChannel, Ending

SEND_SECONDS_MAX: Final = 30.0


class PictureSender:
    """Sends the PNG as fast as the window allows. `PORT_CLOSED` marks its end."""

    def __init__(self, picture: bytes) -> None:
        self._unsent = memoryview(picture)

    def run(self, channel: ConsoleChannel, taken_over: threading.Event) -> Ending:
        deadline = time.monotonic() + SEND_SECONDS_MAX
        while self._unsent:
            if time.monotonic() >= deadline:
                return Ending.READER_STALLED
            part = self._unsent[: channel.room_bytes]
            if part:
                self._unsent = self._unsent[len(part) :]
                channel.send(bytes(part))
            else:
                channel.receive(HEARTBEAT_SECONDS)
        return Ending.PORT_CLOSED

    def close(self) -> None:
        """It holds nothing but memory."""
