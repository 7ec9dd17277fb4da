"""Forks the worker processes of sf-api and replaces those that die or hang.

Each worker writes one byte per second into a pipe. The parent kills a silent worker; a worker stops if the pipe closes.
"""

import os
import select
import signal
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from socket import socket
from typing import Final, NoReturn

from fleet.telemetry import get_logger

SILENCE_SECONDS_MAX: Final = 30.0
START_SECONDS_MAX: Final = 60.0
STOP_SECONDS_MAX: Final = 25.0
POLL_SECONDS: Final = 0.2
BACKOFF_SECONDS_MAX: Final = 15.0
STABLE_SECONDS: Final = 5.0
"""A worker that ran for this long is replaced without a delay."""

_log = get_logger(__name__)


@dataclass(slots=True)
class _Slot:
    number: int
    listener: socket
    pid: int = 0
    pipe: int = -1
    start_at: float = 0.0
    heartbeat_at: float = 0.0
    ready: bool = False
    backoff_seconds: float = 0.0


class WorkerPool:
    """Runs `work(socket, heartbeat)` in one process per socket."""

    def __init__(self, sockets: list[socket], work: Callable[[socket, Callable[[], bool]], None]) -> None:
        self._slots = [_Slot(number, listener) for number, listener in enumerate(sockets)]
        self._work = work

    def run(self, stop: threading.Event, *, ready: Callable[[], None], alive: Callable[[], None]) -> None:
        """Supervise until `stop` is set. Each round calls `alive`, and `ready` if all workers serve."""
        try:
            while not stop.is_set():
                for slot in self._slots:
                    if slot.pid:
                        self._check(slot)
                    if not slot.pid and time.monotonic() >= slot.start_at:
                        self._start(slot)
                running = {slot.pipe: slot for slot in self._slots if slot.pid}
                for pipe in select.select(list(running), [], [], POLL_SECONDS)[0]:
                    if os.read(pipe, 4096):
                        running[pipe].heartbeat_at = time.monotonic()
                        running[pipe].ready = True
                    else:
                        time.sleep(0.02)  # the worker is exiting
                alive()
                if all(slot.ready for slot in self._slots):
                    ready()
        finally:
            self._stop()

    def _start(self, slot: _Slot) -> None:
        slot.pipe, write_end = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        slot.pid = os.fork()
        if slot.pid == 0:
            self._run_child(slot, write_end)
        os.close(write_end)
        slot.start_at = slot.heartbeat_at = time.monotonic()

    def _run_child(self, slot: _Slot, pipe: int) -> NoReturn:
        def heartbeat() -> bool:
            try:
                os.write(pipe, b".")
            except OSError as error:
                return isinstance(error, BlockingIOError)
            return True

        try:
            for other in self._slots:
                if other is not slot:
                    other.listener.close()
                if other.pipe >= 0:
                    os.close(other.pipe)
            self._work(slot.listener, heartbeat)
            os._exit(0)
        except BaseException as error:  # noqa: BLE001  # a child must never return into its parent's code
            _log.error("api.worker_broke", worker=slot.number, exc_info=error)
        finally:
            os._exit(1)

    def _check(self, slot: _Slot) -> None:
        now = time.monotonic()
        pid, status = os.waitpid(slot.pid, os.WNOHANG)
        limit = SILENCE_SECONDS_MAX if slot.ready else START_SECONDS_MAX
        if pid:
            stable = now - slot.start_at >= STABLE_SECONDS
            delay = 0.0 if stable else min(BACKOFF_SECONDS_MAX, max(1.0, slot.backoff_seconds * 2))
            code = os.waitstatus_to_exitcode(status)
            _log.error("api.worker_ended", worker=slot.number, pid=pid, exit_code=code, again_in_seconds=delay)
            os.close(slot.pipe)
            slot.pid = 0
            slot.pipe = -1
            slot.ready = False
            slot.start_at = now + delay
            slot.backoff_seconds = delay
        elif now - slot.heartbeat_at > limit:
            _log.error("api.worker_hangs", worker=slot.number, pid=slot.pid, silent_seconds=limit)
            os.kill(slot.pid, signal.SIGKILL)
            slot.heartbeat_at = now

    def _stop(self) -> None:
        for slot in self._slots:
            # While the parent holds a socket, the kernel queues connections that no worker will accept.
            slot.listener.close()
            if slot.pid:
                os.kill(slot.pid, signal.SIGTERM)
        deadline = time.monotonic() + STOP_SECONDS_MAX
        for slot in (slot for slot in self._slots if slot.pid):
            while not os.waitpid(slot.pid, os.WNOHANG)[0]:
                if time.monotonic() > deadline:
                    _log.error("api.worker_killed", worker=slot.number, pid=slot.pid)
                    os.kill(slot.pid, signal.SIGKILL)
                time.sleep(0.02)
            os.close(slot.pipe)
