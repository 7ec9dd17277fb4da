"""A folder with a file that this user may not delete, such as an immutable file."""

import errno
import os

import pytest

from fleet.model.disks import ROOT
from fleet.model.storage.leftovers import ASIDE_ORIGINS, LeftoverOrigin
from fleet.storage.directory import entries
from fleet.storage.directory.volumes import DirectoryVolumes
from fleet.storage.stale_copy import StaleCopy

GUEST = "11111111-1111-1111-1111-111111111111"


@pytest.fixture
def volumes(tmp_path):
    volumes = DirectoryVolumes(tmp_path / GUEST)
    volumes.create(ROOT, 1)
    return volumes


def refuse_unlink(monkeypatch, name, number):
    unlink = os.unlink

    def refusing(path, **options):
        if os.fspath(path).endswith(name):
            raise OSError(number, os.strerror(number), path)
        unlink(path, **options)

    monkeypatch.setattr(os, "unlink", refusing)


def undeletable_files(pool):
    [entry] = [entry for entry in entries.read_page(pool, "").entries if entry.suffix]
    assert ASIDE_ORIGINS[entry.suffix.partition("-")[0]] is LeftoverOrigin.UNDELETABLE
    return [file.name for file in (pool / entry.name).iterdir()]


def test_delete_leaves_only_the_protected_disk(volumes, tmp_path, monkeypatch):
    [root] = volumes.find(ROOT)
    for name in ("a", "z"):
        volumes.create(name, 1)
    refuse_unlink(monkeypatch, root.basename, errno.EPERM)

    volumes.delete_all()

    assert not volumes.folder.exists()
    assert undeletable_files(tmp_path) == [root.basename]


def test_stale_copy_of_a_move_becomes_a_leftover(volumes, tmp_path, monkeypatch):
    [root] = volumes.find(ROOT)
    stale = StaleCopy(volumes, ROOT)
    stale.set_aside()
    refuse_unlink(monkeypatch, root.basename, errno.EACCES)

    stale.delete()

    assert not stale.exists()
    assert undeletable_files(tmp_path) == [root.basename]


def test_staging_of_a_restore_leaves_the_folder_of_its_guest(volumes, tmp_path, monkeypatch):
    staging = volumes.staging("restore-1")
    staging.begin("prepared.json", b"{}")
    refuse_unlink(monkeypatch, "prepared.json", errno.EPERM)

    staging.remove()

    assert (volumes.staging_names(), volumes.names()) == (set(), {ROOT})
    assert undeletable_files(tmp_path) == ["prepared.json"]


def test_protected_disk_that_a_restore_has_made_obsolete_stays(volumes, monkeypatch):
    [root] = volumes.find(ROOT)
    refuse_unlink(monkeypatch, root.basename, errno.EPERM)

    volumes.staging("restore-1").delete_current(root.basename)

    assert volumes.exists(root)


def test_failing_storage_is_an_error(volumes, monkeypatch):
    [root] = volumes.find(ROOT)
    refuse_unlink(monkeypatch, root.basename, errno.EIO)

    with pytest.raises(OSError, match="Input/output"):
        volumes.delete_all()

    assert volumes.names() == {ROOT}
