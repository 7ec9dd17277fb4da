"""Daemon processes that come from a fork server, because the imports take most of a daemon's start.

Each daemon of each release has its own server, so that no daemon profits from the imports of another.
Tests of `fleet run`, of the playbooks and of the start itself run the installed commands.
"""

import atexit
import functools
import itertools
import json
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Mapping
from pathlib import Path

from tests.servers import STOP_SECONDS_MAX, wait_until
from tests.support.programs import fork_server


class ForkServer:
    def __init__(self, daemon: str, environment: Mapping[str, str]) -> None:
        self._process = subprocess.Popen(
            [sys.executable, "-P", fork_server.__file__, daemon],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            env=environment,
            cwd="/",
            start_new_session=True,  # Ctrl-C must reach only the tests, which then stop their daemons
        )
        self._numbers = itertools.count()
        self._lock = threading.Lock()

    def ask(self, **request: object) -> int | None:
        with self._lock:
            number = next(self._numbers)
            print(json.dumps({"number": number, **request}), file=self._process.stdin, flush=True)
            # A test's timeout can leave the answer to an earlier request unread.
            for answered, answer in map(json.loads, self._process.stdout):
                if answered == number:
                    return answer
        raise ChildProcessError(f"{self._process.args} has ended; see the captured stderr")

    def close(self) -> None:
        self._process.communicate(timeout=STOP_SECONDS_MAX)


@functools.cache
def _server_of(daemon: str, interpreter_variables: frozenset[tuple[str, str]]) -> ForkServer:
    server = ForkServer(daemon, dict(interpreter_variables))
    atexit.register(server.close)
    return server


class ForkedDaemon:
    """A running `sf-NAME` that appends its output to `log`. Its methods are those of `subprocess.Popen`."""

    def __init__(self, name: str, *arguments: str | Path, environment: Mapping[str, str], log: Path) -> None:
        self.name = name
        self.returncode: int | None = None
        # An interpreter reads these variables only when it starts. PYTHONPATH selects the release.
        read_at_start = ("PYTHON", "LD_", "LANG", "LC_", "TZ")
        variables = frozenset((key, value) for key, value in environment.items() if key.startswith(read_at_start))
        self._server = _server_of(name, variables)
        log.touch()
        start = {
            "arguments": list(map(str, arguments)),
            "environment": dict(environment),
            "folder": str(Path.cwd()),
            "log": str(log.resolve()),
        }
        self.pid = self._server.ask(start=start)

    def poll(self) -> int | None:
        if self.returncode is None:
            self.returncode = self._server.ask(poll=self.pid)
        return self.returncode

    def wait(self, timeout: float = STOP_SECONDS_MAX) -> int:
        try:
            wait_until(lambda: self.poll() is not None, seconds=timeout, what=f"the end of sf-{self.name}")
        except TimeoutError:
            raise subprocess.TimeoutExpired(f"sf-{self.name}", timeout) from None
        return self.returncode

    def send_signal(self, number: int) -> None:
        # The server reaps a process only in a poll, so the pid cannot belong to another process yet.
        if self.poll() is None:
            os.kill(self.pid, number)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)

    def kill_group(self) -> None:
        """Also kill the API's workers, which would outlive their parent for a moment."""
        if self.poll() is None:
            os.killpg(self.pid, signal.SIGKILL)
