"""A distribution's image as users run it: added, booted with a key and user data, and logged in to as the CLI says."""

from __future__ import annotations

import os
import shlex
import subprocess
import threading
from pathlib import Path

import pytest

from fleet.trial.control_plane import command_path
from tests.libvirt_node import LibvirtNode, libvirt_node
from tests.soak.debian_image import debian_image

CREATE_SECONDS_MAX = 600
BOOT_SECONDS_MAX = 1500  # a minute on a quiet machine; without KVM a busy one takes many times as long
LOGIN_SECONDS_MAX = 300
USER_DATA = """#cloud-config
locale: C.UTF-8
ssh_genkeytypes: [ed25519]
write_files:
  - path: /run/from-user-data
    content: as asked
runcmd:
  - echo USER-DATA-RAN >/dev/ttyS0
"""


@pytest.mark.timeout(3600)
def test_debian_applies_key_and_user_data_and_accepts_login(host_packages: Path, tmp_path: Path) -> None:
    image = debian_image()
    user_data = tmp_path / "user-data"
    user_data.write_text(USER_DATA)
    with libvirt_node(host_packages) as node:
        key = tmp_path / "key"
        node.host.run(["dropbearkey", "-t", "ed25519", "-f", key])
        shown = node.host.run(["dropbearkey", "-y", "-f", key]).stdout
        key.with_suffix(".pub").write_text(next(line for line in shown.splitlines() if line.startswith("ssh-ed25519")))

        fleet(node, "image", "add", "debian-13", image)
        options = ["--cpus", "2", "--memory", "1G", "--disk", "4G", "--wait", "--wait-seconds", "10min"]
        made = fleet(
            node,
            *("instance", "create", "web", "--image", "debian-13", *options),
            *("--ssh-key", key.with_suffix(".pub"), "--user-data", user_data),
        )
        follow_console(node, "USER-DATA-RAN")
        # The CLI prints the login command; dropbear's client takes the same arguments.
        [login] = [line.partition("ssh ")[2] for line in made.splitlines() if line.startswith("Log in: ssh ")]
        questions = (
            "hostname; cat /run/from-user-data; echo; cloud-init status --wait; df --output=size -BM / | tail -1"
        )
        answer = node.host.run(
            ["dbclient", "-y", "-y", "-i", key, *shlex.split(login), questions], timeout=LOGIN_SECONDS_MAX
        )
        host_name, written, status, size = [line for line in answer.stdout.splitlines() if line.strip(".")]

        assert (host_name, written) == ("web", "as asked")
        assert "status: done" in status
        assert int(size.strip(" M")) > 3500, "the file system did not grow to the size of the disk"
        fleet(node, "instance", "stop", "web", "--wait")
        assert "shut off" in node.host.run(["virsh", "list", "--all"]).stdout
        fleet(node, "instance", "delete", "web", "--wait")


def follow_console(node: LibvirtNode, text: str) -> None:
    """Follow the guest's console until it has a line with this text."""
    command = [command_path("fleet"), "instance", "console", "web", "--follow"]
    seen = []
    with subprocess.Popen(command, env=admin(node), stdout=subprocess.PIPE, text=True, errors="replace") as console:
        alarm = threading.Timer(BOOT_SECONDS_MAX, console.kill)
        alarm.start()
        try:
            assert console.stdout is not None
            for line in console.stdout:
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
        timeout=CREATE_SECONDS_MAX + 60,
        check=False,
    )
    assert done.returncode == 0, f"fleet {shlex.join(map(str, words))}: {done.stdout}{done.stderr}"
    return done.stdout
