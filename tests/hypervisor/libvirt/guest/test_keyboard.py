"""`fleet instance keys` and `screenshot`, through all daemons to the README's first guest."""

import io
import os
import string
import subprocess

import pytest
from PIL import Image

from fleet.trial.control_plane import command_path
from tests.libvirt_node import WORK_SECONDS_MAX, libvirt_node
from tests.servers import wait_until
from tests.support.guests.screen_text import screen_text, vga_font

pytestmark = [pytest.mark.system, pytest.mark.timeout(900)]

# Each fits one line of the screen.
LINES = (string.ascii_letters + string.digits, f"{string.punctuation} end")


def test_guest_reads_each_character_shows_it_and_reboots(host_packages, tmp_path):
    with libvirt_node(host_packages) as node:
        access = {"FLEET_URL": node.plane.url, "FLEET_KEY_FILE": str(node.plane.state / "admin.key")}
        environment = {**os.environ, **access, "XDG_CACHE_HOME": str(tmp_path)}

        def fleet(*words, stdin=b""):
            command = [command_path("fleet"), "instance", *words]
            done = subprocess.run(command, input=stdin, env=environment, capture_output=True, timeout=300, check=False)
            assert done.returncode == 0, done.stderr
            return done.stdout

        def text(png):
            return screen_text(Image.open(io.BytesIO(png)), vga_font(host_packages))

        def await_screen(wanted):
            screenshot = node.caller.instances.screenshot
            wait_until(lambda: wanted in text(screenshot("web")), seconds=WORK_SECONDS_MAX, what=wanted)

        uuid = node.start_tiny(host_packages, "web")
        await_screen("web:~#")

        fleet("keys", "web", "--text", "echo $((6*7));cat>/dev/null", "enter")
        await_screen("\n42")
        fleet("keys", "web", "--text", "-", stdin="".join(f"{line}\n" for line in LINES).encode())
        await_screen("\n".join(LINES))  # the terminal's echo

        fleet("screenshot", "web", str(tmp_path / "web.png"))
        assert (tmp_path / "web.png").stat().st_mode & 0o077 == 0
        for png in ((tmp_path / "web.png").read_bytes(), fleet("screenshot", "web", "-")):
            assert text(png).startswith(f"web\ninstance {uuid}\n")
            assert f"\n{LINES[0]}\n" in text(png)

        fleet("keys", "web", "ctrl-alt-del")
        wait_until(lambda: "Restarting system" in node.console_log("web"), seconds=WORK_SECONDS_MAX, what="the reboot")
