"""A real guest comes back from its snapshot as the same machine."""

from pathlib import Path

import pytest

from tests.libvirt_node import WORK_SECONDS_MAX, libvirt_node
from tests.servers import wait_until

pytestmark = pytest.mark.system


@pytest.mark.timeout(900)
def test_guest_has_the_mac_address_the_host_name_and_the_cloud_init_id_of_its_original(host_packages: Path) -> None:
    with libvirt_node(host_packages) as node:
        request = node.caller.request
        original = node.start_tiny(host_packages, "web")
        (mac,) = request("GET", "/instances/web")["mac_addresses"]
        request("PATCH", "/instances/web", {"name": "renamed"})
        node.finish(request("POST", "/instances/renamed/snapshots", {"name": "last"}))
        node.finish(request("DELETE", "/instances/renamed"))

        made = request("POST", "/instances/recreate", {"snapshot": "last"})

        node.finish(made)
        wait_until(lambda: "web:~# " in node.console_log("renamed"), seconds=WORK_SECONDS_MAX, what="the prompt")
        with node.attach("renamed") as terminal:
            terminal.expect(b"Ctrl-]")
            terminal.press(b"cat /sys/class/net/eth0/address /www/index.html\r")
            terminal.expect(mac.encode())
            terminal.expect(f"instance {original}".encode())
        assert made["uuid"] != original
        assert request("GET", "/instances/renamed")["mac_addresses"] == [mac]
