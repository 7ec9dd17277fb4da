"""One of three hosts loses a real Ceph, and its guest restarts by itself. The guest writes until it is ended."""

import re
import time
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.libvirt_node import NODE, joined_node, libvirt_node
from tests.servers import free_port, wait_until
from tests.support.guests.numbered_blocks import NumberedBlocks
from tests.support.guests.ssh_guest import SshGuest, new_key

pytestmark = [pytest.mark.soak, pytest.mark.timeout(1800)]

SETTINGS = {"NODE_STORAGE_POOLS": "vms=rbd:vms@ceph", "CEPH_FLEET_ID": "brokenhost"}
GOAL_SECONDS = 240


def test_guest_leaves_a_host_that_has_lost_ceph(ceph, hosts_folder):
    working = Path(ceph.node_settings()["CEPH_CONFIG_FILE"]).read_text()
    own_file = hosts_folder / "ceph.conf"
    own_file.write_text(working)
    with ExitStack() as stack:
        settings = {**SETTINGS, "CEPH_CONFIG_FILE": str(own_file)}
        node = stack.enter_context(libvirt_node(ceph.packages, ceph=ceph, settings=settings))
        caller = node.caller
        files = {"path": str(ceph.packages / "vmlinuz"), "initrd_path": str(ceph.packages / "initramfs")}
        caller.request("POST", "/images", {"name": "tiny", **files})
        for name, value in {
            "SCHEDULER_TARGET_LOAD": 0,
            "RECOVERY_PACE": "fast",
            "AUTO_LEAVE_BROKEN_HOST": True,
        }.items():
            caller.request("PUT", f"/admin/config/{name}", {"value": value})
        key = new_key(hosts_folder)
        keys = [key.with_suffix(".pub").read_text().strip()]
        caller.instances.create("db", image="tiny", cpus=1, memory_mb=128, disk_gb=1, pool="vms", ssh_keys=keys).wait()
        for name in ("host-b", "host-c"):
            state = node.host.state.with_name(name)
            stack.enter_context(joined_node(node.plane, ceph.packages, state, SETTINGS, ceph=ceph))

        def shown():
            return caller.request("GET", "/instances/db")

        db = SshGuest(shown, key, multiplexed=True)
        blocks = NumberedBlocks(db.run, [])
        blocks.start(pause_seconds=1)

        # Only new clients read the file. The guest keeps its connection, and would be a second writer.
        own_file.write_text(re.sub(r"(127\.0\.0\.1):\d+", rf"\1:{free_port()}", working))
        began = time.monotonic()
        wait_until(lambda: shown()["offline_pools"] == ["vms"], seconds=GOAL_SECONDS, what="the mark")
        print(f"marked after {time.monotonic() - began:.0f} s")
        written = blocks.advance()
        wait_until(lambda: shown()["node"] != NODE, seconds=2 * GOAL_SECONDS, what="the restart")
        print(f"restarted after {time.monotonic() - began:.0f} s; the goal is {GOAL_SECONDS} s")

        db.connect()
        assert blocks.moment() >= written
        assert (shown()["state"], shown()["offline_pools"]) == ("running", [])
        own_file.write_text(working)

        def is_online():
            return not caller.request("GET", f"/nodes/{NODE}")["metrics"]["storage_pools"]["vms"]["offline"]

        wait_until(is_online, seconds=GOAL_SECONDS, what="the pool's return")
        node.finish(caller.request("POST", "/instances/db/migrate", {"node": NODE}))
