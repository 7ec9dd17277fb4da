"""The node's side of a screen: a pump between QEMU's VNC socket and Redis.

VNC does not survive a missing byte. So the pump reads the socket only while the channel's window has room. QEMU then
sends fewer pictures to a slow viewer, and the guest does not notice.
"""

import socket
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from fleet.queue.console import ConsoleChannel, Ending, SessionEnded
from fleet.time_limit import in_thread

FRAME_BYTES_MAX: Final = 256 * 1024  # half the window, so that one frame travels while the viewer gets another
RECEIVE_SECONDS: Final = 0.1


class ScreenPump:
    """Output has a thread of its own. `pause_after` gets the size of each frame, and returns seconds."""

    def __init__(self, screen: socket.socket, pause_after: Callable[[int], float]) -> None:
        self._screen = screen
        self._pause_after = pause_after
        self._input = bytearray()  # the channel's window limits it
        self._may_have_room = threading.Event()
        self._has_ended = threading.Event()

    def run(self, channel: ConsoleChannel, taken_over: threading.Event) -> Ending:
        output = in_thread("screen-output", lambda: self._send_output(channel))
        try:
            while not taken_over.is_set():
                if output.done():
                    output.result()
                    return Ending.PORT_CLOSED
                frame = channel.receive(RECEIVE_SECONDS)
                if frame is not None:
                    self._may_have_room.set()
                    self._input += frame.payload
                self._write_input(channel)
            return Ending.TAKEN_OVER
        finally:
            self._has_ended.set()
            self._may_have_room.set()
            with suppress(OSError):
                self._screen.shutdown(socket.SHUT_RDWR)  # closing alone would leave the reader waiting
            with suppress(SessionEnded):
                output.result()

    def close(self) -> None:
        self._screen.close()

    def _write_input(self, channel: ConsoleChannel) -> None:
        """It never waits, so the heartbeats continue while QEMU hangs."""
        if not self._input:
            return
        try:
            written_bytes = self._screen.send(self._input, socket.MSG_DONTWAIT)
        except OSError:  # QEMU's buffer is full, or the reader will see that the socket is closed
            return
        del self._input[:written_bytes]
        channel.acknowledge(written_bytes)

    def _send_output(self, channel: ConsoleChannel) -> None:
        """Return when QEMU has closed the socket."""
        while True:
            self._may_have_room.clear()
            if self._has_ended.is_set():
                return
            if channel.room_bytes <= 0:
                self._may_have_room.wait()
                continue
            try:
                output = self._screen.recv(min(channel.room_bytes, FRAME_BYTES_MAX))
            except OSError:  # QEMU has ended with unread input
                return
            if not output:
                return
            channel.send(output)
            self._has_ended.wait(self._pause_after(len(output)))
