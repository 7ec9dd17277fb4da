"""The policy's snapshots of a deleted guest. The policy keeps two nights, and the guest goes at noon of the second."""

import pytest
from alembic.migration import MigrationContext
from alembic.operations import Operations

from fleet.ledger.migrations.versions import r0052_protection
from fleet.ledger.records.snapshots import disk_snapshots, required_snapshots, snapshot_holds, snapshot_policies
from fleet.model.access.actor import FLEET
from fleet.model.base.timestamps import format_minute, iso
from fleet.model.snapshots.snapshot_policy import CLUSTER
from fleet.services.disk_snapshots import catalogue
from fleet.services.disk_snapshots.rebuild import rebuild
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs import sites
from tests.support.rigs.disk_snapshots import store_of, taken
from tests.support.rigs.nights import DAY, DAY_US, Nights
from tests.support.rigs.tenant import Tenant

pytestmark = pytest.mark.system

site = sites.site_on_emptied_ledger


@pytest.fixture
def nights(site):
    return Nights(site)


@pytest.fixture
def shop(site):
    return Tenant(site)


@pytest.fixture
def uuid(shop, nights):
    nights.set_policy(keep=2)
    uuid = shop.guest()
    nights.run(0)
    nights.run(1)
    return uuid


def delete(shop, nights, uuid):
    with nights.at(1, "12:00"):
        return shop.delete(uuid)


def tidy(nights, day, time="12:00"):
    with nights.at(day, time):
        catalogue.tidy(nights.site.context)


def outwait(nights):
    """Leave ten minutes of the count, which would otherwise take 288 passes, and go past the date."""
    execute(nights.site.db, "UPDATE disk_snapshots SET wait_us = 600000000")
    tidy(nights, 3, "12:10")
    tidy(nights, 3, "12:11")


def test_delete_announces_the_date_and_only_the_policys_snapshots_expire(site, shop, nights, uuid):
    with nights.at(1, "12:00") as at_us:
        manual = taken(site, uuid)
        announced = [f"its 2 snapshots from the cluster's policy will expire on {format_minute(at_us + 2 * DAY_US)}"]
        assert shop.api.delete(f"/instances/{uuid}?dry_run=true").json()["warnings"] == announced
        assert required_snapshots.dated(site.db) == []
        assert shop.delete(uuid) == announced
    _, *nightly = shop.snapshots()
    assert {snapshot["expires_at"] for snapshot in nightly} == {iso(at_us + 2 * DAY_US)}
    assert "it expires on" in shop.api.delete(f"/snapshots/{nightly[0]['uuid']}").json()["detail"]

    execute(site.db, "UPDATE disk_snapshots SET wait_us = 0")
    tidy(nights, 3, "11:59")
    assert len(shop.snapshots()) == 3
    tidy(nights, 3)

    assert [snapshot["uuid"] for snapshot in shop.snapshots()] == [manual.uuid]
    assert len(store_of(site).uuids()) == 3  # the manual snapshot builds on both
    shop.api.delete(f"/snapshots/{manual.uuid}").raise_for_status()
    assert store_of(site).uuids() == set()


def test_jump_of_the_clock_ends_nothing(shop, nights, uuid):
    delete(shop, nights, uuid)

    for day in (400, 400, 2, 800):
        tidy(nights, day)

    assert len(shop.snapshots()) == 2


def test_hold_keeps_the_files(site, shop, nights, uuid):
    delete(shop, nights, uuid)
    snapshot_holds.hold(site.db, "offsite", [shop.snapshots()[0]["uuid"]], 30 * DAY)

    outwait(nights)

    assert (shop.snapshots(), len(store_of(site).uuids())) == ([], 2)


def test_last_backup_of_a_recreated_guest_waits_for_a_new_one(site, shop, nights, uuid):
    delete(shop, nights, uuid)
    newest = shop.snapshots()[0]["uuid"]
    heir = shop.recreate(newest)["uuid"]

    outwait(nights)
    assert [snapshot["uuid"] for snapshot in shop.snapshots()] == [newest]

    own = taken(site, heir)
    tidy(nights, 4)
    assert [snapshot["uuid"] for snapshot in shop.snapshots()] == [own.uuid]


@pytest.mark.parametrize("state", ["running", "lost", "deleting"])
def test_snapshots_stay_while_the_delete_has_not_succeeded(site, shop, nights, uuid, state):
    delete(shop, nights, uuid)
    execute(site.db, "UPDATE instances SET state = :state", state=state)

    outwait(nights)

    assert [snapshot["required"] for snapshot in shop.snapshots()] == [True, True]


def test_snapshots_from_before_the_upgrade_stay_and_become_the_tenants(site, shop, nights, uuid):
    execute(site.db, "UPDATE disk_snapshots SET required = 0, may_expire = 0")
    with site.db.migration_engine.begin() as conn, Operations.context(MigrationContext.configure(conn)):
        r0052_protection.upgrade()
    assert delete(shop, nights, uuid) == []
    assert [(one["required"], one["expires_at"]) for one in shop.snapshots()] == 2 * [(True, None)]

    outwait(nights)

    assert [snapshot["required"] for snapshot in shop.snapshots()] == [False, False]


@pytest.mark.parametrize("event", ["restored ledger", "rebuilt ledger", "removed policy"])
def test_nothing_expires_after(site, shop, nights, uuid, event):
    delete(shop, nights, uuid)
    if event == "restored ledger":
        disk_snapshots.end_rotations(site.db)
    elif event == "rebuilt ledger":
        execute(site.db, "DELETE FROM disk_snapshots")
        list(rebuild(site.db, store_of(site), FLEET, dry_run=False))
    else:
        snapshot_policies.remove(site.db, CLUSTER, by=FLEET)

    outwait(nights)

    assert [snapshot["required"] for snapshot in shop.snapshots()] == 2 * [event == "rebuilt ledger"]
