"""Deleting the members of chains, in any order and at any moment."""

import random
from concurrent.futures import ThreadPoolExecutor

import pytest

from fleet.ledger.records.snapshots import hidden_snapshots, snapshot_holds
from fleet.model.access.actor import FLEET
from fleet.model.errors import Conflict
from fleet.model.snapshots import snapshot_chains
from fleet.services.disk_snapshots import catalogue, chains
from fleet.services.disk_snapshots.rebuild import rebuild
from fleet.services.disk_snapshots.store import DiskSnapshotStore
from fleet.services.operations.disks.disk_requests import RemoveDisk
from fleet.services.operations.snapshots.restore import restore_instance
from fleet.services.operations.snapshots.snapshot import take_snapshot
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs import sites
from tests.support.rigs.chains import (
    Guest,
    file_of,
    parents,
    require_exact_store,
    stopped_guest,
)
from tests.support.rigs.disk_snapshots import change, listed, store_of
from tests.support.rigs.sites import Outage
from tests.support.scale.sizes import sized

pytestmark = pytest.mark.system

site = sites.site_on_emptied_ledger


@pytest.fixture
def guest(site: Outage) -> Guest:
    return stopped_guest(site)


@pytest.mark.parametrize("seed", range(sized(2, soak=20)))
def test_any_order_of_deletes_keeps_exactly_what_is_needed(
    site: Outage, guest: Guest, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    monkeypatch.setattr(snapshot_chains, "links_allowed", lambda _base, disk: {"root": 5, "data": 3}[disk])
    chance = random.Random(seed)
    guest.add_data_disk()

    for _ in range(sized(24, soak=80)):
        present = listed(site)
        action = (
            chance.choice(["take", "take", "take", "delete", "delete", "restore", "rebuild"]) if present else "take"
        )
        if action == "take":
            guest.write("data")
            guest.take(f"s{len(guest.saved)}")
        elif action == "delete":
            guest.delete(chance.choice(present))
        elif action == "restore":
            guest.restore(chance.choice(present))
        else:
            for table in ("disk_snapshots", "snapshot_holds"):
                execute(site.db, f"DELETE FROM {table}")
            list(rebuild(site.db, store_of(site), "test", dry_run=False))
            assert [snapshot.name for snapshot in listed(site)] == [snapshot.name for snapshot in present]
        require_exact_store(site)

    for snapshot in chance.sample(listed(site), len(listed(site))):
        guest.restore(snapshot)
        guest.delete(snapshot)
        require_exact_store(site)
    catalogue.tidy(site.context)
    assert (site.count("disk_snapshots"), site.count("snapshot_holds")) == (0, 0)


def test_parent_that_is_deleted_during_the_copy_stays_hidden(
    site: Outage, guest: Guest, monkeypatch: pytest.MonkeyPatch
) -> None:
    parent = guest.take("nightly")
    choose_parents = chains.choose_parents

    def choose_and_delete(*arguments):
        links = choose_parents(*arguments)
        guest.delete(parent)
        catalogue.tidy(site.context)
        return links

    with monkeypatch.context() as patch:
        patch.setattr(chains, "choose_parents", choose_and_delete)
        child = guest.take()

    assert (listed(site), parents(child)) == ([child], {"root": parent.uuid})
    guest.restore(child)
    guest.take("nightly")  # its name is free
    require_exact_store(site)


def test_parent_that_is_deleted_before_its_hold_means_a_full_copy(
    site: Outage, guest: Guest, monkeypatch: pytest.MonkeyPatch
) -> None:
    parent = guest.take()
    hold_parent = snapshot_holds.hold_parent

    def delete_and_hold(*arguments):
        guest.delete(parent)
        return hold_parent(*arguments)

    monkeypatch.setattr(snapshot_holds, "hold_parent", delete_and_hold)

    assert parents(guest.take()) == {"root": ""}
    require_exact_store(site)


def test_large_store_is_listed_once_for_many_deletes(
    site: Outage, guest: Guest, monkeypatch: pytest.MonkeyPatch
) -> None:
    _, *later = (guest.take() for _ in range(4))
    listings = []
    uuids = DiskSnapshotStore.uuids
    monkeypatch.setattr(DiskSnapshotStore, "uuids", lambda store: listings.append(store) or uuids(store))
    monkeypatch.setattr(catalogue, "SMALL_STORE_SNAPSHOTS", 3)

    guest.delete(*reversed(later))
    catalogue.tidy(site.context)

    assert len(listings) == 1
    require_exact_store(site)


def test_failed_child_lets_its_parent_go(site: Outage, guest: Guest) -> None:
    parent = guest.take()
    site.set_faults("n1", {"failures": {"copy_out": {"probability": 1.0, "fault": "refused", "transient": False}}})
    assert site.carry_out(take_snapshot(site.context, guest.uuid, None, None, by=FLEET).operation_id) == "failed"

    guest.delete(parent)

    assert store_of(site).uuids() == set()


def test_concurrent_deletes_spare_the_chain_that_is_being_read(site: Outage, guest: Guest) -> None:
    *older, read, newest = (guest.take() for _ in range(6))
    operation_id = restore_instance(site.context, guest.uuid, None, read.uuid, by=FLEET).operation_id

    with ThreadPoolExecutor(5) as pool:
        list(pool.map(guest.delete, [*older, newest]))
    with pytest.raises(Conflict, match="is getting its disk"):
        guest.delete(read)

    assert site.carry_out(operation_id) == "done"
    assert guest.content() == guest.saved[read.uuid]
    catalogue.tidy(site.context)
    require_exact_store(site)


@pytest.mark.parametrize("end", ["release", "expiry"])
def test_hold_keeps_whole_snapshots_and_their_chains(site: Outage, guest: Guest, end: str) -> None:
    base = guest.take()
    last = guest.take()
    guest.delete(base)
    assert {held.uuid for held in chains.hold(site.db, "copy", [last.uuid], 3600)} == {base.uuid, last.uuid}

    guest.delete(last)
    catalogue.tidy(site.context)
    assert (listed(site), file_of(site, base).exists(), file_of(site, last).exists()) == ([], True, True)
    assert snapshot_holds.renew(site.db, "copy", 3600)

    if end == "release":
        snapshot_holds.release(site.db, "copy")
    else:
        execute(site.db, "UPDATE snapshot_holds SET expires_at = 1 WHERE holder = 'copy'")
    assert not snapshot_holds.renew(site.db, "copy", 3600)
    catalogue.tidy(site.context)
    assert store_of(site).uuids() == set()


def test_tidy_continues_after_a_crash_between_the_files_and_the_row(
    site: Outage, guest: Guest, monkeypatch: pytest.MonkeyPatch
) -> None:
    guest.add_data_disk()
    base = guest.take()
    change(site, guest.uuid, RemoveDisk("data"))
    guest.take()

    def crash(*_arguments):
        raise SystemExit

    with monkeypatch.context() as patch:
        patch.setattr(hidden_snapshots, "keep", crash)
        with pytest.raises(SystemExit):
            guest.delete(base)

    catalogue.tidy(site.context)
    require_exact_store(site)
