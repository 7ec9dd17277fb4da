"""`python -P fork_server.py DAEMON`: import a daemon once, and fork a process for each start.

`forked_daemons.py` is the client. Each request is a line of JSON on stdin, and its answer a line on stdout:

| request | answer |
|---|---|
| `start`: arguments, environment, folder and log | the pid |
| `poll`: a pid | the exit code as `subprocess` gives it, or null while the process runs |

When stdin ends, the server kills the daemons that still run. It also serves earlier releases.
"""

import gc
import importlib
import json
import os
import pkgutil
import signal
import sys
import tempfile
import threading
from contextlib import suppress
from typing import Any


def import_routes() -> None:
    """sf-api imports its routes late, because it first sets a variable that prometheus_client reads on import.

    The few modules that need that library are left to the forked process.
    """
    sys.modules["prometheus_client"] = None
    importlib.import_module("fleet.bootstrap")
    for package in map(importlib.import_module, ("fleet.api", "fleet.api.routers")):
        for module in pkgutil.iter_modules(package.__path__, f"{package.__name__}."):
            with suppress(ModuleNotFoundError):
                importlib.import_module(module.name)
    del sys.modules["prometheus_client"]
    # Else each worker of each API would import these at its start.
    for library in ("anyio._backends._asyncio", "uvloop", "wsgiref.simple_server"):
        importlib.import_module(library)


def serve() -> dict[str, Any]:
    """Answer requests. Only a forked process returns, with the request that started it."""
    exit_codes: dict[int, int | None] = {}
    for request in map(json.loads, sys.stdin):
        if "start" in request:
            pid = os.fork()
            if pid == 0:
                os.setpgid(0, 0)
                return request["start"]
            os.setpgid(pid, pid)  # in both processes, as a shell does, because either may run first
            exit_codes[pid] = None
            answer = pid
        else:
            pid = request["poll"]
            if exit_codes[pid] is None:
                ended, status = os.waitpid(pid, os.WNOHANG)
                exit_codes[pid] = os.waitstatus_to_exitcode(status) if ended else None
            answer = exit_codes[pid]
        with suppress(BrokenPipeError):  # the client was killed
            os.write(sys.stdout.fileno(), f"{json.dumps([request['number'], answer])}\n".encode())
    for pid, exit_code in exit_codes.items():
        if exit_code is None:
            os.killpg(pid, signal.SIGKILL)
    os._exit(0)


def redirect(descriptor: int, path: str, flags: int) -> None:
    opened = os.open(path, flags)
    os.dup2(opened, descriptor)
    os.close(opened)


def main(name: str) -> int:
    inherited = set(os.environ)
    daemon = importlib.import_module(f"daemons.{name}")
    if name == "api":
        import_routes()
    if name == "resources":
        importlib.import_module("fleet.bootstrap")  # the ledger, which it imports late if it has a DATABASE_URL
    set_by_imports = {key: value for key, value in os.environ.items() if key not in inherited}
    assert threading.active_count() == 1, "an import has started a thread, which would not survive the fork"
    gc.freeze()

    start = serve()

    redirect(sys.stdin.fileno(), os.devnull, os.O_RDONLY)
    for stream in (sys.stdout, sys.stderr):
        redirect(stream.fileno(), start["log"], os.O_WRONLY | os.O_APPEND)
    os.chdir(start["folder"])
    os.environ.clear()
    os.environ.update(set_by_imports | start["environment"])
    tempfile.tempdir = None
    sys.argv = [f"sf-{name}", *start["arguments"]]
    return daemon.main()


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
