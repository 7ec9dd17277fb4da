"""Chains after the loss or the restore of the ledger. `test_store.py` has single snapshots."""

import shutil
from pathlib import Path

import pytest

from fleet.services.audit.after_backup import discard_open_work
from fleet.services.disk_snapshots import catalogue
from fleet.services.disk_snapshots.rebuild import adopt, rebuild
from fleet.services.disk_snapshots.verifier import Verifier
from fleet.services.leftovers.stores import SnapshotPlace
from fleet.services.operations.disks.disk_requests import RemoveDisk
from tests.support.ledger.fleet_setup import execute, rows
from tests.support.rigs import sites
from tests.support.rigs.chains import (
    Guest,
    file_of,
    require_exact_store,
    spoiled,
    stopped_guest,
    verify,
)
from tests.support.rigs.disk_snapshots import change, listed, store_of
from tests.support.rigs.sites import Outage

pytestmark = pytest.mark.system

site = sites.site_on_emptied_ledger
TABLES = ("disk_snapshots", "snapshot_holds")


@pytest.fixture
def guest(site: Outage) -> Guest:
    return stopped_guest(site)


def rebuilt(site: Outage, *, dry_run: bool = False) -> dict[str, str]:
    found = rebuild(site.db, store_of(site), "test", dry_run=dry_run)
    return {row.get("name", row["uuid"]): row["result"] for row in found}


def dump(site: Outage) -> dict[str, list]:
    return {table: rows(site.db, f"SELECT * FROM {table}") for table in TABLES}


def load(site: Outage, dumped: dict[str, list]) -> None:
    for table in TABLES:
        execute(site.db, f"DELETE FROM {table}")
        for row in dumped.get(table, ()):
            execute(site.db, f"INSERT INTO {table} ({', '.join(row.keys())}) VALUES (:{', :'.join(row.keys())})", **row)
    discard_open_work(site.db, "test")


def test_ledger_that_does_not_know_a_child_keeps_its_parent(site: Outage, guest: Guest) -> None:
    base = guest.take("base")
    parent = guest.take("parent")
    earlier = dump(site)
    child = guest.take("child")
    load(site, earlier)

    guest.delete(parent, base)
    catalogue.tidy(site.context)

    assert rebuilt(site) == {"child": "restored"}
    guest.restore(child)
    require_exact_store(site)


def test_leftover_that_is_a_parent_is_in_use(site: Outage, guest: Guest) -> None:
    parent = guest.take()
    child = guest.take()
    load(site, {})

    leftovers = SnapshotPlace(site.db, store_of(site)).leftovers()

    assert {leftover.name: bool(leftover.in_use) for leftover in leftovers} == {parent.uuid: True, child.uuid: False}


def test_snapshot_that_was_deleted_since_the_backup_is_hidden_again(site: Outage, guest: Guest) -> None:
    guest.add_data_disk()
    base = guest.take("base")
    earlier = dump(site)
    change(site, guest.uuid, RemoveDisk("data"))
    middle = guest.take("middle")
    last = guest.take("last")
    guest.delete(base, middle)
    load(site, earlier)

    assert rebuilt(site, dry_run=True) == {"base": "would hide", "middle": "would hide", "last": "would restore"}
    assert rebuilt(site) == {"base": "hidden", "middle": "hidden", "last": "restored"}
    assert (rebuilt(site), spoiled(site)) == ({}, set())
    require_exact_store(site)
    guest.restore(last)


def test_lost_folder_spoils_its_descendants_until_it_returns(site: Outage, guest: Guest, tmp_path: Path) -> None:
    base = guest.take("base")
    guest.take("middle")
    last = guest.take("last")
    folder = store_of(site).folder / base.uuid
    shutil.move(folder, tmp_path / "away")

    assert (rebuilt(site), spoiled(site)) == ({"base": "forgotten"}, {"middle", "last"})
    verify(site, last)
    assert spoiled(site) == {"middle", "last"}

    shutil.move(tmp_path / "away", folder)
    assert rebuilt(site) == {"base": "restored"}
    Verifier(site.context).work_off()
    assert spoiled(site) == set()
    guest.delete(base)
    guest.restore(last)


def test_empty_ledger_gets_what_can_be_restored(site: Outage, guest: Guest) -> None:
    guest.add_data_disk()
    base = guest.take("base")
    with_data = guest.take("with-data")
    change(site, guest.uuid, RemoveDisk("data"))
    guest.restore(base)
    change(site, guest.uuid, RemoveDisk("data"))
    only_root = guest.take("only-root")
    file_of(site, base, "data").unlink()
    load(site, {})

    assert rebuilt(site) == {"base": "restored", with_data.uuid: "skipped", "only-root": "restored"}
    assert spoiled(site) == {"base"}
    guest.restore(only_root)


def test_adoption_lists_a_hidden_snapshot_whose_files_are_back(site: Outage, guest: Guest, tmp_path: Path) -> None:
    guest.add_data_disk()
    base = guest.take("base")
    wanted = guest.take("wanted")
    shutil.copytree(store_of(site).folder, tmp_path / "copy")
    change(site, guest.uuid, RemoveDisk("data"))
    guest.take("last")
    guest.delete(base, wanted)
    shutil.copytree(tmp_path / "copy", store_of(site).folder, dirs_exist_ok=True)
    (store_of(site).folder / wanted.uuid / "deleted").unlink()

    assert adopt(site.db, store_of(site), wanted.uuid, "test")["result"] == "restored"

    catalogue.tidy(site.context)
    assert [snapshot.name for snapshot in listed(site)] == ["last", "wanted"]
    require_exact_store(site)
    guest.restore(wanted)
