"""A real guest has one disk in a folder and one in Ceph. Its host loses the domain and one of the disks."""

import secrets
from dataclasses import asdict, replace

import pytest

from fleet.ledger.records import images
from fleet.model.access.actor import FLEET
from fleet.model.base.units import MIB
from fleet.model.storage.pool_setting import RbdLocation
from fleet.model.storage.storage_pools import PoolSample
from fleet.services.revival.revival import Order, follow, revive_guests
from tests.hypervisor import libvirt_rig
from tests.hypervisor.snapshot_files import put_disk_image
from tests.support.rigs.disk_snapshots import taken
from tests.support.rigs.domains import compare, ledger_state
from tests.support.rigs.operation_steps import domain_of, running
from tests.support.scale.sizes import sized

pytestmark = [pytest.mark.system, pytest.mark.timeout(900), pytest.mark.usefixtures("ceph_commands")]

ceph_hosts = libvirt_rig.ceph_hosts
ceph_uris = libvirt_rig.ceph_uris
rig = libvirt_rig.rig

RBD = PoolSample(storage="ceph", total_gb=100, foreign_gb=0, identity="fsid/1/id", client_addresses=["127.0.0.1"])
SAVED = 7  # the byte that fills the second MiB of each disk in the snapshot
NEWER = 9
# The pools of the root disk and of the data disk, and the pool that is lost.
SAMPLE = [("default", "vms", "vms"), ("vms", "default", "vms")]
FURTHER = [("default", "vms", "default"), ("vms", "default", "default")]


def qemu_io(rig, ceph, uuid, disk, *arguments):
    [volume] = rig.driver("n1").pools[disk.pool].volumes(uuid).find(disk.name)
    target = ["-f", "raw", ceph.qemu_name(volume.location)] if disk.pool == "vms" else [volume.location]
    ceph.run("qemu-io", *arguments, *target)


def fill(rig, ceph, host, uuid, byte):
    """The ledger goes on showing the guest as running."""
    host.run(["virsh", "destroy", uuid])
    for disk in rig.instance(uuid).disks:
        qemu_io(rig, ceph, uuid, disk, "-c", f"write -P {byte} {MIB} {MIB}")
    host.run(["virsh", "start", uuid])


@pytest.mark.parametrize("pools", sized(SAMPLE, soak=SAMPLE + FURTHER))
def test_lost_disk_comes_from_the_snapshot_and_the_other_keeps_its_newer_data(rig, ceph, ceph_hosts, ceph_uris, pools):
    root_pool, data_pool, lost_pool = pools
    access = {**ceph.node_settings(), "CEPH_FLEET_ID": secrets.token_hex(4)}
    libvirt_rig.use_libvirt(rig, ceph_uris, shared=False, ceph=access, vms=RbdLocation("vms", "ceph"))
    rig.publish(storage_pools={"vms": asdict(RBD)})
    images.add(rig.db, replace(put_disk_image(rig.driver("n1")), arch="amd64"), by=FLEET)
    data_disks = [{"name": "data", "size_gb": 1, "pool": data_pool}]
    uuid = running(rig, "n1", memory_mb=32, image="d", pool=root_pool, data_disks=data_disks)
    macs = domain_of(rig, uuid).macs
    fill(rig, ceph, ceph_hosts[0], uuid, SAVED)
    taken(rig, uuid)
    fill(rig, ceph, ceph_hosts[0], uuid, NEWER)
    rig.driver("n1").delete(uuid, keep_disks=True)
    rig.driver("n1").pools[lost_pool].volumes(uuid).delete_all()
    compare(rig, "n1")
    compare(rig, "n1")
    rig.publish(storage_pools={"vms": asdict(RBD)})

    (revival,) = revive_guests(rig.context, Order(by=FLEET))
    rig.work()

    assert follow(rig.db, revival).state == "restored", follow(rig.db, revival)
    assert ledger_state(rig, uuid) == ("running", "n1", 1)
    assert (domain_of(rig, uuid).state, domain_of(rig, uuid).macs) == ("running", macs)
    assert macs
    ceph_hosts[0].run(["virsh", "destroy", uuid])
    for disk in rig.instance(uuid).disks:
        byte = SAVED if disk.pool == lost_pool else NEWER
        qemu_io(rig, ceph, uuid, disk, "-c", f"read -P {byte} {MIB} {MIB}")  # fails if the bytes differ
