"""A distribution's image as users run it: added, booted with a key and user data, and logged in to as the CLI says."""

from __future__ import annotations

import shlex
from pathlib import Path

import pytest

from tests.libvirt_node import libvirt_node
from tests.soak.debian_image import debian_image, debian_uefi_image
from tests.soak.node_commands import fleet, follow_console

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
@pytest.mark.parametrize(("release", "firmware"), [(12, "bios"), (13, "bios"), (13, "uefi")])
def test_debian_applies_key_and_user_data_and_accepts_login(
    host_packages: Path, tmp_path: Path, release: int, firmware: str
) -> None:
    image = debian_uefi_image(release) if firmware == "uefi" else debian_image(release)
    user_data = tmp_path / "user-data"
    user_data.write_text(USER_DATA)
    with libvirt_node(host_packages) as node:
        key = tmp_path / "key"
        node.host.run(["dropbearkey", "-t", "ed25519", "-f", key])
        shown = node.host.run(["dropbearkey", "-y", "-f", key]).stdout
        key.with_suffix(".pub").write_text(next(line for line in shown.splitlines() if line.startswith("ssh-ed25519")))

        fleet(node, "image", "add", "debian", image)  # fleet finds the firmware itself
        options = ["--cpus", "2", "--memory", "1G", "--disk", "4G", "--wait", "--wait-seconds", "10min"]
        made = fleet(
            node,
            *("instance", "create", "web", "--image", "debian", *options),
            *("--ssh-key", key.with_suffix(".pub"), "--user-data", user_data),
        )
        follow_console(node, "web", "USER-DATA-RAN")
        # The CLI prints the login command; dropbear's client takes the same arguments.
        [login] = [line.partition("ssh ")[2] for line in made.splitlines() if line.startswith("Log in: ssh ")]
        questions = (
            "hostname; cat /run/from-user-data; echo; cloud-init status --wait; df --output=size -BM / | tail -1; "
            "[ -d /sys/firmware/efi ] && echo uefi || echo bios"
        )
        answer = node.host.run(
            ["dbclient", "-y", "-y", "-i", key, *shlex.split(login), questions], timeout=LOGIN_SECONDS_MAX
        )
        host_name, written, status, size, booted_by = [line for line in answer.stdout.splitlines() if line.strip(".")]

        assert (host_name, written, booted_by) == ("web", "as asked", firmware)
        assert "status: done" in status
        assert int(size.strip(" M")) > 3500, "the file system did not grow to the size of the disk"
        fleet(node, "instance", "stop", "web", "--wait")
        assert "shut off" in node.host.run(["virsh", "list", "--all"]).stdout
        fleet(node, "instance", "delete", "web", "--wait")
