"""The worker of a real guest is killed at each step of a disk's add, growth, removal and restore.

`libvirt/disks/test_data_disks.py` and `storage/test_swap.py` interrupt the driver within these steps.
"""

import os
import signal
from pathlib import Path

import pytest

from fleet.ledger.checks.verify import verify
from fleet.ledger.db.database import Database
from fleet.trial.control_plane import command_path
from tests.hypervisor.libvirt_driver import marked_pool
from tests.libvirt_node import WORK_SECONDS_MAX, LibvirtNode, libvirt_node
from tests.servers import wait_until
from tests.support.guests.ssh_guest import SshGuest, new_key
from tests.support.scale.sizes import sized

pytestmark = [pytest.mark.system, pytest.mark.timeout(1200)]


def points_of(kind, call):
    return [
        f"worker_before_hypervisor_{call}",
        f"worker_after_hypervisor_{call}",
        f"worker_before_settle_{kind}_commit",
        f"worker_after_settle_{kind}",
    ]


ADD = points_of("add_disk", "add_disk")
RESIZE = points_of("resize_disk", "resize_disk")
REMOVE = ["worker_after_hypervisor_release_disk", *points_of("remove_disk", "remove_disk")]
RESTORE = ["worker_after_restore_mark", *points_of("restore", "replace_disk")]
# Outside the soak, the operations share the four kinds of point among them. Each keeps the point that only it has.
ADD = sized(ADD[1:2], soak=ADD)
RESIZE = sized([RESIZE[0], RESIZE[-1]], soak=RESIZE)
REMOVE = sized([REMOVE[0], REMOVE[-2]], soak=REMOVE)
RESTORE = sized(RESTORE[:1], soak=RESTORE)
HOT_PLUG_EVENTS = "/sys/firmware/acpi/interrupts/gpe01"


class KillableNode:
    """A node with the guest `db`, whose disk `data` is in the pool `bulk`."""

    def __init__(self, node: LibvirtNode, packages: Path, folder: Path) -> None:
        self.node = node
        self.folder = folder
        files = {"path": str(packages / "vmlinuz"), "initrd_path": str(packages / "initramfs")}
        node.caller.request("POST", "/images", {"name": "tiny", **files})
        key = new_key(folder)
        body = {
            "name": "db",
            "image": "tiny",
            "cpus": 1,
            "memory_mb": 128,
            "disk_gb": 1,
            "data_disks": [{"name": "data", "size_gb": 1, "pool": "bulk"}],
            "ssh_keys": [key.with_suffix(".pub").read_text().strip()],
        }
        node.finish(node.caller.request("POST", "/instances", body))
        self.guest = SshGuest(lambda: node.caller.request("GET", "/instances/db"), key, multiplexed=True)

    def do(self, method, path, body=None, *, kill_at=None):
        if kill_at:
            (self.folder / f"{kill_at}.go").unlink()
            (self.folder / kill_at).unlink(missing_ok=True)
        accepted = self.node.caller.request(method, f"/instances/db/{path}", body)
        if kill_at:
            wait_until((self.folder / kill_at).exists, seconds=WORK_SECONDS_MAX, what=kill_at)
            os.kill(self.node.host.pids()["sf-worker"], signal.SIGKILL)
            (self.folder / f"{kill_at}.go").touch()
        self.node.finish(accepted)

    def write(self, disk, text):
        self.guest.run(f"echo {text} | dd of=/dev/disk/by-id/virtio-{disk} conv=fsync")

    def read(self, disk):
        return self.guest.run(f"dd if=/dev/disk/by-id/virtio-{disk} count=1 iflag=direct | head -n 1")

    def assert_disks(self, sizes_gb):
        """The guest, the pool's folder and the ledger all have exactly these data disks."""

        def in_guest():
            script = "cd /dev/disk/by-id; for link in *; do echo ${link#virtio-}=$(blockdev --getsize64 $link); done"
            return set(self.guest.run(script).split())

        expected = {f"{name}={size_gb * 2**30}" for name, size_gb in sizes_gb.items()}
        wait_until(lambda: in_guest() == expected, seconds=60, what=f"the guest shows {sizes_gb}")
        files = {path.name for path in (self.folder / "bulk" / self.guest.uuid).iterdir()}
        assert files == {f"data.{name}.qcow2" for name in sizes_gb}
        instance = self.guest.shown()
        assert {disk["name"]: disk["size_gb"] for disk in instance["data_disks"]} == sizes_gb
        assert not instance.get("unconfirmed_disks")
        db = Database(f"sqlite:///{self.node.plane.state}/fleet.db")
        assert verify(db).differences == ()
        db.close()


@pytest.fixture
def site(host_packages, hosts_folder):
    points = [*ADD, *RESIZE, *REMOVE, *RESTORE]
    for point in points:
        (hosts_folder / f"{point}.go").touch()
    faults = ",".join(f"{point}:pause" for point in points)
    environment = ["env", f"FLEET_FAULT_DIR={hosts_folder}", f"FLEET_FAULTS={faults}"]
    worker = [*environment, command_path("sf-worker"), "--lease-seconds", "3"]
    settings = {"NODE_STORAGE_POOLS": f"bulk={marked_pool(hosts_folder / 'bulk').path}"}
    with libvirt_node(host_packages, settings=settings, worker=worker) as node:
        yield KillableNode(node, host_packages, hosts_folder)


def test_killed_add_growth_and_removal_are_completed(site):
    site.write("data", "kept")
    site.do("POST", "disks", {"name": "spare", "size_gb": 1, "pool": "bulk"})
    sizes_gb = {"data": 1, "spare": 1}

    for number, point in enumerate(ADD):
        site.do("POST", "disks", {"name": f"new-{number}", "size_gb": 1, "pool": "bulk"}, kill_at=point)
        sizes_gb[f"new-{number}"] = 1
        site.assert_disks(sizes_gb)
    for point in RESIZE:
        sizes_gb["data"] += 1
        site.do("PATCH", "disks/data", {"size_gb": sizes_gb["data"]}, kill_at=point)
        site.assert_disks(sizes_gb)
    for point in REMOVE:
        name, _ = sizes_gb.popitem()
        site.do("DELETE", f"disks/{name}", kill_at=point)
        site.assert_disks(sizes_gb)

    assert site.read("data") == "kept"


def test_killed_restore_brings_all_disks_back(site):
    site.do("POST", "disks", {"name": "logs", "size_gb": 1, "pool": "bulk"})
    site.assert_disks({"data": 1, "logs": 1})
    site.guest.run("echo old >/data/note; sync")
    site.write("data", "old")
    site.write("logs", "old")
    site.do("POST", "snapshots", {"name": "old"})

    for point in RESTORE:
        site.guest.run("echo new >/data/note; sync")
        site.write("data", "new")
        site.do("POST", "stop")
        site.do("DELETE", "disks/logs")
        site.do("POST", "restore", {"snapshot": "old"}, kill_at=point)
        site.do("POST", "start")
        site.guest.connect()

        site.assert_disks({"data": 1, "logs": 1})
        assert site.guest.run("cat /data/note") == site.read("data") == site.read("logs") == "old"


@pytest.mark.soak
def test_disk_stays_and_returns_if_the_guest_releases_it_too_late(site):
    site.write("data", "kept")
    site.guest.run(f"echo mask >{HOT_PLUG_EVENTS}")

    with pytest.raises(AssertionError, match="has not released disk data"):
        site.do("DELETE", "disks/data")
    site.assert_disks({"data": 1})
    site.guest.run(f"echo unmask >{HOT_PLUG_EVENTS}")

    def is_repaired():
        return any(event.message == "disks repaired" for event in site.node.caller.instances.events("db"))

    wait_until(is_repaired, seconds=WORK_SECONDS_MAX, what="the repair", poll_seconds=0.5)
    site.assert_disks({"data": 1})
    assert site.read("data") == "kept"
