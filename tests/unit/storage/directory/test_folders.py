"""Marking, checking and measuring storage pools, on real mounts."""

import ctypes
import os
import shutil
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from functools import wraps
from pathlib import Path
from uuid import uuid4

import psutil
import pytest

from fleet.measure import pools as meter_module
from fleet.measure.pools import PoolMeter
from fleet.model.config.machine_config import NodeKeys
from fleet.model.domains.driver_errors import StorageOffline
from fleet.model.storage.pool_setting import parse_pools
from fleet.model.storage.storage_pools import PoolSample
from fleet.storage.directory import folders as pool_folders
from fleet.storage.directory import marking as pool_marking
from fleet.storage.directory.folders import MARKER_FILE, PoolMarker
from fleet.storage.pool import NotMarked
from fleet.storage.pools import Pools
from fleet.trial.embedded_hosts.machine import CLONE_NEWNS, mount
from tests.servers import wait_until


def with_own_mounts(test):
    """Run the test in a thread with a mount namespace of its own, so that no mount outlives it."""

    def run(fixtures):
        if ctypes.CDLL(None).unshare(CLONE_NEWNS):
            pytest.skip("this user cannot mount")
        shell("mount --make-rprivate /")
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(psutil, "PROCFS_PATH", str(Path("proc").absolute()))
            test(**fixtures)

    @wraps(test)
    def in_thread(**fixtures):
        Path("proc").mkdir()
        Path("proc/self").symlink_to("/proc/thread-self")
        with ThreadPoolExecutor() as executor:
            executor.submit(run, fixtures).result()

    return pytest.mark.system(in_thread)


def shell(script):
    subprocess.run(["sh", "-ec", script], check=True)


@pytest.fixture
def node(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(pool_marking, "FSTAB", tmp_path / "fstab")
    for name in ("instances", "blobs", "bulk", "added", "shared"):
        Path(name).mkdir()
    pools = parse_pools(f"added={tmp_path}/added,bulk={tmp_path}/bulk,shared={tmp_path}/shared/a/b@nfs")
    return NodeKeys(instances_path=f"{tmp_path}/instances", blobs_path=f"{tmp_path}/blobs", node_storage_pools=pools)


def mark_pool(node, pool, **options):
    return Pools.of(node)[pool].prepare(**options)


def cause(node, pool):
    with pytest.raises(StorageOffline) as raised:
        Pools.of(node).require_online(pool)
    return str(raised.value)


@pytest.mark.parametrize(
    ("mark", "expected"),
    [
        ("", "is damaged"),
        ("[]", "is damaged"),
        ('{"pool": "fast", "marked_at": 1}', "has the marker of pool 'fast'"),
        ('{"pool": "bulk", "marked_at": 1}', "shares the file system of pool default"),
    ],
)
def test_pool_is_offline_in_spite_of_a_mark(node, mark, expected):
    Path("bulk", MARKER_FILE).write_text(mark)
    assert expected in cause(node, "bulk")


def test_pool_that_left_the_setting_is_offline(node):
    assert cause(node, "old") == "pool old is not in the node's NODE_STORAGE_POOLS"


def test_disks_of_guests_are_own_use_and_those_set_aside_are_foreign(node, monkeypatch):
    monkeypatch.setattr(meter_module, "GIB", 2**20)
    monkeypatch.setattr("fleet.storage.directory.pool.GIB", 2**20)
    monkeypatch.setattr("fleet.storage.footprints.MIB", 2**10)
    PoolMarker("bulk", fixed_size_gb=100).write(Path("bulk"))
    for folder, size in ((f"{uuid4()}", 3), (f"{uuid4()}.evacuated-1", 2)):
        Path("bulk", folder).mkdir()
        Path("bulk", folder, "data.logs.qcow2").write_bytes(os.urandom(size * 2**20))

    pool = PoolMeter(Pools.of(node)).read()["bulk"]

    assert (pool.total_gb, pool.free_gb, pool.foreign_gb) == (100, 95, 2)


@with_own_mounts
def test_pool_is_online_from_its_mark_until_it_is_unmounted(node):
    shell("mount -t tmpfs pool bulk; chown 7:8 instances; chmod 0710 instances")
    assert "fleet node mark-pool bulk" in cause(node, "bulk")

    assert [mark_pool(node, "bulk"), mark_pool(node, "bulk")] == [True, False]
    found = Path("bulk").stat()
    assert (found.st_uid, found.st_gid, found.st_mode) == (7, 8, 0o40710)
    pools = Pools.of(node)
    findings = [finding for name in pools.further for finding in pools[name].check(None, has_libvirt=False)]
    assert [finding.verdict for finding in findings] == ["failed", "ok", "failed"]

    shell("umount bulk")
    assert "is not mounted" in cause(node, "bulk")
    with pytest.raises(NotMarked, match="--again"):
        mark_pool(node, "bulk", any_file_system=True)
    shell("mount -t tmpfs new bulk")
    assert mark_pool(node, "bulk", again=True)


@with_own_mounts
def test_doubtful_folder_gets_no_mark(node, tmp_path):
    def refuses(pool, problem, **options):
        before = set(tmp_path.glob(f"{pool}/**/*"))
        with pytest.raises(NotMarked, match=problem):
            mark_pool(node, pool, **options)
        assert set(tmp_path.glob(f"{pool}/**/*")) == before

    refuses("bulk", "shares the file system of pool default")
    shell("for folder in instances shared added; do mount -t tmpfs pool $folder; done; touch added/backup")
    if tmp_path.stat().st_dev == Path("/").stat().st_dev:
        refuses("bulk", "on the root file system")
    Path("fstab").write_text(f"/dev/sdb {tmp_path}/bulk/ ext4 nofail\n#/dev/sdc {tmp_path}/shared/a ext4\n")
    refuses("bulk", "is not mounted", any_file_system=True, again=True)
    refuses("added", "other files, such as backup")
    refuses("shared", "on a local file system")
    assert mark_pool(node, "shared", any_file_system=True)


@with_own_mounts
def test_second_pool_on_a_file_system_leaves_the_first_online(node):
    shell("mount -t tmpfs pool bulk; mkdir bulk/.other; mount --bind bulk/.other added")
    mark_pool(node, "bulk")
    with pytest.raises(NotMarked, match="shares the file system of pool bulk"):
        mark_pool(node, "added")

    PoolMarker("added", time.time()).write(Path("added"))

    assert "shares the file system of pool bulk" in cause(node, "added")
    assert Pools.of(node).is_online("bulk")


@with_own_mounts
def test_full_pool_stays_online_and_a_read_only_one_does_not(node):
    shell("mount -t tmpfs -o size=64k pool bulk; mount -t tmpfs pool added")
    mark_pool(node, "bulk")
    mark_pool(node, "added")
    Path("bulk/filler").write_bytes(bytes(shutil.disk_usage("bulk").free))
    shell("mount -o remount,ro added")

    pools = PoolMeter(Pools.of(node)).read()

    assert (pools["bulk"].offline, pools["bulk"].free_gb) == ("", 0)
    assert pools["added"].offline.endswith("cannot be written: Read-only file system")


@pytest.mark.skipif(not os.access("/dev/fuse", os.W_OK), reason="this user cannot open /dev/fuse")
@with_own_mounts
def test_hanging_pool_delays_no_reading_leaves_the_others_online_and_recovers(node, monkeypatch):
    monkeypatch.setattr(pool_folders, "ANSWER_SECONDS", 2)
    monkeypatch.setattr(meter_module, "PROBE_SECONDS", 0)
    shell("mount -t tmpfs -o size=50g pool bulk; mount -t tmpfs pool added")
    mark_pool(node, "added")
    mark_pool(node, "bulk")
    meter = PoolMeter(Pools.of(node))
    meter.read()

    with Path("/dev/fuse").open("r+b", buffering=0) as unserved:
        mount("hanging", "added", "fuse", 0, f"fd={unserved.fileno()},rootmode=40000,user_id=0,group_id=0")
        assert not meter.read()["added"].offline  # it has not waited for the answer
        wait_until(lambda: "does not answer" in meter.read()["added"].offline, seconds=20, what="the time limit")
        assert meter.read()["bulk"] == PoolSample(total_gb=50, free_gb=49, foreign_gb=1, reservation_gb=20)
    shell("umount --lazy --no-canonicalize $PWD/added")

    wait_until(lambda: meter.read()["added"].total_gb is not None, seconds=20, what="the recovery")
