"""Each state that `rbd` can leave, against each operation, on real QEMU and Ceph. See docs/reference/rbd.md."""

import json
import re
import secrets
from contextlib import ExitStack
from dataclasses import asdict, replace
from itertools import product

import pytest

from fleet.ledger.records import images, operations
from fleet.ledger.records.snapshots import disk_snapshots
from fleet.model.access.actor import FLEET
from fleet.model.base.units import MIB
from fleet.model.disks import ROOT
from fleet.model.errors import Conflict
from fleet.model.lifecycle import OperationKind
from fleet.model.storage.leftovers import LeftoverOrigin
from fleet.model.storage.pool_setting import RbdLocation
from fleet.model.storage.storage_pools import PoolSample
from fleet.services.audit import domain_audit, domain_repairs
from fleet.services.leftovers import catalogue
from fleet.services.operations.deletion.delete import delete_instance
from fleet.services.operations.disks.disk_move_requests import move_disk
from fleet.services.operations.snapshots.restore import restore_instance
from fleet.services.operations.snapshots.snapshot import take_snapshot
from tests.hypervisor import libvirt_rig
from tests.hypervisor.snapshot_files import put_disk_image
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs.disk_snapshots import taken
from tests.support.rigs.operation_steps import begin, carry_on, power, running
from tests.support.scale.sizes import sized
from tests.support.storage.rbd_states import SNAPSHOT, STATES, Admin

pytestmark = [pytest.mark.system, pytest.mark.timeout(900), pytest.mark.usefixtures("ceph_commands")]

ceph_hosts = libvirt_rig.ceph_hosts
ceph_uris = libvirt_rig.ceph_uris
rig = libvirt_rig.rig

RBD = PoolSample(storage="ceph", total_gb=100, foreign_gb=0, identity="fsid/1/id", client_addresses=["127.0.0.1"])
POOLS = {"vms": asdict(RBD)}
DATA = b"\7" * 65536  # at the start of the disk's second MiB
ATTEMPTS_MAX = 6  # more than an operation gets, so an operation that is still open is waiting

OPERATIONS = ("start", "snapshot", "restore", "move", "migrate", "evacuate", "delete")
NEED_THE_DISK = ("start", "move", "migrate", "evacuate")
RENAMED = "the file of disk root is missing; if its image was renamed, give it back the name vms/"
TRASHED = "the file of disk root is missing; take it out of Ceph's trash with `rbd trash restore vms/"
RESIZED = "disk root was resized without fleet; grow it with fleet first"
LOCKED = "another program has locked vms/.*, run `rbd lock rm vms/"
WATCHED = "another host or process has disk root open in pool vms; `rbd status vms/"
# Every other cell works. A running guest's QEMU reads a disk that has lost its name, so a snapshot can save it.
REFUSALS = {
    "renamed": dict.fromkeys(NEED_THE_DISK, RENAMED),
    "trashed": dict.fromkeys(NEED_THE_DISK, TRASHED),
    "removed": dict.fromkeys([*NEED_THE_DISK, "snapshot"], RENAMED),
    "grown": {"move": RESIZED},
    "shrunk": {"move": RESIZED, "snapshot": "was shrunk without fleet while the guest ran; give it"},
    "locked": dict.fromkeys(OPERATIONS, LOCKED),
    "watched": dict.fromkeys(["start", "restore", "evacuate", "delete"], WATCHED),
}
# The old disk of a restore, a move and a delete stays for this reason.
OBSTACLES = {
    "snapshot": f"has the snapshot {SNAPSHOT}",
    "clone": f"has the snapshot {SNAPSHOT}",
    "group": "rbd group image rm",
    "migrating": "rbd migration commit",
}
SAMPLE = [("snapshot", "restore"), ("group", "delete"), ("locked", "start"), ("watched", "move")]


class Site:
    """One guest on n1, whose root disk is in Ceph. An operation returns None if it has worked, or else its error."""

    def __init__(self, rig, ceph, hosts, *, has_base):
        self.rig = rig
        self.ceph = ceph
        self.hosts = hosts
        image = {}
        if has_base:
            images.add(rig.db, replace(put_disk_image(rig.driver("n1")), arch="amd64"), by=FLEET)
            put_disk_image(rig.driver("n2"))
            image = {"image": "d"}
        self.uuid = running(rig, "n1", memory_mb=32, pool="vms", **image)
        self.is_running = True
        self.write(DATA)

    def root(self):
        instance = self.rig.instance(self.uuid)
        [volume] = self.rig.driver(instance.node).pools[instance.pool].volumes(self.uuid).find(ROOT)
        return volume.location

    def write(self, data):
        command = f"write -P {data[0]} 1M {len(data)}"
        self.ceph.run("qemu-io", "-f", "raw", "-c", command, self.ceph.qemu_name(self.root()))

    def data_in(self, file):
        raw = self.rig.folder / "raw"
        self.ceph.run("qemu-img", "dd", "-U", f"if={file}", f"of={raw}", "bs=1M", "count=2")
        return raw.read_bytes()[MIB : MIB + len(DATA)]

    def outcome(self, operation_id):
        for _ in range(ATTEMPTS_MAX):
            self.rig.publish(*set(libvirt_rig.NAMES) - self.rig.dead, storage_pools=POOLS)
            execute(self.rig.db, "UPDATE operations SET next_attempt_at = 0")
            carry_on(self.rig, operation_id)
            operation = self.rig.operation(operation_id)
            if operation.finished_at or operation.waits_for:
                break
        return None if operation.state == "done" else f"{operation.state}: {operation.error}"

    def assert_intact_on(self, node):
        assert self.rig.states(node) == {"i": "running" if self.is_running else "shut_off"}
        assert self.rig.instance(self.uuid).node == node
        assert self.ceph.read(self.root(), MIB, len(DATA)) == DATA

    def prepare(self, operation, *, needs_stop):
        if operation == "evacuate":  # for the ledger, the guest still runs
            self.hosts[0].run(["virsh", "destroy", self.uuid])
        elif needs_stop or operation in {"start", "restore"}:
            assert self.outcome(power(self.rig, self.uuid, "stop", force=True)) is None
            self.is_running = False
        if operation == "restore":
            taken(self.rig, self.uuid, "earlier")
            self.write(b"\1" * len(DATA))

    def start(self):
        error = self.outcome(power(self.rig, self.uuid, "start"))
        if error is None:
            self.is_running = True
            self.assert_intact_on("n1")
        return error

    def snapshot(self):
        requested = take_snapshot(self.rig.context, self.uuid, None, None, by=FLEET)
        error = self.outcome(requested.operation_id)
        if error is None:
            assert disk_snapshots.get(self.rig.db, requested.uuid).state == "ready"
            [file] = (self.rig.folder / "snapshots").rglob("*.qcow2")
            assert self.data_in(file) == DATA
        return error

    def restore(self):
        error = self.outcome(restore_instance(self.rig.context, self.uuid, None, "earlier", by=FLEET).operation_id)
        if error is None:
            assert self.start() is None
        return error

    def move(self):
        error = self.outcome(move_disk(self.rig.context, self.uuid, None, ROOT, "default", by=FLEET).operation_id)
        instance = self.rig.instance(self.uuid)
        assert instance.pool == ("default" if error is None else "vms")
        if error is None:
            assert (instance.disk_move, self.data_in(self.root())) == (None, DATA)
        assert self.rig.states("n1") == {"i": "running" if self.is_running else "shut_off"}
        return error

    def migrate(self):
        self.rig.publish(storage_pools=POOLS)
        error = self.outcome(begin(self.rig, self.uuid, "n2"))
        if error is None:
            self.rig.work()
            assert self.rig.states("n1") == {}
            self.assert_intact_on("n2")
        return error

    def evacuate(self):
        self.rig.publish(storage_pools=POOLS)
        self.rig.elect()
        task = self.rig.step(self.rig.evacuate("n1"))
        assert "intact" not in task.moves[0].details["data_lost"]
        listed = operations.listing(self.rig.db, 10, instance=self.uuid)
        [evacuation] = [operation for operation in listed if operation.kind is OperationKind.EVACUATE]
        error = self.outcome(evacuation.uuid)
        if error is None:
            self.assert_intact_on("n2")
        return error

    def delete(self):
        error = self.outcome(delete_instance(self.rig.context, self.uuid, None, by=FLEET).operation_id)
        if error is None:
            assert self.rig.instance(self.uuid).state == "deleted"
        return error

    def leftover_disks(self):
        found = catalogue.search(self.rig.context)
        assert found.unanswered == {}
        return [leftover for leftover in found.leftovers if leftover.disks]


@pytest.fixture
def open_site(rig, ceph, ceph_hosts, ceph_uris):
    access = {**ceph.node_settings(), "CEPH_FLEET_ID": secrets.token_hex(4)}
    libvirt_rig.use_libvirt(rig, ceph_uris, shared=False, ceph=access, vms=RbdLocation("vms", "ceph"))
    rig.publish(storage_pools=POOLS)
    return lambda *, has_base=False: Site(rig, ceph, ceph_hosts, has_base=has_base)


@pytest.mark.parametrize(("state", "operation"), sized(SAMPLE, soak=list(product(STATES, OPERATIONS))))
def test_operation_works_or_names_cause_and_remedy(open_site, ceph, state, operation):
    site = open_site(has_base=STATES[state].needs_base)
    site.prepare(operation, needs_stop=STATES[state].needs_stop)

    with ExitStack() as undo:
        admin = Admin(ceph, site.root(), undo)
        STATES[state].leave(admin)
        error = getattr(site, operation)()
    print("result:", state, operation, error or "works")

    refusal = REFUSALS.get(state, {}).get(operation)
    if refusal is not None:
        assert re.search(refusal, error or "it has worked")
        return
    assert error is None
    if operation not in {"restore", "move", "delete"}:
        return
    leftovers = site.leftover_disks()
    if state in OBSTACLES:
        [leftover] = leftovers
        assert leftover.origin is LeftoverOrigin.UNDELETABLE
        with pytest.raises(Conflict, match=OBSTACLES[state]):
            catalogue.purge(site.rig.context, leftover.id, by="admin")
        snapshots = json.loads(admin.rbd("snap", "ls", leftover.path, "--format", "json"))
        assert [snapshot["name"] for snapshot in snapshots] == ([SNAPSHOT] if state in {"snapshot", "clone"} else [])
    elif state == "watched":
        assert [leftover.origin for leftover in leftovers] == [LeftoverOrigin.DISK_MOVE]
    else:
        assert leftovers == []


def test_audit_names_a_root_disk_that_has_left_its_running_guest(open_site, ceph):
    site = open_site()
    admin = Admin(ceph, site.root(), ExitStack())

    admin.rename()

    [difference] = domain_audit.audit(site.rig.context).differences
    assert difference.disk_problems == ["the file of its root disk is missing in pool vms"]
    with pytest.raises(Conflict, match="put the file back, or restore a snapshot"):
        domain_repairs.correct_size(site.rig.context, difference, "admin")
    assert site.rig.instance(site.uuid).disk_gb == 1
    admin.rbd("mv", admin.foreign_name, admin.image)
    assert domain_audit.audit(site.rig.context).differences == []
