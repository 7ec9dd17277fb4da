"""A fleet whose ledger is rebuilt without a backup does not get the defaults of a new fleet."""

import pytest

from fleet.ledger.capacity.cluster import now_us
from fleet.ledger.records.access import namespaces
from fleet.ledger.records.control_plane import cluster_config
from fleet.ledger.records.snapshots import snapshot_policies
from fleet.model.access.actor import FLEET
from fleet.model.config.recovery_defaults import RecoveryBasis
from fleet.model.request import InstanceRequest
from fleet.model.snapshots.snapshot_policy import CLUSTER
from fleet.services.audit import domain_audit, ledger_rebuild, rebuilt_defaults
from fleet.services.disk_snapshots import rebuild as snapshot_rebuild
from fleet.services.operations.creation.create import create_instance
from fleet.services.operations.snapshots.snapshot_policy import PolicySweep
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs import sites
from tests.support.rigs.disk_snapshots import listed, start_scheduled, store_of, taken
from tests.support.rigs.tenant import Tenant

pytestmark = pytest.mark.system

site = sites.site_on_emptied_ledger
LOST_TABLES = (
    *("snapshot_holds", "snapshot_checks", "disk_snapshots", "snapshot_schedules", "snapshot_policies"),
    *("charges", "instance_tags", "operations", "instances"),
)


def lose_ledger(site):
    """Leave what a new installation has: its nodes, a fence device, and the nightly policy."""
    for table in LOST_TABLES:
        execute(site.db, f"DELETE FROM {table}")
    snapshot_policies.change(site.db, CLUSTER, {"every_seconds": 86_400, "keep": 1}, by="")
    execute(site.db, "UPDATE snapshot_policies SET begins_at = 1")
    site.db.unit(lambda conn: cluster_config.store_basis(conn, RecoveryBasis(has_fence_device=True, is_small=True)))


def rebuild(site, *, dry_run=False):
    list(snapshot_rebuild.rebuild(site.db, store_of(site), "ann", dry_run=dry_run))
    audit = domain_audit.audit(site.context)
    steps = rebuilt_defaults.take_back(site.db, store_of(site), audit, "ann", dry_run=dry_run)
    list(ledger_rebuild.rebuild(site.context, audit, "ann", dry_run=dry_run))
    return steps


def run_policy(site, scope):
    snapshot_policies.change(site.db, scope, {"every_seconds": 86_400}, by="")
    PolicySweep(site.db).advance()
    start_scheduled(site)
    site.work()


def scopes(site):
    return [policy.scope for policy in snapshot_policies.listing(site.db, None, 9)]


def recovery(site):
    config = cluster_config.load(site.db)
    return config.auto_evacuate, config.auto_return, config.auto_leave_broken_host, config.fence_control_hosts


def test_rebuild_switches_no_host_off_and_fills_no_store_unasked(site):
    (uuid,) = site.fill(1)
    taken(site, uuid)
    lose_ledger(site)

    foreseen = rebuild(site, dry_run=True)
    assert (recovery(site), scopes(site)) == ((True, True, True, True), [CLUSTER])

    assert rebuild(site) == foreseen
    assert (recovery(site), scopes(site)) == ((False, False, False, False), [])
    assert "AUTO_EVACUATE=false" in foreseen[0]
    assert "the fleet gets none" in foreseen[1]


def test_choices_of_the_operator_stay_also_through_a_second_rebuild(site):
    site.fill(1)
    lose_ledger(site)
    cluster_config.store(site.db, "AUTO_EVACUATE", "true", by=FLEET)
    snapshot_policies.change(site.db, CLUSTER, {"keep": 3}, by="")

    rebuild(site)
    cluster_config.reset(site.db, "AUTO_RETURN", by=FLEET)
    site.context.configuration.forget()
    (second,) = site.fill(1)
    for table, column in (("charges", "instance_uuid"), ("operations", "instance_uuid"), ("instances", "uuid")):
        execute(site.db, f"DELETE FROM {table} WHERE {column} = :uuid", uuid=second)

    assert rebuild(site) == []
    assert (recovery(site), scopes(site)) == ((True, True, False, False), [CLUSTER])


def test_new_fleet_keeps_its_defaults(site):
    lose_ledger(site)

    assert rebuild(site) == []
    assert (recovery(site), scopes(site)) == ((True, True, True, True), [CLUSTER])


def test_fleet_that_had_a_policy_keeps_one_which_deletes_no_earlier_snapshot(site):
    site.fill(1)
    run_policy(site, CLUSTER)
    (earlier,) = listed(site)
    lose_ledger(site)

    rebuild(site)
    PolicySweep(site.db).advance()
    for _ in range(2):
        start_scheduled(site)
        site.work()

    assert scopes(site) == [CLUSTER]
    assert len(listed(site)) == 2
    assert earlier.uuid in {snapshot.uuid for snapshot in listed(site)}


def test_policy_of_one_namespace_does_not_spread_to_the_others(site):
    site.fill(1)
    namespaces.ensure(site.db, "shop")
    request = InstanceRequest(name="web", cpus=1, memory_mb=512, disk_gb=1)
    site.carry_out(create_instance(site.context, "shop", request, by=FLEET).operation_id)
    run_policy(site, "shop")
    lose_ledger(site)

    steps = rebuild(site)

    assert scopes(site) == ["shop"]
    assert "get a nightly one: shop." in steps[1]


def test_clusters_policy_stays_the_minimum_of_a_tenant_without_a_snapshot(site):
    site.fill(1)
    run_policy(site, CLUSTER)
    Tenant(site).guest()
    lose_ledger(site)

    rebuild(site)

    assert scopes(site) == [CLUSTER]


def test_policy_that_has_ended_long_ago_does_not_return(site, monkeypatch):
    site.fill(1)
    run_policy(site, CLUSTER)
    lose_ledger(site)
    monkeypatch.setattr(rebuilt_defaults, "now_us", lambda db: now_us(db) + 9 * 86_400_000_000)

    rebuild(site)

    assert scopes(site) == []
