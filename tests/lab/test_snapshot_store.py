"""The store of snapshots on the kernel's NFS server, through two APIs that take turns, with a chain of one guest."""

import contextlib
import time
from dataclasses import dataclass

import pytest

from fleet.model.base.units import MIB
from fleet.services.disk_snapshots import verifier
from tests.lab.guests import Guest, created, deleted_afterwards
from tests.lab.lab import wait_for
from tests.lab.nfs_store import MOUNTED_STORE, SERVED_STORE, hosts_that_served, store_on_nfs

STAGE = "nfs"
BOTH_HOSTS = {"h1", "h2"}
FILE_MB = 18  # three pieces
WRITES = {"full": f"count={FILE_MB}", "first": "seek=3 count=1", "second": "seek=11 count=1"}


@dataclass(frozen=True)
class Taken:
    uuid: str
    operation: str
    file_digest: str  # as the guest saw it


@contextlib.contextmanager
def cluster_setting(lab, key, value):
    lab.fleet(f"ctl set-config {key} {value}")
    try:
        yield
    finally:
        lab.fleet(f"ctl unset-config {key}")


@pytest.fixture(scope="module")
def db(lab):
    with (
        store_on_nfs(lab),
        created(lab, "db", "--node h2") as guest,
    ):
        guest.wait_for_boot()
        guest.assert_confined_kvm(lab.h2)
        try:
            yield guest
        finally:
            for snapshot in lab.json("snapshot list --instance db")["items"]:
                lab.fleet(f"snapshot delete {snapshot['uuid']}")
        # This includes the names that NFS gives to a deleted file that is still open.
        remains = f"find {SERVED_STORE} -mindepth 1 -name hosts -prune -o -not -name incoming -print 2>&1 || true"
        wait_for(lambda: lab.server.run(remains) == "", "the store is empty")


@pytest.fixture(scope="module")
def chain(lab, db):
    taken = {}
    for name, extent in WRITES.items():
        db.run(f"dd if=/dev/urandom of=/data/file bs=1M {extent} iflag=fullblock conv=notrunc && sync")
        lab.complete(f"snapshot create db --name {name}")
        shown = lab.json(f"snapshot show {name}")
        taken[name] = Taken(shown["uuid"], shown["operation_id"], file_digest(db))
    return taken


def file_digest(guest) -> str:
    """Read from the disk, not from the page cache."""
    return guest.run("echo 3 >/proc/sys/vm/drop_caches; md5sum /data/file")


def stored_files(lab, snapshot: Taken) -> set[str]:
    return set(lab.server.run(f"ls -A {SERVED_STORE}/{snapshot.uuid}").split())


def sha256_on_server(lab, file: str) -> str:
    return lab.server.run(f"sha256sum {SERVED_STORE}/{file}").split()[0]


def hosts_that_sent_ranges(lab, guest, kind: str) -> set[str]:
    (operation,) = [operation for operation in guest.operations() if operation["kind"] == kind]
    return hosts_that_served(lab, f"{operation['uuid']}/snapshot/disks/root/files/")


def is_damage_reported(lab) -> bool:
    return "snapshot_damaged" in lab.attempt("--json status --conditions").stdout


@contextlib.contextmanager
def rotten(lab, file: str):
    """Zero one block below the server's file system. The file's attributes stay, so no client's cache notices."""
    block = lab.server.run(f"sync; debugfs -c -R 'bmap {SERVED_STORE}/{file} 1000' /dev/vda")
    assert int(block) > 0
    write = f"of=/dev/vda bs=4K seek={block} count=1 oflag=direct; echo 1 >/proc/sys/vm/drop_caches"
    lab.server.run(f"dd if=/dev/vda of=/run/block bs=4K skip={block} count=1 iflag=direct")
    lab.server.run(f"dd if=/dev/zero {write}")
    try:
        yield
    finally:
        lab.server.run(f"dd if=/run/block {write}")


def test_both_hosts_write_each_file_of_a_chain(lab, chain):
    for name, snapshot in chain.items():
        file = "disk.qcow2" if name == "full" else "disk.increment.qcow2"
        assert stored_files(lab, snapshot) == {"manifest.json", file, "disk.sums"}
        assert hosts_that_served(lab, f"{snapshot.operation}/snapshot/disk/pieces") == BOTH_HOSTS
        shown = lab.json(f"snapshot show {name}")
        assert sha256_on_server(lab, f"{snapshot.uuid}/{file}") == shown["sha256"]
        written_mb = FILE_MB if name == "full" else 1
        assert written_mb * MIB < shown["size_bytes"] < (written_mb + 1) * MIB
    assert hosts_that_served(lab, "/read-back") == BOTH_HOSTS

    lab.fleet("snapshot verify --instance db")


def test_increments_restore_and_create_after_their_parent_is_deleted(lab, db, chain):
    assert len({snapshot.file_digest for snapshot in chain.values()}) == len(chain)
    lab.fleet("snapshot delete full")
    wait_for(lambda: "deleted" in stored_files(lab, chain["full"]), "the parent is marked as hidden")

    lab.complete("instance stop db")
    lab.complete("instance restore db --snapshot first")
    lab.complete("instance start db")
    db.wait_for_boot()
    db.assert_confined_kvm(lab.h2)
    assert file_digest(db) == chain["first"].file_digest
    assert hosts_that_sent_ranges(lab, db, "restore") == BOTH_HOSTS

    with deleted_afterwards(lab, "twin"):
        lab.complete("instance create twin --snapshot second --node h1 --ssh-key /root/.ssh/authorized_keys")
        twin = Guest(lab, "twin")
        twin.wait_for_boot()
        twin.assert_confined_kvm(lab.h1)
        assert file_digest(twin) == chain["second"].file_digest
        assert hosts_that_sent_ranges(lab, twin, "create") == BOTH_HOSTS
        assert lab.server.run(f"find /srv/nfs-1/instances/{twin.uuid} -name 'disk.*'")


def test_verify_finds_damage_that_the_caches_of_both_hosts_hide(lab, chain):
    file = f"{chain['full'].uuid}/disk.qcow2"
    for machine in lab.hypervisors.values():
        machine.run(f"cat {MOUNTED_STORE}/{file} >/dev/null")

    with rotten(lab, file):
        assert lab.attempt("snapshot verify second").returncode == 1
        damage = {"snapshot_uuid": chain["full"].uuid, "file": "disk.qcow2", "damage": "altered"}
        for name in ("first", "second"):
            assert lab.json(f"snapshot show {name}")["damaged_files"] == [damage]
        wait_for(lambda: is_damage_reported(lab), "the damage is a condition")

    lab.fleet("snapshot verify second")
    assert not lab.json("snapshot show first")["spoiled"]
    wait_for(lambda: not is_damage_reported(lab), "the condition ends")


@pytest.mark.usefixtures("chain")
def test_server_that_hangs_during_a_verification_is_no_damage(lab):
    def is_verifying() -> bool:
        shown = lab.json("snapshot show second")
        assert not shown["spoiled"]
        return shown["verifying"]

    # At this rate, the verification is still reading when the server stops.
    with cluster_setting(lab, "SNAPSHOT_VERIFY_RATE_MB", 1):
        lab.fleet("snapshot verify second --no-wait")
        with lab.server.frozen():
            began = time.monotonic()
            for _ in BOTH_HOSTS:
                assert "it does not answer" in lab.attempt("snapshot verify first --no-wait").stderr

            def keeps_waiting() -> bool:
                assert is_verifying()
                # Long enough for the other host to take the lease, and to try too.
                return time.monotonic() - began > verifier.LEASE_SECONDS + verifier.RETRY_SECONDS

            wait_for(keeps_waiting, "the hang has lasted long enough")

    wait_for(lambda: not is_verifying(), "the verification ends")
    assert not is_damage_reported(lab)
    lab.wait_for_nodes()
