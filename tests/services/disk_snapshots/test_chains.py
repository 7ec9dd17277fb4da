"""Which parent a copy gets, and how chains meet the rotation and the limits."""

import pytest

from fleet.model.base.units import GIB
from fleet.model.errors import Conflict
from fleet.model.snapshots import snapshot_chains
from fleet.services.disk_snapshots import catalogue
from fleet.services.disk_snapshots.verifier import Verifier
from fleet.services.operations.disks.disk_requests import AddDisk, RemoveDisk, UpdateDisk
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs import sites
from tests.support.rigs.chains import (
    DATA,
    Guest,
    file_of,
    flip_a_bit,
    parents,
    require_exact_store,
    spoiled,
    stopped_guest,
    verify,
)
from tests.support.rigs.disk_snapshots import change, listed, set_limit, store_of, take_only_full_copies, taken
from tests.support.rigs.sites import Outage

pytestmark = pytest.mark.system

site = sites.site_on_emptied_ledger


@pytest.fixture
def guest(site: Outage) -> Guest:
    return stopped_guest(site)


def test_parent_is_the_last_snapshot_in_the_history_of_the_disk(site: Outage, guest: Guest) -> None:
    first = guest.take()
    second = guest.take()
    assert (parents(first), parents(second)) == ({"root": ""}, {"root": first.uuid})
    assert second.chain_bytes == second.stored_bytes + first.size_bytes
    assert [store_of(site).manifest(snapshot.uuid).format for snapshot in (first, second)] == [1, 5]

    guest.restore(first)
    assert parents(guest.take()) == {"root": first.uuid}

    copy = site.create("copy", snapshot=second.uuid)
    site.work()
    assert parents(taken(site, copy.uuid)) == {"root": ""}


def test_new_chains_avoid_the_last_night_of_the_others(site: Outage, guest: Guest) -> None:
    hidden = guest.take()
    guest.take()
    guest.delete(hidden)
    others = [site.create(name, disk_gb=1) for name in ("b", "c")]
    site.work()

    bases = [hidden, *(taken(site, other.uuid) for other in others)]

    assert [snapshot_chains.links_allowed(base, "root") for base in bases] == [30, 29, 28]


def test_parent_belongs_to_a_disk_and_not_to_its_name(site: Outage, guest: Guest) -> None:
    only_root = guest.take()
    guest.add_data_disk()
    both = guest.take()
    assert parents(both) == {"root": only_root.uuid, "data": ""}

    change(site, guest.uuid, UpdateDisk("data", snapshot=False))
    without = guest.take()
    change(site, guest.uuid, UpdateDisk("data", snapshot=True))
    again = guest.take()
    assert parents(again) == {"root": without.uuid, "data": both.uuid}

    change(site, guest.uuid, RemoveDisk("data"), AddDisk(DATA))
    assert parents(guest.take()) == {"root": again.uuid, "data": ""}


@pytest.mark.parametrize("trouble", ["missing base", "verified damage", "damaged sums"])
def test_trouble_in_a_chain_means_a_full_copy_of_that_disk(site: Outage, guest: Guest, trouble: str) -> None:
    guest.add_data_disk()
    base = guest.take("base")
    parent = guest.take("parent")
    if trouble == "missing base":
        file_of(site, base).unlink()
    elif trouble == "damaged sums":
        flip_a_bit(file_of(site, parent, sums=True))
    else:
        flip_a_bit(file_of(site, base))
        verify(site, parent)

    new = guest.take()
    Verifier(site.context).work_off()

    assert parents(new) == {"root": "", "data": parent.uuid}
    assert spoiled(site) == ({"parent"} if trouble == "damaged sums" else {"base", "parent"})
    guest.delete(base, parent)
    require_exact_store(site)
    guest.restore(new)


def test_limit_with_room_for_one_chain_lets_the_chains_follow_each_other(
    site: Outage, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(snapshot_chains, "links_allowed", lambda _base, _disk: 4)
    guest = stopped_guest(site, snapshot_every_seconds=86_400, snapshot_keep=3)
    first = guest.next_night()
    set_limit(site, f"{1.7 * first.stored_bytes / GIB:.3f}")

    nights = [guest.next_night() for _ in range(5)]

    assert [night.links["root"].depth for night in nights] == [1, 2, 3, 0, 1]
    require_exact_store(site)
    with pytest.raises(Conflict, match="SNAPSHOT_GB_MAX"):  # only the schedule will make up for the old chain
        guest.take()
    guest.next_night()
    assert first.uuid not in store_of(site).uuids()


def test_rotation_keeps_the_last_good_snapshot(site: Outage, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshot_chains, "links_allowed", lambda _base, _disk: 1)
    guest = stopped_guest(site, snapshot_every_seconds=86_400, snapshot_keep=2)
    good = guest.next_night()
    bad = guest.next_night()
    flip_a_bit(file_of(site, bad))
    verify(site, bad)
    execute(site.db, "UPDATE snapshot_schedules SET keep = 1")

    catalogue.rotate(site.context, guest.uuid)
    assert [snapshot.uuid for snapshot in listed(site)] == [bad.uuid, good.uuid]

    new = guest.next_night()
    assert listed(site) == [new]


def test_chain_outlasts_a_copy_that_was_not_read_back(site: Outage) -> None:
    guest = stopped_guest(site, snapshot_every_seconds=86_400, snapshot_keep=3)
    guest.next_night()
    increment = guest.next_night()
    guest.fill()
    with pytest.MonkeyPatch.context() as without_parent:
        take_only_full_copies(without_parent)
        full = guest.next_night()
    execute(site.db, f"UPDATE disk_snapshots SET links = NULL WHERE uuid = '{full.uuid}'")  # as from a worker of 0.4.0
    execute(site.db, "UPDATE snapshot_schedules SET keep = 1")

    catalogue.rotate(site.context, guest.uuid)
    assert [snapshot.uuid for snapshot in listed(site)] == [full.uuid, increment.uuid]

    Verifier(site.context).work_off()
    catalogue.rotate(site.context, guest.uuid)
    assert store_of(site).uuids() == {full.uuid}
