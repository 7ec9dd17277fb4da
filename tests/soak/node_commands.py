"""The command line, as the admin of a `LibvirtNode` types it."""

import os
import shlex
import subprocess
import threading
from pathlib import Path

import pytest

from fleet.trial.control_plane import command_path
from tests.libvirt_node import LibvirtNode

BOOT_SECONDS_MAX = 1500  # a minute on a quiet machine; without KVM a busy one takes many times as long


def follow_console(node: LibvirtNode, name: str, text: str) -> None:
    """Follow the guest's console until it has a line with this text."""
    command = [command_path("fleet"), "instance", "console", name, "--follow"]
    seen = []
    with subprocess.Popen(command, env=admin(node), stdout=subprocess.PIPE, text=True, errors="replace") as console:
        alarm = threading.Timer(BOOT_SECONDS_MAX, console.kill)
        alarm.start()
        try:
            assert console.stdout is not None
            for line in console.stdout:
                print(line, end="")  # with -s, this tells a slow boot from a hanging one
                seen.append(line)
                if text in line:
                    return
            pytest.fail(f"the console never said {text!r}:\n{''.join(seen)[-4000:]}")
        finally:
            alarm.cancel()
            console.kill()


def admin(node: LibvirtNode) -> dict[str, str]:
    return {**os.environ, "FLEET_URL": node.plane.url, "FLEET_KEY_FILE": str(node.plane.state / "admin.key")}


def fleet(node: LibvirtNode, *words: str | Path) -> str:
    """Run a command as the admin, and return what it printed."""
    done = subprocess.run(
        [command_path("fleet"), *map(str, words)],
        env=admin(node),
        capture_output=True,
        text=True,
        timeout=BOOT_SECONDS_MAX + 60,
        check=False,
    )
    assert done.returncode == 0, f"fleet {shlex.join(map(str, words))}: {done.stdout}{done.stderr}"
    return done.stdout
