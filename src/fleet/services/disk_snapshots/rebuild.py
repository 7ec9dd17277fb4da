"""Makes the ledger's disk snapshots match the store, after the database was lost or restored. No file is changed."""

from collections.abc import Iterator
from dataclasses import replace
from typing import Any, Final

from fleet.ledger.apply import apply
from fleet.ledger.db.database import Database
from fleet.ledger.plan import Outdated, Plan
from fleet.ledger.records import images
from fleet.ledger.records.access import namespaces
from fleet.ledger.records.events import Event
from fleet.ledger.records.snapshots import disk_snapshots
from fleet.ledger.records.snapshots.disk_snapshots import Adding
from fleet.model.disk_snapshot import DiskSnapshot, DiskSnapshotState
from fleet.model.errors import Conflict
from fleet.services.disk_snapshots.store import DiskSnapshotStore, Manifest

NAME_KEPT_CHARACTERS: Final = 54  # leaves room for a part of the uuid


def rebuild(db: Database, store: DiskSnapshotStore, by: str, *, dry_run: bool) -> Iterator[dict[str, Any]]:
    """Yield a row about each snapshot that only the ledger or only the store has."""
    states = disk_snapshots.states(db)  # read first: a snapshot is in the store before it is ready
    try:
        stored = store.uuids()
    except Conflict as error:  # the instances can still be rebuilt
        yield {"result": "skipped", "note": error.detail}
        return
    if DiskSnapshotState.READY in states.values() and not store.folder.is_dir():
        yield {"result": "skipped", "note": f"SNAPSHOTS_PATH {store.folder} is missing; run this on a control host"}
        return
    for uuid in sorted(states.keys() - stored):  # this frees their names
        snapshot = disk_snapshots.get(db, uuid) if states[uuid] is DiskSnapshotState.READY else None
        if snapshot is None:
            continue
        if not dry_run:
            disk_snapshots.forget(db, [uuid], DiskSnapshotState.READY)
            apply(db, [Plan(events=(_event("snapshot missing from the store", snapshot, by, "warning"),))])
        yield _row(snapshot, "would forget" if dry_run else "forgotten", "its files are not in SNAPSHOTS_PATH")
    for uuid in sorted(stored):
        if states.get(uuid) is DiskSnapshotState.DELETED or disk_snapshots.get(db, uuid) is not None:
            continue
        try:
            yield _restore(db, store, store.manifest(uuid), by, dry_run=dry_run)
        except Conflict as error:
            yield {"uuid": uuid, "result": "skipped", "note": error.detail}


def _restore(db: Database, store: DiskSnapshotStore, manifest: Manifest, by: str, *, dry_run: bool) -> dict[str, Any]:
    # The manifest does not say whether it has left the rotation since.
    snapshot = replace(manifest.snapshot, state=DiskSnapshotState.READY, rotating=False)
    for part in snapshot.contents:
        store.open(snapshot, part).close()
    note = ""
    if disk_snapshots.listing(db, snapshot.namespace, 1, name=snapshot.name):
        note = f"another snapshot has its name {snapshot.name}"
        snapshot = replace(snapshot, name=f"{snapshot.name[:NAME_KEPT_CHARACTERS]}-{snapshot.uuid[:8]}")
    if dry_run:
        return _row(snapshot, "would restore", note)
    namespaces.ensure(db, snapshot.namespace)
    if manifest.image is not None:
        snapshot = replace(snapshot, image_id=images.remember(db, manifest.image))
    disk_snapshots.forget(db, [snapshot.uuid], DiskSnapshotState.CREATING)
    event = _event("snapshot restored from its manifest", snapshot, by)
    plan = Plan(disk_snapshot=Adding(snapshot, manifest.guest), events=(event,))
    if isinstance(apply(db, [plan])[0], Outdated):
        return _row(snapshot, "skipped", f"namespace {snapshot.namespace} is deleted")
    return _row(snapshot, "restored", note)


def _event(message: str, snapshot: DiskSnapshot, by: str, level: str = "info") -> Event:
    payload = {"snapshot": snapshot.uuid, "name": snapshot.name, "instance": snapshot.instance_uuid}
    return Event("namespace", snapshot.namespace, message, payload, level, by)


def _row(snapshot: DiskSnapshot, result: str, note: str) -> dict[str, Any]:
    names = {"name": snapshot.name, "namespace": snapshot.namespace, "instance": snapshot.instance_name}
    return {"uuid": snapshot.uuid, **names, "result": result, "note": note}
