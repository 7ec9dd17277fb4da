"""Taking disk snapshots on a rig of simulated nodes."""

from dataclasses import replace
from typing import Any

import pytest

from fleet.ledger.records.control_plane import cluster_config
from fleet.ledger.records.snapshots import disk_snapshots
from fleet.model.access.actor import FLEET
from fleet.model.lifecycle import OperationKind
from fleet.model.snapshots.disk_snapshot import DiskSnapshot
from fleet.services.base.context import Context
from fleet.services.disk_snapshots.store import DiskSnapshotStore
from fleet.services.operations.disks.disk_requests import DiskRequest, change_disk
from fleet.services.operations.power.power import change_power
from fleet.services.operations.snapshots import snapshot_schedule
from fleet.services.operations.snapshots.snapshot import take_snapshot
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs.sites import Outage


def taken(site: Outage, uuid: str, name: str | None = None) -> DiskSnapshot:
    requested = take_snapshot(site.context, uuid, None, name, by=FLEET)
    site.carry_out(requested.operation_id)
    snapshot = disk_snapshots.get(site.db, requested.uuid)
    assert snapshot is not None, site.operation(requested.operation_id).error
    assert snapshot.state == "ready"
    return snapshot


def start_scheduled(site: Outage) -> None:
    execute(site.db, "UPDATE snapshot_schedules SET attempt_at = 0")
    snapshot_schedule.start_due(site.context)


def stop(site: Outage, uuid: str) -> None:
    site.carry_out(change_power(site.context, uuid, None, OperationKind.STOP, by=FLEET).operation_id or "")


def change(site: Outage, uuid: str, *requests: DiskRequest) -> None:
    for request in requests:
        operation_id = change_disk(site.context, uuid, None, request, by=FLEET).operation_id
        if operation_id is not None:  # a new option needs no operation
            assert site.carry_out(operation_id) == "done"


def listed(site: Outage) -> list[DiskSnapshot]:
    return disk_snapshots.listing(site.db, None, 100)


def store_of(site: Outage) -> DiskSnapshotStore:
    return DiskSnapshotStore(site.context.settings)


def with_settings(ctx: Context, **settings: Any) -> Context:
    return replace(ctx, settings=replace(ctx.settings, **settings))


def set_limit(site: Outage, gb: str) -> None:
    """The snapshot of a simulated disk has 0.25 MiB, so 0.001 GiB are enough for four."""
    cluster_config.store(site.db, "SNAPSHOT_GB_MAX", gb, by=FLEET)
    site.context.configuration.forget()


def take_only_full_copies(monkeypatch: pytest.MonkeyPatch) -> None:
    """No snapshot of this process finds a parent, so none needs the files of another."""
    monkeypatch.setattr("fleet.services.disk_snapshots.chains._earlier_copies", lambda *_: iter(()))
