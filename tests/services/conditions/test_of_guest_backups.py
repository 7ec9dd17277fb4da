"""Guests without a backup, and schedules without a store."""

import pytest

from fleet.ledger.records.access import namespaces
from fleet.ledger.records.snapshots import snapshot_policies
from fleet.model.access.actor import FLEET
from fleet.model.access.permissions import Permission
from fleet.model.errors import Conflict
from fleet.model.instances.update import InstanceUpdate
from fleet.model.snapshots.snapshot_policy import CLUSTER
from fleet.services.conditions import listing, of_guest_backups
from fleet.services.disk_snapshots import catalogue
from fleet.services.monitoring import attention
from fleet.services.operations.changes.update import update_instance
from fleet.services.operations.snapshots import snapshot_schedule
from fleet.services.operations.snapshots.snapshot_policy import PolicySweep
from tests.support.api.api_client import client_for
from tests.support.ledger.fleet_setup import NAMESPACE, execute, rows
from tests.support.rigs import sites
from tests.support.rigs.disk_snapshots import listed, start_scheduled, taken, with_settings
from tests.support.services import placement_setup
from tests.support.services.probed import probed
from tests.support.services.reschedule_setup import running, runs

site = sites.site_on_emptied_ledger
SMALL = {"cpus": 1, "memory_mb": 64, "disk_gb": 1}
OFF = InstanceUpdate(snapshot_policy="off")


@pytest.fixture
def ctx(db):
    context = placement_setup.context(db)
    placement_setup.node(db, context, "a")
    return context


def age(db, hours=25):
    execute(db, "UPDATE instances SET created_at = {now} - :age_us", age_us=hours * 3_600_000_000)


def found(db):
    return probed(db, of_guest_backups.probe(db))


def test_guests_are_one_condition_after_a_day(db, ctx, monkeypatch):
    monkeypatch.setattr(of_guest_backups, "NAMES_MAX", 1)
    for name in ("one", "two", "adopted"):
        running(ctx, SMALL | {"name": name})
    running(ctx, SMALL | {"name": "diskless", "disk_gb": 0})
    execute(db, "UPDATE instances SET origin = 'adopted' WHERE name = 'adopted'")

    age(db, 23)
    assert found(db) == {}
    age(db)
    (condition,) = found(db).values()
    assert f"no backup from the last 8 days: {NAMESPACE}/" in condition.sentence
    assert condition.sentence.endswith(" and 2 more.")

    for row in rows(db, "SELECT uuid FROM instances"):
        update_instance(ctx, row["uuid"], None, OFF, permissions=set(Permission), by=FLEET)
    assert found(db) == {}


def test_only_the_admin_takes_a_guest_out(db, ctx):
    uuid = running(ctx, SMALL | {"name": "web", "snapshot_policy": "off"}).uuid
    age(db)
    update_instance(ctx, uuid, NAMESPACE, OFF, by=FLEET)
    update_instance(
        ctx, uuid, None, InstanceUpdate(snapshot_policy="off", dry_run=True), permissions=set(Permission), by=FLEET
    )
    update_instance(ctx, uuid, None, InstanceUpdate(notes="seen"), permissions=set(Permission), by=FLEET)
    assert list(found(db)) == ["guests_unsaved"]

    update_instance(ctx, uuid, None, OFF, permissions=set(Permission), by=FLEET)
    assert found(db) == {}

    update_instance(ctx, uuid, NAMESPACE, InstanceUpdate(snapshot_policy="on"), by=FLEET)
    update_instance(ctx, uuid, NAMESPACE, OFF, by=FLEET)
    assert list(found(db)) == ["guests_unsaved"]


@pytest.mark.parametrize("namespace", [NAMESPACE, "system"])
def test_admin_creates_guests_that_are_taken_out(db, ctx, namespace):
    namespaces.ensure(db, namespace)
    body = SMALL | {"namespace": namespace, "snapshot_policy": "off"}
    with client_for(ctx) as admin:
        admin.post("/instances", json=body | {"name": "one"}).raise_for_status()
        admin.post("/instances/batch", json={"instance": body | {"name": "many"}, "count": 2}).raise_for_status()
    for row in rows(db, "SELECT uuid FROM instances"):
        runs(ctx, row["uuid"])
    age(db)

    assert found(db) == {}


@pytest.mark.system
def test_only_a_good_snapshot_is_a_backup(site):
    (uuid,) = site.fill(1)
    age(site.db)
    taken(site, uuid)
    assert found(site.db) == {}

    execute(site.db, "UPDATE disk_snapshots SET state = 'hidden'")
    assert list(found(site.db)) == ["guests_unsaved"]


@pytest.mark.system
@pytest.mark.parametrize(("interval_days", "limit_days"), [(0, 8), (30, 38)])
def test_old_snapshot_is_no_backup(site, interval_days, limit_days):
    schedule = {"snapshot_every_seconds": interval_days * 86_400} if interval_days else {}
    (uuid,) = site.fill(1, **schedule)
    age(site.db)
    taken(site, uuid)

    for hours, conditions in ((limit_days * 24 - 1, []), (limit_days * 24 + 1, ["guests_unsaved"])):
        execute(site.db, "UPDATE disk_snapshots SET created_at = {now} - :age_us", age_us=hours * 3_600_000_000)
        assert list(found(site.db)) == conditions


@pytest.mark.system
@pytest.mark.parametrize("problem", ["does not share", "cannot be used"])
def test_policy_waits_for_a_store_and_one_condition_says_so(site, tmp_path, problem):
    db = site.db
    site.fill(2)
    age(db)
    snapshot_policies.change(db, CLUSTER, {"every_seconds": 86_400}, by="")
    PolicySweep(db).advance()
    execute(db, "UPDATE snapshot_schedules SET due_at = 0")
    (tmp_path / "file").touch()
    if problem == "does not share":
        catalogue.tidy(site.context)
        hosts = [with_settings(site.context, snapshots_path=str(tmp_path / "own")), site.context]
    else:
        hosts = [with_settings(site.context, snapshots_path=str(tmp_path / "file/store"))]
    for host in hosts:
        with pytest.raises(Conflict):
            catalogue.tidy(host)

    start_scheduled(site)

    assert rows(db, "SELECT uuid FROM operations WHERE kind = 'snapshot'") == []
    (condition,) = found(db).values()
    assert (condition.id, problem in condition.sentence) == ("snapshot_store_missing", True)
    shown = listing.current(db, attention.read(db, None), is_admin=True)
    assert "snapshot_overdue" not in {condition.kind for condition in shown}
    execute(db, "UPDATE conditions SET started_at = 1")
    assert (condition.severity, found(db)[condition.id].severity) == ("warning", "critical")

    execute(db, "UPDATE snapshot_hosts SET seen_at = 0")  # the host with the other folder has stopped
    catalogue.tidy(site.context)
    for _ in range(2):
        snapshot_schedule.start_due(site.context)
        site.work()
    assert len({snapshot.instance_uuid for snapshot in listed(site)}) == 2
    assert found(db) == {}
