"""Snapshots of disks that were grown without fleet."""

import pytest

from fleet.ledger.capacity import charges
from fleet.model.access.actor import FLEET
from fleet.model.disks import ROOT, Disk
from fleet.services.operations.snapshots.restore import restore_instance
from fleet.services.operations.snapshots.snapshot import take_snapshot
from tests.support.rigs import sites
from tests.support.rigs.disk_snapshots import listed, stop, taken
from tests.support.rigs.pool_files import PoolFiles
from tests.support.rigs.sites import Outage

pytestmark = pytest.mark.system

site = sites.site_on_emptied_ledger


def test_snapshot_has_the_whole_disks_and_the_ledger_charges_them(site: Outage) -> None:
    uuid = PoolFiles(site).create(Disk("data", 1, "fast"), Disk("logs", 1))
    taken(site, uuid)
    driver = site.driver("n1")
    driver.grow_disk(uuid, ROOT, 2)
    driver.grow_disk(uuid, "data", 3)

    requested = take_snapshot(site.context, uuid, None, None, by=FLEET)

    assert site.carry_out(requested.operation_id) == "retry"
    site.work()

    grown = (Disk(ROOT, 2), Disk("data", 3, "fast"), Disk("logs", 1))
    assert (listed(site)[0].uuid, listed(site)[0].state, listed(site)[0].disks) == (requested.uuid, "ready", grown)
    assert (site.instance(uuid).disks, site.differences()) == (grown, [])
    (charge,) = charges.of_instance(site.db, uuid)
    assert (charge.amounts.disk_gb, [holding.amount for holding in charge.holdings]) == (3, [3])


@pytest.mark.parametrize("name", [ROOT, "data"])
def test_size_beyond_the_pool_is_left_to_the_admin(site: Outage, name: str) -> None:
    uuid = PoolFiles(site).create(Disk("data", 1, "fast"))
    site.driver("n1").grow_disk(uuid, name, 10_000)

    requested = take_snapshot(site.context, uuid, None, None, by=FLEET)

    assert site.carry_out(requested.operation_id) == "failed"
    assert f"--correct-size {uuid}" in site.operation(requested.operation_id).error
    assert [disk.size_gb for disk in site.instance(uuid).disks] == [1, 1]


def test_sizes_stay_for_a_restore_that_has_planned_with_them(site: Outage) -> None:
    uuid = PoolFiles(site).create(Disk("data", 1, "fast"))
    stop(site, uuid)
    earlier = taken(site, uuid)
    site.driver("n1").grow_disk(uuid, "data", 2)
    requested = take_snapshot(site.context, uuid, None, None, by=FLEET)
    restore_instance(site.context, uuid, None, earlier.uuid, by=FLEET)

    assert site.carry_out(requested.operation_id) == "failed"
    assert "a restore waits with its former size" in site.operation(requested.operation_id).error
    assert [disk.size_gb for disk in site.instance(uuid).disks] == [1, 1]
