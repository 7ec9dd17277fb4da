"""Snapshot policies, on a clock that the tests set. The window is 01:00-05:00 in UTC."""

import pytest

from fleet.ledger.records.access import namespaces
from fleet.ledger.records.snapshots import coverage, snapshot_policies
from fleet.model.access.actor import FLEET
from fleet.model.instances.update import InstanceUpdate
from fleet.services.operations.changes.update import update_instance
from fleet.services.operations.snapshots import snapshot_schedule
from fleet.services.operations.snapshots.snapshot_policy import WINDOW_CLOSED, PolicySweep
from tests.support.ledger.fleet_setup import execute, rows
from tests.support.rigs import sites
from tests.support.rigs.disk_snapshots import listed, stop, taken
from tests.support.rigs.nights import DAY, Nights
from tests.support.rigs.sites import Outage

pytestmark = pytest.mark.system

site = sites.site_on_emptied_ledger
REFUSES = {"failures": {"copy_out": {"probability": 1.0, "fault": "refused", "transient": False}}}


@pytest.fixture
def nights(site: Outage) -> Nights:
    return Nights(site)


def rotating(site: Outage) -> list[bool]:
    return [snapshot.rotating for snapshot in listed(site)]


def test_policy_covers_present_and_future_guests_once_in_each_window(site: Outage, nights: Nights) -> None:
    (present,) = site.fill(1)
    stop(site, present)
    nights.set_policy()
    (future,) = site.fill(1)
    (left_out,) = site.fill(1, snapshot_policy="off")
    site.fill(1, disk_gb=0)
    site.create("outside", external=True)
    (adopted,) = site.fill(1)
    execute(site.db, "UPDATE instances SET origin = 'adopted' WHERE uuid = :uuid", uuid=adopted)

    assert nights.run(0, "00:59") == []
    assert sorted(nights.run(0, "04:00")) == sorted([present, future])
    assert nights.run(0, "04:30") == []
    assert [(guest.coverage, guest.cover) for guest in coverage.listing(site.db, None, 10, 2)] == [
        ("covered", "cluster_policy"),
        ("covered", "cluster_policy"),
        ("no_disk", "no_disk"),
    ]
    assert {guest.uuid for guest in coverage.listing(site.db, None, 2)} == {left_out, adopted}

    update_instance(site.context, present, None, InstanceUpdate(snapshot_policy="off"), by=FLEET)
    update_instance(site.context, left_out, None, InstanceUpdate(snapshot_policy="on"), by=FLEET)
    assert nights.run(1) == [left_out, future]


@pytest.mark.parametrize("has_other_policy", [False, True])
def test_policy_of_a_new_fleet_owes_no_copy_before_it_begins(site: Outage, nights: Nights, has_other_policy) -> None:
    (uuid,) = site.fill(1)
    nights.set_policy()
    if has_other_policy:
        namespaces.ensure(site.db, "other")
        nights.set_policy("other")
    with nights.at(0, "05:30") as at_us:
        execute(site.db, "UPDATE snapshot_policies SET begins_at = :at WHERE scope = '*'", at=at_us)

    assert nights.run(0, "02:30") == []
    assert nights.overdue(0, "12:00") == []
    assert nights.run(1) == [uuid]


def test_longest_unsaved_guest_goes_first_and_its_retry_last(site: Outage, nights: Nights) -> None:
    recent, old, never = site.fill(3)
    taken(site, old)
    taken(site, recent)
    nights.set_policy()

    site.set_faults("n1", REFUSES)
    with nights.at(0, "01:00"):
        assert nights.start() == [never]
        site.work()
    site.set_faults("n1", {})

    assert nights.run(0, "02:00") == [old, recent, never]


def test_queued_copy_does_not_begin_after_the_window_and_is_overdue_an_hour_later(site: Outage, nights: Nights) -> None:
    (uuid,) = site.fill(1)
    nights.set_policy()
    with nights.at(0, "04:59"):
        assert nights.start() == [uuid]

    nights.run(0, "05:00")

    ended = rows(site.db, "SELECT state, error FROM operations WHERE kind = 'snapshot'")
    assert ended == [{"state": "cancelled", "error": WINDOW_CLOSED}]
    assert nights.overdue(0, "06:00") == []
    assert nights.overdue(0, "06:01") == [uuid]
    assert nights.run(0, "12:00") == []
    assert nights.overdue(1, "00:30") == [uuid]
    assert nights.run(1) == [uuid]
    assert nights.overdue(1, "06:01") == []


def test_row_that_the_sweep_has_not_reached_starts_nothing_after_the_window(site: Outage, nights: Nights) -> None:
    site.fill(1)
    nights.set_policy()
    nights.run(0, "00:00")

    with nights.at(0, "05:00"):
        snapshot_schedule.start_due(site.context)

    assert site.count("operations WHERE kind = 'snapshot'") == 0


def test_rotation_follows_keep_and_a_change_of_policy_deletes_nothing_unasked(site: Outage, nights: Nights) -> None:
    (uuid,) = site.fill(1)
    nights.set_policy(keep=1)
    nights.run(0)
    nights.run(1)
    assert rotating(site) == [True]

    with nights.at(2, "01:00"):
        nights.start()
        nights.set_policy(keep=2)  # while the copy is under way
        site.work()
    assert rotating(site) == [True, True]

    nights.set_policy("system", keep=3)
    nights.run(3)
    assert rotating(site) == [True, True, True]

    snapshot_policies.remove(site.db, "system", by="")
    nights.run(4)
    nights.run(5)
    assert rotating(site) == [True, True, False, False, False]

    update_instance(site.context, uuid, None, InstanceUpdate(snapshot_every_seconds=DAY, snapshot_keep=1), by=FLEET)
    assert rotating(site) == [False] * 5
    assert rows(site.db, "SELECT policy, keep FROM snapshot_schedules") == [{"policy": None, "keep": 1}]


def test_snapshots_of_an_ended_schedule_survive_the_policy(site: Outage, nights: Nights) -> None:
    (uuid,) = site.fill(1, snapshot_every_seconds=DAY)
    nights.set_policy(keep=1)
    assert nights.run(0, "12:00") == [uuid]  # by its own schedule

    update_instance(site.context, uuid, None, InstanceUpdate(snapshot_every_seconds=0), by=FLEET)
    nights.run(1)
    nights.run(2)

    assert rotating(site) == [True, False]


def test_policy_without_a_window_spreads_like_a_schedule(site: Outage, nights: Nights) -> None:
    (uuid,) = site.fill(1)
    nights.set_policy(window="")

    assert nights.run(0, "12:00") == []
    assert nights.run(1, "12:00") == [uuid]


def test_each_pass_of_the_sweep_takes_one_page(site: Outage, nights: Nights) -> None:
    site.fill(3)
    nights.set_policy()
    sweep = PolicySweep(site.db, page_instances=2)

    sweep.advance()
    assert site.count("snapshot_schedules") == 2
    sweep.advance()
    assert site.count("snapshot_schedules") == 3
