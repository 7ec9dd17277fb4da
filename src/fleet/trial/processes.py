"""Child processes that end with the command, even if it is killed, and the signals that stop a command."""

import math
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

import psutil

from fleet.cli.printing.output import abridge
from fleet.trial import die_with_parent

STOP_SECONDS_MAX: Final = 10.0
START_SECONDS_MAX: Final = 600.0  # for each step
STALLED_SECONDS_MAX: Final = 60.0
USUAL_SECONDS: Final = 5.0  # after this time, poll less often and look at the processes
NOTE_SECONDS: Final = 20.0
POLL_SECONDS: Final = 0.05
SLOW_POLL_SECONDS: Final = 0.5
LOG_LINES_SHOWN: Final = 25
LATE_LOG_LINES_SHOWN: Final = 3
NAMES_SHOWN_MAX: Final = 5
WORKING: Final = frozenset(
    {psutil.STATUS_RUNNING, psutil.STATUS_DISK_SLEEP}
)  # running includes waiting for a processor


class StartFailed(Exception):
    """A process did not start, or ended unexpectedly."""


@contextmanager
def interrupt_on_signals(*, deferred: bool = False) -> Iterator[list[int]]:
    """Yield the list of received stop signals. Unless `deferred`, the first raises `KeyboardInterrupt`.

    Later signals never interrupt the clean-up.
    """
    received: list[int] = []

    def handle(number: int, _frame: object) -> None:
        first = not received
        received.append(number)
        with suppress(OSError):  # not through `sys.stderr`, which may be in the middle of a write
            os.write(2, b"stopping\n" if first else b"still cleaning up\n")
        if first and not deferred:
            raise KeyboardInterrupt

    numbers = [signal.SIGINT, signal.SIGTERM]
    if signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:  # `nohup` ignores it
        numbers.append(signal.SIGHUP)
    previous = {number: signal.signal(number, handle) for number in numbers}
    try:
        yield received
    finally:
        for number, handler in previous.items():
            signal.signal(number, handler)


def _activities(pid: int) -> list[tuple[str, str]]:
    """Return the name and the state of a process, and those of its descendants."""
    family = []
    with suppress(psutil.Error):
        parent = psutil.Process(pid)
        family = [parent, *parent.children(recursive=True)]
    activities: list[tuple[str, str]] = []
    for process in family:
        with suppress(psutil.Error):  # it has just ended
            # A daemon's main thread sleeps while another thread waits for the disk.
            states = (psutil.Process(thread.id).status() for thread in process.threads())
            state = next((state for state in states if state in WORKING), process.status())
            activities.append((process.name(), state))
    return activities


def _dying_with_parent(command: Sequence[str]) -> list[str]:
    return [sys.executable, "-I", "-S", die_with_parent.__file__, str(os.getpid()), *command]


class Processes:
    """Keeps logs in `state`/log and pids in `state`/pid. Use the main thread: children die with the starting thread."""

    def __init__(self, state: Path, environment: Mapping[str, str]) -> None:
        self._state = state
        self._environment = environment
        self.children: dict[str, subprocess.Popen[bytes]] = {}
        for folder in ("log", "pid"):
            (state / folder).mkdir(parents=True, exist_ok=True)

    def start(self, name: str, command: Sequence[str]) -> None:
        with (self._state / f"log/{name}.log").open("ab") as log:
            self.children[name] = subprocess.Popen(
                _dying_with_parent(command),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env=self._environment,
                start_new_session=True,  # Ctrl-C reaches only this process, which stops the children in order
            )
        (self._state / f"pid/{name}.pid").write_text(f"{self.children[name].pid}\n")

    def output(self, name: str, command: Sequence[str], seconds: float) -> str:
        """Run a command that may wait for the children. Raises `StartFailed` if it fails, or if a child ends."""
        with tempfile.TemporaryFile("w+") as output, tempfile.TemporaryFile("w+", errors="replace") as errors:
            with subprocess.Popen(
                _dying_with_parent(command),
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=errors,
                env=self._environment,
            ) as process:
                try:
                    self.wait_until(f"{name} ends", lambda: process.poll() is not None, seconds)
                finally:
                    process.kill()
            if process.returncode != 0:
                errors.seek(0)
                lines = errors.read().splitlines()[-LOG_LINES_SHOWN:]
                raise StartFailed("\n    ".join([f"{name} ended with exit code {process.returncode}.", *lines]))
            output.seek(0)
            return output.read()

    def kill(self, name: str) -> None:
        child = self.children.pop(name)
        child.kill()
        child.wait(STOP_SECONDS_MAX)
        (self._state / f"pid/{name}.pid").unlink(missing_ok=True)

    def wait_until(self, goal: str, ready: Callable[[], object], seconds: float) -> None:
        """Poll `ready`. Raises `StartFailed` if a child ends or the time runs out."""
        deadline = time.monotonic() + seconds
        while not ready():
            self.require_running()
            if time.monotonic() > deadline:
                logs = "".join(map(self._log_tail, self.children))
                raise StartFailed(f"timed out after {seconds:.0f} s waiting until {goal}.{logs}")
            time.sleep(POLL_SECONDS)

    def await_start(
        self,
        goal: str,
        late: Callable[[], Mapping[str, str]],
        progress: Callable[[str], None],
        *,
        idle_seconds: float = 0.0,
    ) -> None:
        """Poll `late`, which returns what has not reached the goal yet, each with the child that is to get it there.

        A busy machine is slow but not broken, so only time without progress counts towards `STALLED_SECONDS_MAX`.
        Progress is that less is late, or that one of those children runs or waits for a processor or a disk.
        `idle_seconds` is the time that they must spend without such progress, as between periodic probes.
        """
        stalled_max = STALLED_SECONDS_MAX + idle_seconds
        started = time.monotonic()
        next_note = NOTE_SECONDS
        stalled = 0.0
        fewest = math.inf
        while waiting := late():
            self.require_running()
            waited = time.monotonic() - started
            children = sorted(set(waiting.values()))
            problem = f"{abridge(sorted(waiting), NAMES_SHOWN_MAX)} to {goal}"
            if len(waiting) < fewest:
                fewest = len(waiting)
                stalled = 0.0
            if stalled >= stalled_max or waited >= START_SECONDS_MAX:
                cause = "nothing is happening" if stalled >= stalled_max else "the machine may be too busy"
                details = "".join(map(self._where_it_stands, children))
                raise StartFailed(f"gave up after waiting {waited:.0f} s for {problem}; {cause}.{details}")
            if waited >= next_note:
                progress(f"still waiting for {problem} ({waited:.0f} s; load average {os.getloadavg()[0]:.0f})")
                next_note = waited + NOTE_SECONDS
            if waited < USUAL_SECONDS:
                time.sleep(POLL_SECONDS)
                continue
            time.sleep(SLOW_POLL_SECONDS)
            states = {state for name in children for _, state in _activities(self.children[name].pid)}
            if states.isdisjoint(WORKING):
                stalled += SLOW_POLL_SECONDS

    def _where_it_stands(self, name: str) -> str:
        """A host writes to its own log only when a service ends. Each of its daemons has a log `HOST-DAEMON`."""
        processes = ", ".join(f"{program} ({state})" for program, state in _activities(self.children[name].pid))
        logs = [name, *sorted(log.stem for log in self._state.glob(f"log/{name}-*.log"))]
        tails = "".join(self._log_tail(log, LATE_LOG_LINES_SHOWN) for log in logs)
        return f"\nThe processes of {name}: {processes}{tails}"

    def require_running(self) -> None:
        for name, child in self.children.items():
            if (code := child.poll()) is not None:
                cause = f"was ended by signal {-code}" if code < 0 else f"ended with exit code {code}"
                raise StartFailed(f"{name} {cause}.{self._log_tail(name)}")

    def stop(self, *, seconds: float = STOP_SECONDS_MAX) -> list[str]:
        """Stop all children, the first one last because the others need it. Return those that had to be killed."""
        killed = []
        names = list(self.children)
        for group in (names[1:], names[:1]):
            for name in group:
                self.children[name].terminate()  # not its process group: it stops its own workers in order
            deadline = time.monotonic() + seconds
            for name in reversed(group):
                child = self.children.pop(name)
                try:
                    child.wait(max(0.0, deadline - time.monotonic()))
                except subprocess.TimeoutExpired:
                    killed.append(name)
                with suppress(ProcessLookupError, PermissionError, subprocess.TimeoutExpired):
                    os.killpg(child.pid, signal.SIGKILL)
                    child.wait(STOP_SECONDS_MAX)
                (self._state / f"pid/{name}.pid").unlink(missing_ok=True)
        return killed

    def _log_tail(self, name: str, count: int = LOG_LINES_SHOWN) -> str:
        log = self._state / f"log/{name}.log"
        try:
            lines = log.read_text(errors="replace").splitlines()[-count:] or ["(empty)"]
        except OSError as error:
            lines = [f"(unreadable: {error})"]
        return f"\nThe end of {log}:" + "".join(f"\n    {line[:400]}" for line in lines)
