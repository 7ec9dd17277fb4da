"""A real node with a Ceph pool of its own, and what its admin does there."""

import json
import os
import signal
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from fleet.trial.control_plane import command_path
from tests.libvirt_node import DAEMONS, NODE, WORK_SECONDS_MAX, LibvirtNode, libvirt_node
from tests.servers import wait_until
from tests.support.guests.ssh_guest import SshGuest, new_key
from tests.support.storage.ceph import Ceph

POOL = "vms"


def until(condition: Callable[[], object], what: str) -> None:
    wait_until(condition, seconds=WORK_SECONDS_MAX, what=what, poll_seconds=0.5)


def pool_settings(ceph_pool: str) -> dict[str, str]:
    return {"NODE_STORAGE_POOLS": f"{POOL}=rbd:{ceph_pool}@ceph", "NODE_DISK_RESERVATION_GB": "0"}


class CephNode:
    def __init__(self, node: LibvirtNode, ceph: Ceph, ceph_pool: str) -> None:
        self.node = node
        self.caller = node.caller
        self.instances = node.caller.instances
        self.ceph = ceph
        self.ceph_pool = ceph_pool

    def prepare(self) -> None:
        self.ctl("set-config", "CPU_OVERCOMMIT_RATIO", "100")
        files = {"path": str(self.ceph.packages / "vmlinuz"), "initrd_path": str(self.ceph.packages / "initramfs")}
        self.caller.request("POST", "/images", {"name": "tiny", **files})
        self.await_pool()

    def await_pool(self, node: str = NODE) -> None:
        def is_measured() -> bool:
            pools = (self.shown(node)["metrics"] or {}).get("storage_pools", {})
            return bool(pools.get(POOL, {}).get("total_gb"))

        until(is_measured, f"the pool of {node}")

    def create(self, name: str, **fields: Any) -> Any:
        """Without an image, the guest stays in its BIOS, and costs little."""
        return self.instances.create(name, **{"cpus": 1, "memory_mb": 32, "disk_gb": 1, "pool": POOL, **fields})

    def boot(self, name: str) -> SshGuest:
        """Start a guest with the data disk `data`."""
        key = new_key(self.node.host.state.parent)
        keys = [key.with_suffix(".pub").read_text().strip()]
        disks = [{"name": "data", "size_gb": 1, "pool": POOL}]
        self.create(name, image="tiny", memory_mb=128, ssh_keys=keys, data_disks=disks).wait()
        return SshGuest(lambda: self.caller.request("GET", f"/instances/{name}"), key, multiplexed=True)

    def shown(self, node: str = NODE) -> Any:
        return self.caller.request("GET", f"/nodes/{node}")

    def halted_guests(self) -> list[str]:
        """Return the sentences of their conditions."""
        conditions = self.caller.request("GET", "/attention")["conditions"]
        return [condition["sentence"] for condition in conditions if condition["kind"] == "guest_halted"]

    def images_of(self, *parts: str) -> list[str]:
        """Return the RBD images that have any of these parts in their names."""
        names = self.ceph.run("rbd", "ls", self.ceph_pool).split()
        return [f"{self.ceph_pool}/{name}" for name in names if any(part in name for part in parts)]

    def ctl(self, *words: str, check: bool = True) -> Any:
        command = [command_path("fleet"), "--json", "ctl", *words, "--config", self.node.plane.state / "config"]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        assert done.returncode == 0 or (done.stdout and not check), done.stdout + done.stderr
        return json.loads(done.stdout)

    def differences(self) -> list[tuple[str, str]]:
        return sorted((row["name"], row["difference"]) for row in self.ctl("audit-domains", check=False)["items"])

    def restart_daemons(self) -> None:
        """Kill them, and wait until their successors have sent a sample."""
        old = self.node.host.pids()
        for name in DAEMONS:
            os.kill(old[name], signal.SIGKILL)
        until(lambda: all(self.node.host.pids().get(name, old[name]) != old[name] for name in DAEMONS), "new daemons")
        sampled_at = self.shown()["sample_at"]
        until(lambda: self.shown()["sample_at"] != sampled_at, "a new sample")


@contextmanager
def ceph_node(ceph: Ceph) -> Iterator[CephNode]:
    ceph_pool = ceph.new_pool()
    with libvirt_node(ceph.packages, ceph=ceph, settings=pool_settings(ceph_pool)) as node:
        site = CephNode(node, ceph, ceph_pool)
        site.prepare()
        yield site
        print(node.logs())  # a fixture does not see the failure of its test
