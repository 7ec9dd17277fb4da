"""Listing and purging the files of a pool."""

from pathlib import Path
from uuid import UUID

import pytest

from fleet.model.domains.driver_errors import HypervisorError
from fleet.model.storage.leftovers import PoolEntry
from fleet.storage.directory import entries as pool_entries
from fleet.storage.files import rename_durably
from fleet.storage.markers import Markers
from fleet.storage.pools import volumes_in

GUEST = str(UUID(int=1))


class Killed(BaseException):
    pass


@pytest.fixture
def pool(tmp_path: Path) -> Path:
    (tmp_path / GUEST).mkdir()
    (tmp_path / GUEST / "disk.raw").write_text("data")
    return tmp_path


def only_entry(pool: Path) -> PoolEntry:
    (entry,) = [entry for entry in pool_entries.read_page(pool, "").entries if not entry.is_nested]
    return entry


def withdraw(pool: Path, entry: PoolEntry) -> Path:
    return pool_entries.withdraw(pool, entry.name, entry.footprint.stamp, str(entry.id_in("pool")))


def test_pages_have_only_what_fleet_has_made(pool, monkeypatch):
    monkeypatch.setattr(pool_entries, "PAGE_FOLDERS", 2)
    (pool / GUEST / "data.logs.qcow2").touch()
    (pool / "lost+found").mkdir()
    (pool / f"{GUEST}.link").symlink_to(pool / "lost+found")
    (pool / f"{GUEST}.old").mkdir()

    first = pool_entries.read_page(pool, "")
    last = pool_entries.read_page(pool, first.next_start)

    assert last.next_start is None
    assert [(entry.name, entry.disks) for entry in (*first.entries, *last.entries)] == [
        (GUEST, ("logs", "root")),
        (f"{GUEST}/disk.raw", ("root",)),
        (f"{GUEST}/data.logs.qcow2", ("logs",)),
        (f"{GUEST}.old", ()),
    ]


@pytest.mark.parametrize("step", ["withdrawn", "purging"])
def test_killed_purge_keeps_its_id_and_spares_a_new_folder(pool, monkeypatch, step):
    def rename_and_die(source: Path, target: Path) -> None:
        rename_durably(source, target)
        if step in target.name:
            raise Killed

    listed = only_entry(pool)
    with monkeypatch.context() as patch:
        patch.setattr(pool_entries, "rename_durably", rename_and_die)
        with pytest.raises(Killed):
            withdraw(pool, listed)
    for erased in pool.glob("*.purging-*/disk.raw"):
        erased.unlink()
    rest = only_entry(pool)
    assert rest.id_in("pool") == listed.id_in("pool")

    (pool / GUEST).mkdir()
    for _ in range(2):
        pool_entries.erase(withdraw(pool, rest))
    with pytest.raises(HypervisorError, match="have changed"):
        withdraw(pool, listed)
    assert list(pool.iterdir()) == [pool / GUEST]


def test_migration_that_begins_after_the_last_check_keeps_its_folder(pool, monkeypatch):
    def receive_and_rename(source: Path, target: Path) -> None:
        if source.name == GUEST:
            Markers(volumes_in(source), "n2").receiving(["root"], shared=True)
        rename_durably(source, target)

    monkeypatch.setattr(pool_entries, "rename_durably", receive_and_rename)
    with pytest.raises(HypervisorError, match="have changed"):
        withdraw(pool, only_entry(pool))
    assert (pool / GUEST / "disk.raw").read_text() == "data"
