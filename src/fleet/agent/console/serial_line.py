"""The node's side of an attached console, between the guest's serial port and Redis.

A session works in turns, so its cost does not depend on how fast the guest writes. Each turn empties the port, because
libvirt would buffer without a limit. Output that the client is too slow for is dropped; the console log still has it.
"""

import threading
import time
from typing import Final

from fleet.hypervisor.contract import SerialPort
from fleet.queue.console import SKIPPED_COUNT, ConsoleChannel, Ending, Kind

TURN_SECONDS: Final = 0.05
TYPING_TURN_SECONDS: Final = 0.01
TYPING_SECONDS: Final = 0.25  # turns stay short for this long after a key, so that its echo is quick
INPUT_BYTES_PER_TURN: Final = 128  # about 115,200 baud
BACKLOG_BYTES_MAX: Final = 1024**2


class SerialLine:
    def __init__(self, port: SerialPort) -> None:
        self._port = port
        self._input = bytearray()  # the channel's window limits it
        self._backlog = bytearray()
        self._skipped_bytes = 0  # dropped from the start of the backlog, and not yet reported
        self._port_is_open = True
        self._typing_until = 0.0

    def run(self, channel: ConsoleChannel, taken_over: threading.Event) -> Ending:
        while not taken_over.is_set():
            if not self._port_is_open and not self._backlog:
                return Ending.PORT_CLOSED
            self._await_turn(channel)
            if self._port_is_open:
                self._write_port(channel)
                self._read_port()
            self._send_backlog(channel)
        return Ending.TAKEN_OVER

    def close(self) -> None:
        self._port.close()

    def _await_turn(self, channel: ConsoleChannel) -> None:
        """Gather input meanwhile."""
        began = time.monotonic()
        while True:
            is_typing = bool(self._input) or began < self._typing_until
            seconds = began + (TYPING_TURN_SECONDS if is_typing else TURN_SECONDS) - time.monotonic()
            frame = channel.receive(max(0.0, seconds))
            if frame is not None:
                self._input += frame.payload
            if frame is None or seconds <= 0:
                return

    def _write_port(self, channel: ConsoleChannel) -> None:
        if not self._input:
            return
        part = bytes(self._input[:INPUT_BYTES_PER_TURN])
        del self._input[: len(part)]
        self._port.write(part)
        channel.acknowledge(len(part))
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

    def _send_backlog(self, channel: ConsoleChannel) -> None:
        if self._skipped_bytes:
            if channel.room_bytes <= SKIPPED_COUNT.size:
                return
            channel.send(SKIPPED_COUNT.pack(self._skipped_bytes), Kind.SKIPPED)
            self._skipped_bytes = 0
        part = bytes(self._backlog[: channel.room_bytes])
        if part:
            del self._backlog[: len(part)]
            channel.send(part)
