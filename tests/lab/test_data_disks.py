"""Data disks under AppArmor: `default` and `fast` are NFS exports, and `bulk` is local."""

import pytest

from tests.lab.guests import Guest, created, deleted_afterwards
from tests.lab.lab import wait_for
from tests.lab.stages import BULK_FOLDER, FAST_MOUNT
from tests.support.guests.numbered_blocks import NumberedBlocks

STAGE = "nfs"
DISKS = ("shared", "local")


@pytest.fixture(scope="module")
def db(lab):
    # On the older processor, so that it can run on both.
    options = "--node h2 --data-disk shared,size=1G,pool=fast --data-disk local,size=1G,pool=bulk"
    with created(lab, "db", options) as guest:
        guest.wait_for_boot()
        yield guest
    assert lab.server.run(f"find /srv/nfs-1 /srv/nfs-2 -name '{guest.uuid}*'") == ""
    for machine in lab.hypervisors.values():
        assert local_files(machine, guest) == []


def local_files(machine, guest):
    return machine.run(f"find {BULK_FOLDER} -path '*{guest.uuid}*' -name '*.qcow2' -printf '%f\\n'").split()


def size_gb(guest, name):
    return int(guest.run(f"blockdev --getsize64 /dev/disk/by-id/virtio-{name}")) / 2**30


def test_migration_copies_only_the_local_disk_and_loses_no_block(lab, db):
    shared_inodes = f"stat --format=%i /srv/nfs-1/instances/{db.uuid}/disk.* /srv/nfs-2/{db.uuid}/data.*"
    inodes = lab.server.run(shared_inodes)
    blocks = NumberedBlocks(db.run, DISKS)
    blocks.start()

    lab.complete("instance migrate db --to h1")
    for name in DISKS:
        lab.complete(f"instance disk resize db {name} --size 2G")

    written = blocks.stop()
    assert blocks.moment() == written
    assert [size_gb(db, name) for name in DISKS] == [2, 2]
    db.assert_confined_kvm(lab.h1)
    assert lab.server.run(shared_inodes) == inodes
    assert local_files(lab.h1, db) == ["data.local.qcow2"]
    wait_for(lambda: not local_files(lab.h2, db), "the source removes its copy")


@pytest.mark.parametrize("pool", ["bulk", "fast"])
def test_running_guest_gets_a_disk_and_gives_it_back(lab, db, pool):
    def has_disk():
        return "virtio-logs" in db.run("ls /dev/disk/by-id").split()

    lab.complete(f"instance disk add db logs --size 1G --pool {pool}")
    wait_for(has_disk, "the guest finds the disk")
    db.run("echo written | dd of=/dev/disk/by-id/virtio-logs conv=fsync")

    lab.complete("instance disk remove db logs --yes")
    wait_for(lambda: not has_disk(), "the guest drops the link")
    for machine in lab.hypervisors.values():
        assert machine.run(f"find {BULK_FOLDER} {FAST_MOUNT} -name 'data.logs.*'") == ""


def test_fork_and_restore_show_one_moment(lab, db):
    blocks = NumberedBlocks(db.run, DISKS)
    before = blocks.moment()
    blocks.start(before)

    lab.complete("snapshot create db --name midway")
    assert lab.server.run("find /srv/nfs-1 /srv/nfs-2 -name '*.scratch.*' -o -name '.nfs*'") == ""
    with deleted_afterwards(lab, "twin"):
        lab.complete("instance fork db --name twin")
        after = blocks.stop()
        twin = Guest(lab, "twin")
        twin.wait_for_boot()
        assert before < NumberedBlocks(twin.run, DISKS).moment() < after

    lab.complete("instance stop db")
    lab.complete("instance disk resize db local --size 3G")
    lab.complete("instance restore db --snapshot midway")
    lab.complete("instance start db")
    db.wait_for_boot()
    assert before < blocks.moment() < after
    assert size_gb(db, "local") == 3
    lab.fleet("snapshot delete midway")


@pytest.mark.parametrize(("name", "own_pool"), [("local", "bulk"), ("root", "default")])
def test_disk_moves_to_another_pool_and_back_without_losing_a_block(lab, db, name, own_pool):
    blocks = NumberedBlocks(db.run, DISKS)
    boot_id = db.boot_id()
    blocks.start(blocks.moment())
    in_fast = f"find /srv/nfs-2/{db.uuid} -name 'disk.*' -o -name 'data.local.*'"

    lab.complete(f"instance disk move db {name} --pool fast")
    assert len(lab.server.run(in_fast).split()) == 1
    blocks.advance()
    lab.complete(f"instance disk move db {name} --pool {own_pool}")

    written = blocks.stop()
    assert blocks.moment() == written
    assert db.boot_id() == boot_id
    assert lab.server.run(in_fast) == ""


def test_rescue_system_repairs_a_disk_of_the_guest(lab, db):
    db.write("broken")
    lab.complete("instance stop db")

    lab.complete("instance rescue db --image tiny")
    wait_for(lambda: db.run("hostname", check=False) == "rescue-db", "the rescue system answers")
    wait_for(lambda: db.run("ls /dev/disk/by-id/virtio-root", check=False), "it finds the guest's root disk")
    db.run("set -e; mkdir /own; mount /dev/disk/by-id/virtio-root /own; echo repaired >/own/note; umount /own")
    lab.complete("instance stop db")
    lab.complete("instance start db")

    db.wait_for_boot()
    assert db.read() == "repaired"
    assert lab.server.run("find /srv/nfs-1 -name 'rescue.*'") == ""


def test_unmounted_pool_is_offline_until_it_returns(lab, db):
    idle = lab.h2 if db.qemu_pid(lab.h1) else lab.h1
    in_fast = f"--node {idle.name} --data-disk data,size=1G,pool=fast"
    assert lab.has_room(in_fast)

    idle.run(f"umount {FAST_MOUNT}")
    try:
        wait_for(lambda: not lab.has_room(in_fast), "the pool goes offline")
        assert "is not mounted" in lab.json(f"node show {idle.name}")["storage_pools"]["fast"]["offline"]
        assert lab.has_room(f"--node {idle.name} --data-disk data,size=1G,pool=bulk")
        assert lab.attempt(f"instance migrate db --to {idle.name}").returncode != 0
        assert idle.run(f"ls -A {FAST_MOUNT}") == ""
    finally:
        idle.run(f"mount {FAST_MOUNT}")
    wait_for(lambda: lab.has_room(in_fast), "the pool is online again")
