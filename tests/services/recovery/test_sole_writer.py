"""Each way to a disk that a silent node may run waits for that node's block."""

from dataclasses import replace
from unittest.mock import Mock

import pytest

from fleet.agent.engine.dispatch import carry_out
from fleet.ledger.plan import Plan
from fleet.ledger.records import operations
from fleet.model.access.actor import FLEET
from fleet.model.disks import Disk
from fleet.model.lifecycle import OperationKind
from fleet.model.storage.leftovers import Footprint, PoolEntry, PoolPage
from fleet.services.leftovers.pools import PoolPlace
from fleet.services.operations.deletion.delete import delete_instance
from fleet.services.operations.engine.cancel import cancel
from fleet.services.operations.engine.submit import submit
from fleet.services.operations.moves import migrate
from fleet.services.operations.moves.migration_requests import migrate_instance
from fleet.services.operations.power.power import change_power
from fleet.services.recovery import lost_node
from fleet.storage.markers import marker_key
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs.block_setup import ADMIN, BlockSite


@pytest.fixture
def site(db, tmp_path):
    return BlockSite(db, tmp_path)


def give_up(site, name):
    site.freeze(name)
    lost_node.give_up(site.ctx, name, ADMIN)


def restart_with_marker_of(site, name):
    site.drivers["a"].foreign_markers = Mock(return_value={"vms": [marker_key(name)]})
    change_power(site.ctx, site.uuid, None, OperationKind.STOP, by=FLEET)
    assert not site.work()
    change_power(site.ctx, site.uuid, None, OperationKind.START, by=FLEET)


@pytest.mark.parametrize("fence", [BlockSite.evacuate, give_up])
def test_delete_of_orphaned_disks_waits(site, fence):
    fence(site, "a")
    delete_instance(site.ctx, site.uuid, None, by=FLEET)
    assert "node a may still run the guest" in site.work()
    site.reconcile()
    assert not site.work()


@pytest.mark.parametrize("fence", [BlockSite.evacuate, give_up])
def test_evacuation_waits_for_the_dead_destination_of_an_earlier_attempt(site, fence):
    task = site.evacuate("a")
    site.reconcile()
    [move] = site.step(task).moves
    site.drivers[move.destination].guest = Mock(side_effect=SystemExit)  # it dies with the guest running
    with pytest.raises(SystemExit):
        site.work()
    fence(site, move.destination)
    site.step(task)
    site.step(task)

    assert f"node {move.destination} may still run the guest" in site.work()
    assert site.runs_on() == {"a", move.destination}
    site.reconcile()
    site.work()
    assert site.instance().state == "running"


def test_evacuation_by_a_reconciler_that_knows_no_blocks_waits(site):
    execute(site.db, "DELETE FROM node_blocks WHERE name = 'a'")
    site.evacuate("a")
    assert "node a may still run the guest, is silent" in site.work()
    assert site.runs_on() == {"a"}


@pytest.mark.parametrize("fence", [BlockSite.evacuate, give_up])
def test_start_waits_for_a_silent_node_that_has_marked_the_disks(site, fence):
    site.freeze("b")
    restart_with_marker_of(site, "b")
    assert "is silent" in site.work()
    fence(site, "b")
    assert "blocklist yet" in site.work()
    site.reconcile()
    site.work()
    assert site.runs_on() == {"a"}


def test_marker_of_a_failed_migration_counts_only_until_its_clean_up(site):
    migrate_instance(site.ctx, site.instance(), "b", by=FLEET)
    [move] = operations.unfinished(site.db, site.uuid)
    carry_out(site.workers["b"], move.uuid)
    cancel(site.ctx, operations.get(site.db, move.uuid), by=FLEET)
    site.work()
    site.work()
    site.freeze("b")
    restart_with_marker_of(site, "b")
    assert not site.work()
    assert site.runs_on() == {"a"}


@pytest.mark.parametrize("is_reported", [True, False])
def test_silent_source_of_a_migration_counts_only_without_its_report(site, is_reported):
    migrate_instance(site.ctx, site.instance(), "b", by=FLEET)
    [move] = operations.unfinished(site.db, site.uuid)
    carry_out(site.workers["b"], move.uuid)
    carry_out(site.workers["a"], move.uuid)
    if not is_reported:
        assert submit(site.ctx, Plan(changes=(migrate.unconfirmed(replace(move, node_id=site.ids["a"])),)))
    site.freeze("a")
    task = site.evacuate("b")
    site.reconcile()
    site.step(task)

    waits_for = site.work()

    assert ("node a may still run the guest, is silent" in waits_for) is not is_reported
    assert ("c" in site.runs_on()) is is_reported


def test_leftover_is_in_use_until_a_removed_node_is_blocked(site):
    entry = PoolEntry(site.ctx.new_uuid(), ("root",), Footprint(1, 1, "stamp"))
    inquiry = Mock(whole_pool=Mock(return_value=PoolPage("vms", (entry,))), measured=Mock(return_value=[entry]))
    place = PoolPlace(
        db=site.db, inquiry=inquiry, key="vms@ceph", pool="vms", storage="ceph", nodes=[Mock()], cluster=[]
    )
    give_up(site, "a")
    assert "node a may use it" in place.leftovers()[0].in_use
    site.reconcile()
    assert place.leftovers()[0].in_use is None


def test_incoming_disk_of_a_living_guest_is_a_leftover(site):
    entry = PoolEntry(f"{site.uuid}/incoming.snapshot-a.1", (), Footprint(1, 1, "stamp"))
    inquiry = Mock(whole_pool=lambda *_: PoolPage("vms", (entry,)), measured=lambda _node, _pool, entries: entries)
    home = Mock(node_id=site.ids["a"])
    place = PoolPlace(db=site.db, inquiry=inquiry, key="vms@ceph", pool="vms", storage="ceph", nodes=[home], cluster=[])

    [leftover] = place.leftovers()
    assert (leftover.origin, leftover.in_use) == ("unfinished_restore", None)
    change_power(site.ctx, site.uuid, None, OperationKind.STOP, by=FLEET)
    assert "the open stop operation" in place.leftovers()[0].in_use


def test_delete_with_an_unlisted_disk_waits_for_room(site):
    driver = site.drivers["a"]
    driver.stored_data_disks = Mock(return_value=[Disk(name="unlisted", size_gb=0, pool="vms")])
    driver.set_aside_disks = Mock(return_value={"unlisted": "vms/aside"})
    driver.delete = Mock(wraps=driver.delete)
    stalled = ["vms"]
    site.workers["a"] = replace(site.workers["a"], stalled_pools=lambda: stalled)
    delete_instance(site.ctx, site.uuid, None, by=FLEET)

    assert "pool vms is full" in site.work()
    driver.delete.assert_called_once_with(site.uuid, keep_disks=True)
    stalled.clear()
    assert not site.work()
    driver.set_aside_disks.assert_called_once()
    assert site.instance().state == "deleted"
