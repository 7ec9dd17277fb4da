"""`fleet instance console --attach` in a terminal, and a viewer of the screen, through all daemons to a real guest."""

from pathlib import Path

import pytest

from tests.libvirt_node import WORK_SECONDS_MAX, LibvirtNode, libvirt_node
from tests.servers import wait_until
from tests.support.guests.screen_text import screen_text, vga_font
from tests.support.guests.vnc_viewer import viewing
from tests.support.programs.terminal import Terminal

pytestmark = [pytest.mark.system, pytest.mark.timeout(900)]


def attached(node: LibvirtNode) -> Terminal:
    terminal = node.attach("web")
    terminal.expect(b"Ctrl-]")
    # Only the guest's shell can know the sum; the echo has the formula.
    terminal.press(b"echo sum=$((40 + 2))\r")
    terminal.expect(b"sum=42")
    return terminal


def test_terminal_reaches_guest_until_it_stops(host_packages: Path) -> None:
    font = vga_font(host_packages)
    with libvirt_node(host_packages) as node:
        node.start_tiny(host_packages, "web")

        with attached(node) as first, attached(node) as second:
            first.expect(b"another connection has taken the console over")
            assert first.exit_code() == 1

            with viewing(node.plane.url, node.caller.token(), "web") as viewer:  # it has a seat of its own
                viewer.await_picture(lambda picture: "web:~#" in screen_text(picture, font))
                viewer.type("q")  # a starved guest could lose some of many keys
                viewer.await_picture(lambda picture: "web:~# q" in screen_text(picture, font))

            second.press(b"while :; do echo flood$((1 + 1)); done\r")
            second.expect(b"flood2\r\n" * 200)
            second.press(b"\x03")
            second.expect(b"web:~# ")
            second.press(b"echo kept=$((6 * 7))\r")
            second.expect(b"kept=42")
            wait_until(lambda: "kept=42" in node.console_log("web"), seconds=WORK_SECONDS_MAX, what="the log has it")

            node.host.kill_libvirtd()
            second.expect(b"has lost its connection to libvirt")
            assert second.exit_code() == 1

        with attached(node) as third:
            third.press(b"poweroff\r")
            third.expect(b"the guest has stopped")
            assert third.exit_code() == 0
            assert third.is_restored
