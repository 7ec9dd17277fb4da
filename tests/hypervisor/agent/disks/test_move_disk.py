"""A real guest writes numbered blocks while its root disk moves, and its worker or QEMU is killed at each step."""

import os
import signal
from contextlib import closing
from itertools import product
from pathlib import Path

import pytest

from fleet.ledger.checks.verify import verify
from fleet.ledger.db.database import Database
from fleet.storage.home import VARIABLES
from fleet.trial.control_plane import command_path
from tests.hypervisor.libvirt_driver import marked_pool
from tests.libvirt_node import WORK_SECONDS_MAX, LibvirtNode, libvirt_node
from tests.servers import wait_until
from tests.support.guests.numbered_blocks import NumberedBlocks
from tests.support.guests.ssh_guest import SshGuest, new_key
from tests.support.scale.sizes import sized

pytestmark = [pytest.mark.system, pytest.mark.timeout(1800)]

PAUSED = ("worker_before_pivot", "worker_after_pivot", "worker_after_source_set_aside")
POINTS = (
    "worker_before_hypervisor_move_disk",
    "worker_after_mirror_begun",
    "worker_after_disk_copied",
    "worker_after_switch_recorded",
    *PAUSED,
    "worker_after_hypervisor_move_disk",
    "worker_after_disk_located",
    "worker_after_hypervisor_discard_spare",
    "worker_after_settle_move_disk",
)
SAMPLE = [("worker_after_pivot", "worker"), ("worker_after_hypervisor_move_disk", "qemu")]
KILLS = sized(
    {"sample": SAMPLE}, soak={victim: list(product(POINTS, [victim])) for victim in ("worker", "qemu", "both")}
)


class WritingGuest:
    def __init__(self, node: LibvirtNode, packages: Path, folder: Path) -> None:
        self.node = node
        self.folder = folder
        self.pools = {"default": node.host.state / "instances", "bulk": folder / "bulk"}
        files = {"path": str(packages / "vmlinuz"), "initrd_path": str(packages / "initramfs")}
        node.caller.request("POST", "/images", {"name": "tiny", **files})
        key = new_key(folder)
        keys = [key.with_suffix(".pub").read_text().strip()]
        node.caller.instances.create("db", image="tiny", cpus=1, memory_mb=128, disk_gb=1, ssh_keys=keys).wait()
        self.guest = SshGuest(lambda: node.caller.request("GET", "/instances/db"), key, multiplexed=True)
        self.blocks = NumberedBlocks(self.guest.run, ())
        self.blocks.start()

    def move(self, point=None, victim=None):
        [pool] = self.pools.keys() - {self.guest.shown()["pool"]}
        acknowledged = self.blocks.advance()
        if point:
            (self.folder / f"{point}.go").unlink()
            (self.folder / point).unlink(missing_ok=True)
        accepted = self.node.caller.instances.move_disk("db", "root", pool=pool)
        if point:
            wait_until((self.folder / point).exists, seconds=WORK_SECONDS_MAX, what=point)
            if point in PAUSED:
                assert self._state() == "paused"
            else:
                acknowledged = self.blocks.advance()
            self._kill(victim)
            (self.folder / f"{point}.go").touch()
        self.node.finish(accepted.raw)

        if victim == "both":
            wait_until(lambda: self.guest.shown()["state"] == "stopped", seconds=WORK_SECONDS_MAX, what="the report")
            self.node.caller.instances.start("db").wait()
        if victim in {"qemu", "both"}:
            self.guest.connect()
        else:
            acknowledged = self.blocks.stop()
        present = self.blocks.moment()
        assert present >= acknowledged
        self._assert_only_in(pool)
        self.blocks.start(present)

    def _kill(self, victim):
        pids = self.node.host.pids()
        if victim != "worker":
            [qemu] = [pid for name, pid in pids.items() if name.startswith("qemu")]
            os.kill(qemu, signal.SIGKILL)
            wait_until(lambda: self._state() == "shut off", seconds=60, what="the end of QEMU")
        if victim == "qemu":  # it boots before the worker can repair anything
            self.node.host.run(["virsh", "start", self.guest.uuid])
        else:
            os.kill(pids["sf-worker"], signal.SIGKILL)

    def _state(self):
        return self.node.host.run(["virsh", "domstate", self.guest.uuid]).stdout.strip()

    def _assert_only_in(self, pool):
        [disk] = [path for folder in self.pools.values() for path in folder.glob(f"{self.guest.uuid}/disk.*")]
        assert disk.parent == self.pools[pool] / self.guest.uuid
        assert not [path for folder in self.pools.values() for path in folder.glob("*.moved-stale-*")]
        assert disk.stat().st_blocks * 512 < 128 * 2**20
        instance = self.guest.shown()
        assert (instance["pool"], instance["disk_move"]) == (pool, None)
        with closing(Database(f"sqlite:///{self.node.plane.state}/fleet.db")) as db:
            assert verify(db).differences == ()


@pytest.mark.parametrize("kills", KILLS)
def test_guest_misses_no_block(host_packages, hosts_folder, kills):
    for point in POINTS:
        (hosts_folder / f"{point}.go").touch()
    faults = ",".join(f"{point}:pause" for point in POINTS)
    environment = ["env", f"FLEET_FAULT_DIR={hosts_folder}", f"FLEET_FAULTS={faults}"]
    worker = [*environment, command_path("sf-worker"), "--lease-seconds", "3"]
    settings = {"NODE_STORAGE_POOLS": f"bulk={marked_pool(hosts_folder / 'bulk').path}"}
    with libvirt_node(host_packages, settings=settings, worker=worker) as node:
        guest = WritingGuest(node, host_packages, hosts_folder)
        for _ in range(sized(0, soak=2)):
            guest.move()
        for point, victim in KILLS[kills]:
            print("case", point, victim)
            guest.move(point, victim)


def test_worker_copies_changed_uefi_variables_while_the_api_is_down(host_packages, hosts_folder):
    image = hosts_folder / "blank.raw"
    boot_sector = bytes(510) + b"\x55\xaa"
    image.write_bytes(boot_sector.ljust(2**20, b"\0"))
    settings = {"NODE_STORAGE_POOLS": f"bulk={marked_pool(hosts_folder / 'bulk').path}"}
    with libvirt_node(host_packages, settings=settings) as node:
        node.caller.request("POST", "/images", {"name": "blank", "path": str(image), "firmware": "uefi"})
        created = node.caller.instances.create("db", image="blank", cpus=1, memory_mb=96, disk_gb=1).raw
        node.finish(created)
        node.finish(node.caller.instances.move_disk("db", "root", pool="bulk").raw)
        copy = hosts_folder / "bulk" / created["uuid"] / VARIABLES
        node.plane.processes.children["sf-api"].terminate()
        node.plane.processes.children["sf-api"].wait(60)

        with (node.host.state / "instances" / created["uuid"] / VARIABLES).open("r+b") as variables:
            variables.seek(-4, os.SEEK_END)
            variables.write(b"late")

        wait_until(lambda: copy.read_bytes().endswith(b"late"), seconds=50, what="the copy")
