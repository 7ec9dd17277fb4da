"""Which snapshots are part of the history of an instance's present disk (`model/snapshots/descent.py`)."""

from typing import NamedTuple

from fleet.ledger.db.database import Database
from fleet.ledger.records.instances import InstanceView
from fleet.ledger.records.snapshots import descents, disk_snapshots, history_clock
from fleet.ledger.records.snapshots.descents import StoredDescent
from fleet.model.disks import ROOT
from fleet.model.operations.operation import StoredOperation
from fleet.model.operations.operation_params import RestoreParams
from fleet.model.request import InstanceRequest
from fleet.model.snapshots import descent
from fleet.model.snapshots.descent import Descent
from fleet.model.snapshots.disk_snapshot import DiskSnapshot
from fleet.model.storage import disk_identity
from fleet.model.storage.disk_identity import DiskIds


class Ancestor(NamedTuple):
    snapshot: DiskSnapshot
    is_certain: bool  # False: the disk's descent is unknown, and this is merely the latest snapshot


def newest_ancestor(db: Database, instance: InstanceView) -> Ancestor | None:
    """Return the newest good snapshot that was taken of the present disk, or that it descends from."""
    return _newest_within(db, descent_of(db, instance).descent)


def predecessor(db: Database, snapshot: DiskSnapshot) -> DiskSnapshot | None:
    """Return the next older good snapshot in the history of this snapshot's disk."""
    earlier = descent.before(inherited_from(db, snapshot.uuid), snapshot.taken_at_us or snapshot.created_at_us)
    ancestor = _newest_within(db, earlier)
    return ancestor.snapshot if ancestor else None


def _newest_within(db: Database, spans: Descent) -> Ancestor | None:
    for span in spans:
        snapshot = disk_snapshots.latest_within(db, span)
        if snapshot is not None:
            return Ancestor(snapshot, span.is_certain)
    return None


def descent_of(db: Database, instance: InstanceView, but: str | None = None) -> StoredDescent:
    """Return the descent of the present disk, as it may be stored, without the operation `but`. It is never empty."""
    stored, replacement = descents.get(db, instance.uuid, but)
    known = stored.descent or descent.unknown(instance.uuid, inherited_from(db, instance.request.get("snapshot")))
    if replacement is None:
        return StoredDescent(known, stored.as_of_us)
    inherited = inherited_from(db, replacement.snapshot_uuid)
    if replacement.done_at_us is None:
        present = descent.unknown(instance.uuid, (*known[1:], *inherited))
    elif replacement.snapshot_uuid is not None and not inherited:  # the snapshot has been deleted since
        present = descent.certain_after(descent.unknown(instance.uuid), replacement.done_at_us)
    else:
        present = descent.new_disk(instance.uuid, replacement.done_at_us, inherited)
    return StoredDescent(present, replacement.requested_at_us)


def inherited_from(db: Database, snapshot_uuid: str | None) -> Descent:
    """Return what a disk inherits from this snapshot; nothing without one."""
    snapshot = disk_snapshots.get(db, snapshot_uuid) if snapshot_uuid else None
    if snapshot is None:
        return ()
    taken_at_us = snapshot.taken_at_us or snapshot.created_at_us
    # stored(0.2.0): the descent of its snapshots is unknown, so only the snapshot itself is certain.
    spans = snapshot.descent or descent.certain_after(descent.unknown(snapshot.instance_uuid), taken_at_us - 1)
    return descent.until(spans, taken_at_us)


def after_replacement(db: Database, instance_uuid: str, snapshot_uuid: str | None) -> StoredDescent:
    """Return the descent of the disk that the instance has just got: from that snapshot, or else from its image."""
    moment_us = history_clock.next_moment_us(db, instance_uuid)
    return StoredDescent(descent.new_disk(instance_uuid, moment_us, inherited_from(db, snapshot_uuid)), moment_us)


def after_restore(db: Database, instance: InstanceView, restore: StoredOperation) -> StoredDescent:
    params = RestoreParams.of(restore.params)
    if params.only_disks is None:
        return after_replacement(db, instance.uuid, params.snapshot)
    return after_partial_restore(db, instance, restore.uuid, params.snapshot, restores_root=ROOT in params.only_disks)


def after_partial_restore(
    db: Database, instance: InstanceView, operation_uuid: str, snapshot_uuid: str | None, *, restores_root: bool
) -> StoredDescent:
    moment_us = history_clock.next_moment_us(db, instance.uuid)
    kept = descent.until(descent_of(db, instance, but=operation_uuid).descent, moment_us)
    restored = inherited_from(db, snapshot_uuid)
    inherited = descent.mixed(restored, kept) if restores_root else descent.mixed(kept, restored)
    return StoredDescent(descent.new_disk(instance.uuid, moment_us, inherited), moment_us)


def ids_after_create(db: Database, instance_uuid: str, request: InstanceRequest) -> DiskIds:
    """An empty disk beside those of a snapshot is new, although an older snapshot may hold a disk of its name."""
    snapshot = disk_snapshots.get(db, request.snapshot) if request.snapshot and request.data_disks else None
    if snapshot is None:
        return {}
    new = disk_identity.renewed({}, (disk.name for disk in request.data_disks), instance_uuid, 0)
    return disk_identity.copied(new, snapshot.disk_contents, snapshot.disk_ids or {})


def after_fork(db: Database, fork_uuid: str, source: InstanceView) -> StoredDescent:
    """The source's later operations wait for the fork, so it still has the disk that was copied."""
    copied_at_us = history_clock.next_moment_us(db, source.uuid)
    inherited = descent.until(descent_of(db, source).descent, copied_at_us)
    return StoredDescent(descent.new_disk(fork_uuid, inherited=inherited), 0)
