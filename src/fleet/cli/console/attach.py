"""`fleet instance console --attach`: connects standard input and output to a guest's serial port."""

import json
import os
import threading
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from queue import Empty, Queue, SimpleQueue
from typing import Any, Final

from websockets.exceptions import ConnectionClosed
from websockets.frames import CloseCode
from websockets.sync.client import ClientConnection

from fleet.cli.console.escape_key import DEFAULT_ESCAPE, EscapeKey
from fleet.cli.console.terminal import STDERR, STDIN, STDOUT, raw_terminal, write_all
from fleet.cli.console.websocket import open_websocket
from fleet.cli.instances.state_text import describe_state, state_advice
from fleet.cli.outcome import CliRefusal
from fleet.cli.printing.output import note
from fleet.cli.session import CliContext
from fleet.client import Unreachable

READ_BYTES: Final = 1024
# More would only wait in buffers, with the answers to pings and the closing behind it.
UNWRITTEN_BYTES_MAX: Final = 2048
READS_AHEAD_MAX: Final = 1024  # the escape key works behind a paste of this many reads
LAST_KEYS_SECONDS: Final = 1.0
QUIET_SECONDS: Final = 3.0
POLL_SECONDS: Final = 0.25
NO_ANSWER: Final = "the guest has not answered; it may still be booting. Without --attach, you see its earlier output"


def attach_terminal(cli: CliContext, instance: Mapping[str, Any], escape: EscapeKey) -> None:
    with open_websocket(cli, f"/instances/{instance['uuid']}/console") as websocket:
        try:
            with raw_terminal():
                if os.isatty(STDIN):
                    _tell(_greeting(instance, escape))
                _Bridge(websocket, escape.byte).run()
        except ConnectionClosed as closed:
            _explain(closed, cli.api.url)


def _greeting(instance: Mapping[str, Any], escape: EscapeKey) -> str:
    name = instance["name"]
    advice = state_advice(instance)
    if advice:
        return f"attached to {name}, which is {describe_state(instance)}; {escape.name} ends the connection\r\n{advice}"
    other = " (--escape sets another key)" if escape == DEFAULT_ESCAPE else ""
    return f"attached to {name}; Enter shows its prompt, and {escape.name} ends the connection{other}"


def _tell(text: str) -> None:
    """Like `note`, for a terminal in raw mode."""
    write_all(STDERR, f"note: {text}\r\n".encode())


def _explain(closed: ConnectionClosed, url: str) -> None:
    """Only the end of the guest is no error: the user may have typed `poweroff`."""
    frame = closed.rcvd
    if frame is None:
        raise Unreachable(f"the connection to {url} was lost") from None
    if frame.code == CloseCode.NORMAL_CLOSURE:
        note(frame.reason)
        return
    reason = "the API is shutting down" if frame.code == CloseCode.SERVICE_RESTART else frame.reason
    raise CliRefusal({"detail": f"the console was closed: {reason}"}) from None


class _Bridge:
    """Reading, sending and printing each have a thread, so that the escape key works while another is stuck."""

    def __init__(self, websocket: ClientConnection, escape: bytes) -> None:
        self._websocket = websocket
        self._escape = escape
        self._input: Queue[bytes] = Queue(READS_AHEAD_MAX)
        self._outcome: SimpleQueue[Exception | None] = SimpleQueue()
        self._progress = threading.Condition()
        self._read_bytes = 0
        self._written_bytes = 0  # to the serial port, as the API reports
        self._input_is_done = threading.Event()

    def run(self) -> None:
        """Return after the escape key, or when the input has ended and the guest is quiet."""
        for work in (self._read_input, self._send_input, self._print_output):
            threading.Thread(target=self._report_error, args=(work,), daemon=True).start()
        error = self._await_outcome()
        if error is not None:
            raise error

    def _await_outcome(self) -> Exception | None:
        """A signal that arrives just before a wait does not interrupt it, so its handler runs only when that ends."""
        while True:
            with suppress(Empty):
                return self._outcome.get(timeout=POLL_SECONDS)

    def _report_error(self, work: Callable[[], None]) -> None:
        try:
            work()
        except Exception as error:  # noqa: BLE001 - `run` raises it again
            self._outcome.put(error)

    def _read_input(self) -> None:
        is_terminal = os.isatty(STDIN)
        while data := os.read(STDIN, READ_BYTES):
            keys = data.partition(self._escape)[0] if is_terminal else data  # a pipe may carry any byte
            if keys:
                self._read_bytes += len(keys)
                self._input.put(keys)
            if keys != data:
                self._await_written(self._read_bytes, LAST_KEYS_SECONDS)
                self._outcome.put(None)
                return
        self._await_written(self._read_bytes)
        self._input_is_done.set()

    def _send_input(self) -> None:
        sent_bytes = 0
        with suppress(ConnectionClosed):  # the printing thread reports it, after the last output
            while True:
                data = self._input.get()
                sent_bytes += len(data)
                self._await_written(sent_bytes - UNWRITTEN_BYTES_MAX)
                self._websocket.send(data)

    def _await_written(self, size_bytes: int, seconds: float | None = None) -> None:
        with self._progress:
            self._progress.wait_for(lambda: self._written_bytes >= size_bytes, seconds)

    def _print_output(self) -> None:
        busy_at = time.monotonic()
        is_silent = True
        while True:
            try:
                message = self._websocket.recv(POLL_SECONDS)
            except TimeoutError:
                if time.monotonic() - busy_at < QUIET_SECONDS:
                    continue
                if is_silent and self._written_bytes:
                    _tell(NO_ANSWER)
                    is_silent = False
                if self._input_is_done.is_set():
                    break
            else:
                self._show(message)
                if isinstance(message, bytes):
                    is_silent = False
                busy_at = time.monotonic()
        self._outcome.put(None)

    def _show(self, message: bytes | str) -> None:
        if isinstance(message, bytes):
            write_all(STDOUT, message)
            return
        notice = json.loads(message)
        if notice["type"] == "written":
            with self._progress:
                self._written_bytes = notice["bytes"]
                self._progress.notify_all()
        elif notice["type"] == "skipped":
            _tell(f"{notice['bytes']} bytes of output were skipped, because they were read too slowly")
