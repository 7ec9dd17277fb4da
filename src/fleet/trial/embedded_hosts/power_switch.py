"""The power switch of the embedded hosts. As a program it is their fence agent, with the options `state` and `plug`."""

import json
import os
import shlex
import signal
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

import psutil

from fleet.trial.embedded_hosts import machine
from fleet.trial.embedded_hosts.nodes import NAMES, POWERED_OFF

SWITCH_SECONDS_MAX: Final = 15.0
AGENT: Final = "fence-agent"
FENCE_FILE: Final = "fence.json"
DAEMONS: Final = ("sf-worker", "sf-resources")
STATUS_OFF: Final = 2


def switch(state: Path, host: str, *, on: bool) -> bool:
    """Ask the cluster in `state` to switch a host. False: it does not react."""
    marker = state / "hosts" / host / POWERED_OFF
    if on:
        marker.unlink(missing_ok=True)
    else:
        marker.touch()
    deadline = time.monotonic() + SWITCH_SECONDS_MAX
    while is_on(state, host) != on:
        if time.monotonic() > deadline:
            return False
        time.sleep(0.05)
    return True


def freeze(state: Path, host: str, *, frozen: bool) -> bool:
    """Suspend or resume the daemons of a host, whose guests keep running. False: it runs no daemon."""
    try:
        processes = psutil.Process(int((state / f"pid/{host}.pid").read_text())).children(recursive=True)
    except (FileNotFoundError, psutil.NoSuchProcess):
        return False
    has_daemon = False
    for process in processes:
        with suppress(psutil.NoSuchProcess):
            if any(Path(argument).name in DAEMONS for argument in process.cmdline()[:3]):
                process.send_signal(signal.SIGSTOP if frozen else signal.SIGCONT)
                has_daemon = True
    return has_daemon


def is_on(state: Path, host: str) -> bool:
    if (state / f"pid/{host}.pid").exists():
        return True
    try:
        os.close(machine.lock(state / "hosts" / host, 0))  # its init outlives the process in the pid file
    except BlockingIOError:
        return True
    return False


def write_fence_file(state: Path) -> Path:
    agent = state / AGENT
    agent.write_text(f"#!/bin/sh\nexec {shlex.join([sys.executable, '-m', __name__])}\n")
    agent.chmod(0o700)
    entries = {name: {"agent": str(agent), "options": {"state": str(state), "plug": name}} for name in NAMES}
    (state / FENCE_FILE).write_text(json.dumps({"nodes": entries}, indent=2) + "\n")
    return state / FENCE_FILE


def main() -> int:
    options = dict(line.split("=", 1) for line in sys.stdin.read().splitlines())
    state = Path(options["state"])
    host = options["plug"]
    if options["action"] == "status":
        return 0 if is_on(state, host) else STATUS_OFF
    if options["action"] not in {"on", "off"}:
        return 1
    return 0 if switch(state, host, on=options["action"] == "on") else 1


if __name__ == "__main__":
    sys.exit(main())
