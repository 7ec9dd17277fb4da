"""A real guest writes numbered blocks to two disks, while real daemons take them into Ceph and work on them there."""

import os
import signal
from contextlib import ExitStack

import pytest

from fleet.model.base.units import GIB
from tests.libvirt_node import NODE, WORK_SECONDS_MAX, joined_node, libvirt_node
from tests.servers import wait_until
from tests.support.guests.numbered_blocks import NumberedBlocks
from tests.support.guests.ssh_guest import SshGuest, new_key

pytestmark = [pytest.mark.system, pytest.mark.timeout(1800)]

SETTINGS = {"NODE_STORAGE_POOLS": "vms=rbd:vms@ceph", "CEPH_FLEET_ID": "numbered"}
DEVICES = "/dev/vda /dev/disk/by-id/virtio-data"


@pytest.fixture
def nodes(ceph):
    with (
        libvirt_node(ceph.packages, ceph=ceph, settings=SETTINGS) as first,
        joined_node(first.plane, ceph.packages, first.host.state.with_name("host-b"), SETTINGS, ceph=ceph) as second,
    ):
        files = {"path": str(ceph.packages / "vmlinuz"), "initrd_path": str(ceph.packages / "initramfs")}
        first.caller.request("POST", "/images", {"name": "tiny", **files})
        yield first, second


def test_guest_misses_no_block(nodes, ceph, hosts_folder):
    node = nodes[0]
    instances = node.caller.instances
    key = new_key(hosts_folder)

    def log_in(name):
        return SshGuest(lambda: node.caller.request("GET", f"/instances/{name}"), key, multiplexed=True)

    keys = [key.with_suffix(".pub").read_text().strip()]
    disks = [{"name": "data", "size_gb": 1}]
    instances.create("db", image="tiny", cpus=1, memory_mb=128, disk_gb=1, data_disks=disks, ssh_keys=keys).wait()
    db = log_in("db")
    blocks = NumberedBlocks(db.run, ["data"])
    blocks.start()

    for disk in ("root", "data"):
        node.finish(instances.move_disk("db", disk, pool="vms").raw)
        blocks.advance()
    assert not list(node.host.state.parent.glob(f"*/instances/{db.uuid}*/d*"))

    source = db.shown()["node"]
    assert instances.migrate("db").wait().node != source
    db.connect()

    node.finish(instances.resize("db", disk_gb=2).raw)
    node.finish(instances.update_disk("db", "data", size_gb=2).raw)

    before_fork = blocks.written()
    instances.fork("db", name="twin").wait()
    after_fork = blocks.advance()
    node.finish(node.caller.request("POST", "/instances/db/snapshots", {"name": "midway"}))
    written = blocks.stop()
    assert blocks.moment() == written
    assert db.run(f"for disk in {DEVICES}; do blockdev --getsize64 $disk; done").split() == [str(2 * GIB)] * 2
    assert int(ceph.read(f"vms/fleet-numbered.{db.uuid}.data.data", (written - 1) * 512, 512)) == written - 1

    instances.stop("db", force=True).wait()
    instances.restore("db", "midway").wait()
    instances.start("db").wait()
    assert before_fork <= NumberedBlocks(log_in("twin").run, ["data"]).moment() < after_fork
    db.connect()
    assert after_fork <= blocks.moment() < written

    for deleted in [instances.delete(name) for name in ("db", "twin")]:
        node.finish(deleted.raw)
    assert "fleet-numbered." not in ceph.run("rbd", "ls", "vms")


def test_migrated_guest_resumes_without_the_api_and_the_worker_of_its_destination(nodes):
    def virsh(node, command, *arguments):
        return node.host.run(["virsh", command, uuid, *arguments]).stdout.strip()

    caller = nodes[0].caller
    sizes = {"cpus": 1, "memory_mb": 128, "disk_gb": 1}
    created = caller.instances.create("db", image="tiny", pool="vms", **sizes).wait()
    uuid = created.uuid
    source, destination = nodes if created.node == NODE else reversed(nodes)
    wait_until(lambda: "db:~# " in source.console_log("db"), seconds=WORK_SECONDS_MAX, what="the prompt")
    virsh(source, "migrate-setspeed", "1")
    migration = caller.instances.migrate("db")
    wait_until(lambda: "Memory processed" in virsh(source, "domjobinfo"), seconds=WORK_SECONDS_MAX, what="the copy")
    process = virsh(destination, "domid")

    with ExitStack() as outage:
        api = source.plane.processes.children["sf-api"].pid
        for pid in (-api, destination.host.pids()["sf-worker"]):
            os.kill(pid, signal.SIGSTOP)
            outage.callback(os.kill, pid, signal.SIGCONT)
        assert virsh(destination, "domstate") == "paused"
        virsh(source, "migrate-setspeed", "1000")
        wait_until(lambda: virsh(destination, "domstate") == "running", seconds=60, what="the guest resumes")

    assert migration.wait().node != created.node
    assert virsh(destination, "domid") == process
    source.finish(caller.instances.delete("db").raw)
