"""A node dies during the switch, on real QEMU and Ceph. `default` is local, `bulk` a shared folder, and `vms` RBD."""

import secrets
from contextlib import suppress
from dataclasses import asdict, replace

import pytest

from fleet.ledger.records import images
from fleet.model.access.actor import FLEET
from fleet.model.base.units import MIB
from fleet.model.disks import ROOT
from fleet.model.domains.driver_errors import HypervisorError
from fleet.model.storage.pool_setting import RbdLocation
from fleet.model.storage.storage_pools import PoolSample
from fleet.services.operations.disks.disk_move_requests import move_disk
from tests.hypervisor import libvirt_rig
from tests.hypervisor.libvirt_driver import marked_pool
from tests.hypervisor.snapshot_files import IMAGE_CONTENT, put_disk_image, write_as_guest
from tests.support.rigs.operation_steps import running, watch

pytestmark = [pytest.mark.system, pytest.mark.timeout(1800), pytest.mark.usefixtures("ceph_commands")]

ceph_hosts = libvirt_rig.ceph_hosts
ceph_uris = libvirt_rig.ceph_uris
rig = libvirt_rig.rig

RESUMED = "resumed"  # in place of a fault point: the guest has written to the target
RBD = PoolSample(storage="ceph", total_gb=100, foreign_gb=0, identity="fsid/1/id", client_addresses=["127.0.0.1"])
POOLS = {"vms": asdict(RBD), "bulk": asdict(PoolSample(storage="nfs", total_gb=100, free_gb=100, foreign_gb=0))}


class PowerCut(BaseException):
    """No handler of the worker sees it."""


def guest_in(rig, ceph, ceph_uris, pool):
    access = {**ceph.node_settings(), "CEPH_FLEET_ID": secrets.token_hex(4)}
    bulk = marked_pool(rig.folder / "bulk", "nfs")
    libvirt_rig.use_libvirt(rig, ceph_uris, shared=False, ceph=access, vms=RbdLocation("vms", "ceph"), bulk=bulk)
    rig.publish(storage_pools=POOLS)
    put_disk_image(rig.driver("n2"))
    images.add(rig.db, replace(put_disk_image(rig.driver("n1")), arch="amd64"), by=FLEET)
    return running(rig, "n1", image="d", memory_mb=64, pool=pool)


def content_of(rig, ceph, uuid, node, pool):
    [volume] = rig.driver(node).pools[pool].volumes(uuid).find(ROOT)
    if pool == "vms":
        return ceph.read(volume.location, 0, len(IMAGE_CONTENT))
    ceph.run("qemu-img", "dd", "-U", f"if={volume.location}", f"of={rig.folder}/raw", "bs=1M", "count=4")
    return (rig.folder / "raw").read_bytes()


def die_in_move(rig, host, uuid, pool, point):
    """The guest's last write fills its first MiB with sevens."""
    driver = rig.driver("n1")
    real_move = driver.move_disk

    def fault(reached):
        if reached == "worker_after_mirror_begun" and point != RESUMED:
            write_as_guest(driver, uuid, "write -P 7 0 1M")
        if reached == point:
            host.run(["virsh", "destroy", uuid])
            raise ConnectionAbortedError

    def dying_move(spec):
        with suppress(HypervisorError):
            real_move(replace(spec, fault=fault))
            assert host.run(["virsh", "domstate", uuid]).stdout.strip() == "running"
            write_as_guest(driver, uuid, "write -P 7 0 1M")
            host.run(["virsh", "destroy", uuid])
        raise PowerCut

    driver.move_disk = dying_move
    with pytest.raises(PowerCut):
        rig.carry_out(move_disk(rig.context, uuid, None, ROOT, pool, by=FLEET).operation_id)
    assert rig.instance(uuid).disk_move.is_in_doubt


@pytest.mark.parametrize(
    ("source", "target", "point", "node", "pool"),
    [
        ("default", "bulk", RESUMED, "n2", "bulk"),
        ("default", "vms", RESUMED, "n2", "vms"),
        ("vms", "bulk", RESUMED, "n2", "bulk"),
        ("bulk", "vms", "worker_after_source_set_aside", "n2", "vms"),
        ("bulk", "vms", "worker_before_pivot", "n2", "bulk"),
        ("bulk", "default", "worker_after_pivot", "n2", "bulk"),
        ("vms", "default", "worker_after_pivot", "n2", "vms"),
        # The only current copy is local, so the guest waits for its node.
        ("bulk", "default", RESUMED, "n1", "default"),
        ("default", "bulk", "worker_before_pivot", "n1", "default"),
    ],
)
def test_guest_returns_with_its_last_write(rig, ceph, ceph_hosts, ceph_uris, *, source, target, point, node, pool):
    uuid = guest_in(rig, ceph, ceph_uris, source)
    die_in_move(rig, ceph_hosts[0], uuid, target, point)

    rig.publish(storage_pools=POOLS)
    rig.elect()
    evacuation = rig.run(rig.evacuate("n1"))
    assert (evacuation.state, rig.instance(uuid).node) == ("done", node), evacuation.moves
    rig.driver("n1").thaw_guests()  # as its worker does at the start
    rig.revive("n1", storage_pools=POOLS)
    watch(rig, uuid)
    rig.work()

    instance = rig.instance(uuid)
    assert (instance.pool, instance.disk_move, rig.homes(uuid), rig.differences()) == (pool, None, [node], [])
    assert rig.states(node) == {"i": "running"}
    assert content_of(rig, ceph, uuid, node, pool) == b"\7" * MIB + IMAGE_CONTENT[MIB:]


@pytest.mark.parametrize(
    ("source", "target"), [("bulk", "vms"), pytest.param("vms", "default", marks=pytest.mark.soak)]
)
def test_first_node_returns_with_what_an_unreported_evacuation_wrote(
    rig, ceph, ceph_hosts, ceph_uris, *, source, target
):
    uuid = guest_in(rig, ceph, ceph_uris, source)
    die_in_move(rig, ceph_hosts[0], uuid, target, "worker_after_pivot")
    driver = rig.driver("n2")
    real_create = driver.create

    def dying_create(spec, progress):
        real_create(spec, progress)
        write_as_guest(driver, uuid, "write -P 8 0 1M")
        ceph_hosts[1].run(["virsh", "destroy", uuid])
        raise PowerCut

    driver.create = dying_create
    rig.publish(storage_pools=POOLS)
    rig.elect()
    with pytest.raises(PowerCut):
        rig.run(rig.evacuate("n1"))
    rig.run(rig.evacuate("n2"))

    rig.driver("n1").thaw_guests()
    rig.revive("n1", storage_pools=POOLS)
    watch(rig, uuid)
    rig.work()

    instance = rig.instance(uuid)
    assert (instance.node, instance.pool, instance.disk_move) == ("n1", source, None)
    assert rig.states("n1") == {"i": "running"}
    assert content_of(rig, ceph, uuid, "n1", source) == b"\10" * MIB + IMAGE_CONTENT[MIB:]
