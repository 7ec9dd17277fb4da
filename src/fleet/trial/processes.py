"""Child processes that end with the command, even if it is killed, and the signals that stop a command."""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from fleet.trial import die_with_parent

STOP_SECONDS_MAX: Final = 10.0
LOG_LINES_SHOWN: Final = 25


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
                [sys.executable, "-I", "-S", die_with_parent.__file__, str(os.getpid()), *command],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env=self._environment,
                start_new_session=True,  # Ctrl-C reaches only this process, which stops the children in order
            )
        (self._state / f"pid/{name}.pid").write_text(f"{self.children[name].pid}\n")

    def kill(self, name: str) -> None:
        child = self.children.pop(name)
        child.kill()
        child.wait(STOP_SECONDS_MAX)
        (self._state / f"pid/{name}.pid").unlink(missing_ok=True)

    def wait_until(self, goal: str, ready: Callable[[], object], seconds: float) -> None:
        """Poll `ready`. Raises `StartFailed` if a child ends or the time runs out."""
        deadline = time.monotonic() + seconds
        while not ready():
            for name, child in self.children.items():
                if (code := child.poll()) is not None:
                    cause = f"was ended by signal {-code}" if code < 0 else f"ended with exit code {code}"
                    raise StartFailed(f"{name} {cause}.{self._log_tail(name)}")
            if time.monotonic() > deadline:
                logs = "".join(map(self._log_tail, self.children))
                raise StartFailed(f"timed out after {seconds:.0f} s waiting until {goal}.{logs}")
            time.sleep(0.05)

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

    def _log_tail(self, name: str) -> str:
        log = self._state / f"log/{name}.log"
        try:
            lines = log.read_text(errors="replace").splitlines()[-LOG_LINES_SHOWN:] or ["(empty)"]
        except OSError as error:
            lines = [f"(unreadable: {error})"]
        return f"\nThe end of {log}:" + "".join(f"\n    {line[:400]}" for line in lines)
