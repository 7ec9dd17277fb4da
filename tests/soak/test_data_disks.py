"""Real guests take their disks through every operation. In the trial, `default` is shared and `bulk` is local."""

import shutil

import pytest

from fleet.trial.embedded_hosts import power_switch
from tests.servers import wait_until
from tests.support.guests.numbered_blocks import NumberedBlocks
from tests.support.programs.trial import SECONDS_MAX

pytestmark = pytest.mark.timeout(1800)
DISKS = ("shared", "local")


def test_no_block_is_lost_and_copies_show_one_moment(trial):
    db = trial.create("db", "--node host-a --data-disk shared,size=1G --data-disk local,size=1G,pool=bulk")
    blocks = NumberedBlocks(db.run, DISKS)
    blocks.start()

    migrate_and_grow(trial, db, blocks)
    fork(trial, blocks)
    moment = snapshot_and_restore(trial, db, blocks)
    evacuate(trial, db, blocks, moment)

    trial.fleet("instance delete db --wait")
    assert not list(trial.state.rglob(f"{db.uuid}/*"))
    kept = sorted(path.name for path in trial.state.rglob(f"{db.uuid}.*/*.qcow2"))
    assert kept == ["data.local.qcow2", "data.shared.qcow2", "disk.own.qcow2"]
    trial.fleet("ctl verify-ledger")


def test_single_disks_are_restored_while_the_others_stay(trial):
    db = trial.create("db", "--node host-a --data-disk shared,size=1G --data-disk local,size=1G,pool=bulk")
    devices = "/dev/vda /dev/disk/by-id/virtio-shared /dev/disk/by-id/virtio-local"

    def write(word):
        db.run(f"for disk in {devices}; do echo {word} | dd of=$disk bs=1M seek=1000 conv=fsync; done")

    def words_after_restore_of(disk):
        trial.fleet(f"instance restore db --snapshot early --disk {disk} --wait")
        trial.fleet("instance start db --wait")
        db.connect()
        return db.run(f"for disk in {devices}; do dd if=$disk bs=1M skip=1000 count=1 | head -n1; done").split()

    write("early")
    trial.fleet("snapshot create db --name early --wait")
    write("late")
    trial.fleet("instance stop db --force --wait")
    (on_dead_drive,) = trial.state.rglob(f"{db.uuid}/data.local.qcow2")
    shutil.rmtree(on_dead_drive.parent)
    assert words_after_restore_of("local") == ["late", "late", "early"]

    trial.fleet("instance migrate db --to host-b --wait")
    trial.fleet("instance stop db --force --wait")
    assert words_after_restore_of("root") == ["early", "late", "early"]
    trial.fleet("ctl verify-ledger")


def test_root_disk_stays_in_its_pool_with_its_data(trial):
    db = trial.create("db", "--node host-a --pool bulk")
    write = "dd of=/dev/vda bs=1M seek=1000 conv=fsync"
    read = "dd if=/dev/vda bs=1M skip=1000 count=1 | head -n1"
    db.run(f"echo early | {write}")
    trial.fleet("snapshot create db --name early --wait")
    db.run(f"echo late | {write}")

    trial.fleet("instance migrate db --to host-b --wait")
    trial.fleet("instance resize db --disk 2G --wait")
    trial.fleet("instance fork db --name twin --wait")
    trial.fleet("instance stop db --force --wait")
    trial.fleet("instance restore db --snapshot early --wait")
    trial.fleet("instance start db --wait")
    trial.fleet(f"instance create copy --snapshot early --ssh-key {trial.key}.pub --wait")

    for name, word, size_gb in (("db", "early", 2), ("twin", "late", 2), ("copy", "early", 1)):
        guest = trial.guest(name)
        assert guest.run(f"{read}; blockdev --getsize64 /dev/vda").split() == [word, str(size_gb * 2**30)]
        assert [path.parts[-3] for path in trial.state.rglob(f"{guest.uuid}/disk.*")] == ["bulk"], name
        trial.fleet("ctl verify-ledger")
        trial.fleet(f"instance delete {name} --wait")
        assert not list(trial.state.rglob(f"{guest.uuid}/*"))


def inode_of(trial, guest, disk):
    (path,) = trial.state.rglob(f"{guest.uuid}/data.{disk}.qcow2")
    return path.stat().st_ino


def migrate_and_grow(trial, db, blocks):
    inode = inode_of(trial, db, "shared")

    trial.fleet("instance migrate db --to host-b --wait")
    db.connect()
    for name in DISKS:
        trial.fleet(f"instance disk resize db {name} --size 2G --wait")

    written = blocks.stop()
    assert blocks.moment() == written
    assert inode_of(trial, db, "shared") == inode
    for name in DISKS:
        assert int(db.run(f"blockdev --getsize64 /dev/disk/by-id/virtio-{name}")) == 2 * 2**30
    blocks.start(written)


def fork(trial, blocks):
    before = blocks.written()
    trial.fleet("instance fork db --name twin --wait")
    after = blocks.advance()

    assert before <= NumberedBlocks(trial.guest("twin").run, DISKS).moment() < after
    trial.fleet("instance delete twin --wait")


def snapshot_and_restore(trial, db, blocks):
    before = blocks.written()
    trial.fleet("snapshot create db --name midway --wait")
    after = blocks.stop()

    trial.fleet("instance stop db --wait")
    trial.fleet("instance restore db --snapshot midway --wait")
    trial.fleet("instance start db --wait")
    db.connect()

    moment = blocks.moment()
    assert before <= moment < after
    return moment


def evacuate(trial, db, blocks, moment):
    """`web` has a snapshot too, but reaches all its disks from host-a."""
    web = trial.create("web", "--node host-b --data-disk shared,size=1G")
    web_blocks = NumberedBlocks(web.run, ["shared"])
    web_blocks.start()
    trial.fleet("snapshot create web --name early --wait")
    blocks.start(moment)
    trial.fleet("ctl set-config NODE_METRICS_MAX_AGE_SECONDS 75")  # a node sends a sample each minute
    web_written = web_blocks.advance()

    assert power_switch.switch(trial.state, "host-b", on=False)
    wait_until(
        lambda: trial.fleet("node show host-b")["state"] == "missing",
        seconds=SECONDS_MAX,
        what="the outage",
        poll_seconds=3,
    )
    trial.fleet("node evacuate host-b --fenced --restore --roll-back --wait")
    db.connect()
    web.connect()

    assert blocks.moment() == moment
    assert web_blocks.moment() >= web_written

    assert power_switch.switch(trial.state, "host-b", on=True)
    wait_until(
        lambda: list(trial.state.rglob(f"{db.uuid}.*/data.local.qcow2")),
        seconds=SECONDS_MAX,
        what="host-b sets its old disk aside",
    )
    assert blocks.moment() == moment
