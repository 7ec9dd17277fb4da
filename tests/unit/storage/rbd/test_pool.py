"""An RBD pool's eviction and its check of the key, on a stand-in for Ceph."""

import errno
import time
from unittest.mock import Mock

import pytest

from fleet.model.base.units import GIB
from fleet.model.disks import ROOT
from fleet.model.nodes.findings import Verdict
from fleet.model.storage.storage_pools import PoolSample
from fleet.storage.pool import NotMarked
from fleet.storage.rbd import pool as rbd_pool
from fleet.storage.rbd import space
from fleet.storage.rbd.commands import Ceph
from fleet.storage.rbd.images import RbdImages
from fleet.storage.rbd.probe import Probe
from tests.support.storage.rbd_images import FakeCeph, volumes_of

DENIED = OSError(errno.EPERM, "denied")


@pytest.fixture
def pool(tmp_path):
    location = Mock(ceph_pool="vms", total_gb=None)
    ceph = Ceph(config_file="", user="fleet", key_file="")
    return rbd_pool.RbdPool("vms", location, ceph=ceph, fleet_id="standin1", notes=str(tmp_path))


@pytest.mark.parametrize(
    ("free_gb", "unused_hours", "stays"), [(9, 1, True), (9, 25, False), (0, 1, False), (0, 0, True)]
)
def test_census_evicts_unused_bases_sooner_in_a_full_pool(pool, monkeypatch, free_gb, unused_hours, stays):
    def run(program, *arguments, **_options):
        if "--pool" in arguments:  # the census itself
            return b'{"images": []}'
        return ceph.run(program, *(word for word in arguments if word not in {"--format", "json"}))

    ceph = FakeCeph()
    images = ceph.node()
    file = pool.folder / "used.raw"
    file.parent.mkdir(parents=True)
    file.write_bytes(b"image")
    volumes_of(images, pool.folder).create(ROOT, 1, image=file)
    used = set(images.names())
    unused = {"base.draft.killed", "base.unused.512"}
    for name in unused:
        images.create(name, 512)
    stats = {"stored": GIB, "max_avail": free_gb * GIB, "quota_bytes": 0, "quota_objects": 0}
    monkeypatch.setattr(Ceph, "run", staticmethod(run))
    monkeypatch.setattr(rbd_pool, "read_stats", lambda _images: stats)
    monkeypatch.setattr(space, "CENSUS_WAIT_SECONDS", None)
    monkeypatch.setattr(RbdImages, "used_at_us", lambda *_: (time.time() - unused_hours * 3600) * 1e6)

    pool.guests_mb()

    assert set(images.names()) == (used | unused if stays else used)


@pytest.mark.parametrize(
    ("answers", "verdict"),
    [
        ([DENIED], Verdict.OK),
        ([b"", b""], Verdict.WARNING),
        ([b"", OSError(errno.ETIMEDOUT, "silent")], Verdict.WARNING),
        ([b"", DENIED], Verdict.FAILED),
    ],
)
def test_only_a_key_that_cannot_break_locks_fails(pool, monkeypatch, answers, verdict):
    monkeypatch.setattr(Probe, "run", lambda _probe: PoolSample())
    monkeypatch.setattr(rbd_pool, "check_trash", lambda *_: ())
    monkeypatch.setattr(Ceph, "run", Mock(side_effect=answers * 2))

    assert list(pool.check(None, has_libvirt=True))[-1].verdict is verdict
    if verdict is Verdict.FAILED:
        with pytest.raises(NotMarked, match=r"stale lock.*give client\.fleet mon 'profile rbd'"):
            pool.prepare()
    else:
        assert not pool.prepare()
