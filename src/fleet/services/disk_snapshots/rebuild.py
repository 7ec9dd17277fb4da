"""Makes the ledger's disk snapshots match the store, after the database was lost or restored. No file is changed.

| a folder that               | if another snapshot needs it | otherwise                                        |
|-----------------------------|------------------------------|--------------------------------------------------|
| is whole, with its chains   | is listed                    | is listed                                        |
| is marked as deleted        | is hidden                    | is listed if it is whole; in doubt, data is kept |
| lacks a file or an ancestor | is listed, and spoiled       | is skipped, and stays as a leftover              |
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import replace
from functools import partial
from typing import Any, Final

from fleet.ledger.apply import apply
from fleet.ledger.capacity.cluster import now_us
from fleet.ledger.db.database import Database
from fleet.ledger.plan import Outdated, Plan
from fleet.ledger.records import images
from fleet.ledger.records.access import namespaces
from fleet.ledger.records.events import Event
from fleet.ledger.records.snapshots import disk_snapshots, hidden_snapshots, snapshot_checks
from fleet.ledger.records.snapshots.disk_snapshots import Adding
from fleet.ledger.records.snapshots.snapshot_checks import Check
from fleet.model.access.actor import Actor
from fleet.model.access.reach import Reach
from fleet.model.errors import Conflict
from fleet.model.snapshots import snapshot_chains
from fleet.model.snapshots.disk_snapshot import Damage, DiskSnapshot, DiskSnapshotState, Link
from fleet.model.snapshots.snapshot_chains import Stored
from fleet.services.disk_snapshots.store import DiskSnapshotStore, Manifest

NAME_KEPT_CHARACTERS: Final = 54  # leaves room for a part of the uuid
REPAIRED: Final = "repaired"  # the result for a snapshot that the ledger had all along
_STORED_STATES: Final = (DiskSnapshotState.READY, DiskSnapshotState.HIDDEN)
_HIDDEN_NOTE: Final = "it was deleted, but later snapshots build on it"

Row = dict[str, Any]


def rebuild(db: Database, store: DiskSnapshotStore, by: Actor, *, dry_run: bool) -> Iterator[Row]:
    """Yield a row about each snapshot in which the ledger and the store differ."""
    states = disk_snapshots.states(db)  # read first: a snapshot is in the store before it is ready
    try:
        folders = store.uuids()
    except Conflict as error:  # the instances can still be rebuilt
        yield {"result": "skipped", "note": error.detail}
        return
    known = disk_snapshots.stored(db, [uuid for uuid, state in states.items() if state in _STORED_STATES])
    if known and not store.folder.is_dir():
        yield {"result": "skipped", "note": f"SNAPSHOTS_PATH {store.folder} is missing; run this on a control host"}
        return
    for uuid in sorted(known.keys() - folders):  # this frees their names
        yield _forget(db, known.pop(uuid), by, dry_run=dry_run)
    manifests = {}
    for uuid in sorted(folders - known.keys()):
        if states.get(uuid) not in {None, DiskSnapshotState.CREATING} or disk_snapshots.get(db, uuid) is not None:
            continue
        try:
            manifests[uuid] = store.manifest(uuid)
        except Conflict as error:
            yield {"uuid": uuid, "result": "skipped", "note": error.detail}
    yield from _adopt(db, store, known, manifests, by, dry_run=dry_run)
    if not dry_run:
        _check_chains(db, store, disk_snapshots.stored(db, list(folders)))


def adopt(db: Database, store: DiskSnapshotStore, uuid: str, by: Actor) -> Row:
    """List one snapshot whose files, and those of its chains, were put back into the store. Raises Conflict."""
    manifests = {uuid: store.manifest(uuid)}
    snapshot = manifests[uuid].snapshot
    known = disk_snapshots.stored_of(db, snapshot.instance_uuid)
    is_listed = uuid in known and known[uuid].state is DiskSnapshotState.READY
    if is_listed:  # its ancestors may be unknown all the same
        del manifests[uuid]
    else:
        known.pop(uuid, None)
    for name, newest in snapshot.links.items():
        link = newest
        for _ in range(newest.depth):
            ancestor = store.manifest(link.parent)
            if link.parent not in known:
                manifests[link.parent] = ancestor
            link = ancestor.snapshot.links.get(name, Link())
    if DiskSnapshotState.DELETED in disk_snapshots.states(db, list(manifests)).values():
        raise Conflict(f"files that snapshot {snapshot.name} needs are being removed; try again in a minute")
    rows = {row["uuid"]: row for row in _adopt(db, store, known, manifests, by, dry_run=False)}
    _check_chains(db, store, disk_snapshots.stored_of(db, snapshot.instance_uuid))
    if is_listed:
        note = "it counts as good once its files are verified" if known[uuid].spoiled else ""
        return _row(known[uuid], REPAIRED, note)
    if rows[uuid]["result"] != "restored":
        raise Conflict(f"snapshot {snapshot.name} cannot be listed: {rows[uuid]['note']}")
    return rows[uuid]


def _forget(db: Database, snapshot: DiskSnapshot, by: Actor, *, dry_run: bool) -> Row:
    if not dry_run:
        disk_snapshots.forget(db, [snapshot.uuid], snapshot.state)
        if snapshot.state is DiskSnapshotState.READY:
            apply(db, [Plan(events=(_event("snapshot missing from the store", snapshot, by, "warning"),))])
    return _row(snapshot, "would forget" if dry_run else "forgotten", "its files are not in SNAPSHOTS_PATH")


def _adopt(
    db: Database,
    store: DiskSnapshotStore,
    known: Stored,
    manifests: Mapping[str, Manifest],
    by: Actor,
    *,
    dry_run: bool,
) -> Iterator[Row]:
    # A hidden snapshot may have got files back, and a manifest does not say whether its snapshot has left the rotation.
    whole = {uuid: replace(snapshot, kept_disks=None) for uuid, snapshot in known.items()}
    for uuid, manifest in manifests.items():
        whole[uuid] = replace(manifest.snapshot, state=DiskSnapshotState.READY, rotating=False)
    marked = set(filter(store.is_marked_hidden, whole))
    problems = {uuid: _problem_of(store, whole, whole[uuid]) for uuid in manifests}
    needed = defaultdict[str, set[str]](set)
    steps = []
    for snapshot in sorted(whole.values(), key=lambda snapshot: snapshot.created_at_us, reverse=True):  # children first
        uuid = snapshot.uuid
        problem = problems.get(uuid)
        if problem is not None and uuid not in needed:
            yield {"uuid": uuid, "result": "skipped", "note": problem}
            continue
        wanted = snapshot
        if snapshot.state is DiskSnapshotState.HIDDEN or (uuid in marked and uuid in needed):
            wanted = _as_hidden(store, snapshot, needed[uuid])
        steps.append(wanted)
        for name, link in wanted.links.items():
            if link.parent and wanted.has_file_of(name):
                needed[link.parent].add(name)
    for wanted in reversed(steps):  # a child inherits the holds of its parent
        if wanted.uuid in manifests:
            yield _restore(db, wanted, manifests[wanted.uuid], by, dry_run=dry_run)
        elif wanted.state is DiskSnapshotState.HIDDEN:
            yield from _hide(db, known[wanted.uuid], wanted, by, dry_run=dry_run)


def _problem_of(store: DiskSnapshotStore, stored: Stored, snapshot: DiskSnapshot) -> str | None:
    for name in snapshot.links:
        oldest = snapshot_chains.chain_in(stored, snapshot, name)[-1]
        if oldest.is_increment(name):
            return f"its disk {name} builds on snapshot {oldest.links[name].parent}, which is not in SNAPSHOTS_PATH"
    try:
        for file in snapshot_chains.files_to_read(stored, snapshot):
            store.open(stored[file.snapshot_uuid], file.part).close()
    except Conflict as error:
        return error.detail
    return None


def _as_hidden(store: DiskSnapshotStore, snapshot: DiskSnapshot, needed_disks: set[str]) -> DiskSnapshot:
    """Return it with the files that it has, or ought to have."""
    hidden = replace(snapshot, state=DiskSnapshotState.HIDDEN)
    absent = {part for part in snapshot.contents if store.evident_damage(snapshot, part) is Damage.MISSING}
    kept = {name for name in snapshot.disk_contents if name in needed_disks or snapshot.part_of(name) not in absent}
    return replace(hidden, kept_disks=tuple(sorted(kept))) if absent and kept else hidden


def _hide(db: Database, present: DiskSnapshot, wanted: DiskSnapshot, by: Actor, *, dry_run: bool) -> Iterator[Row]:
    if present.state is DiskSnapshotState.READY:
        if not dry_run:
            try:
                disk_snapshots.delete(db, present, reason="requested", by=by)
            except Conflict as error:
                yield _row(present, "skipped", error.detail)
                return
        yield _row(present, "would hide" if dry_run else "hidden", _HIDDEN_NOTE)
    if not dry_run and wanted.contents != present.contents:
        hidden_snapshots.keep(db, wanted)


def _restore(db: Database, snapshot: DiskSnapshot, manifest: Manifest, by: Actor, *, dry_run: bool) -> Row:
    is_hidden = snapshot.state is DiskSnapshotState.HIDDEN
    note = _HIDDEN_NOTE if is_hidden else ""
    if not is_hidden and disk_snapshots.listing(db, Reach(snapshot.namespace), 1, name=snapshot.name):
        note = f"another snapshot has its name {snapshot.name}"
        snapshot = replace(snapshot, name=f"{snapshot.name[:NAME_KEPT_CHARACTERS]}-{snapshot.uuid[:8]}")
    if dry_run:
        return _row(snapshot, "would hide" if is_hidden else "would restore", note)
    namespaces.ensure(db, snapshot.namespace)
    if manifest.image is not None:
        snapshot = replace(snapshot, image_id=images.remember(db, manifest.image))
    for state in (DiskSnapshotState.CREATING, DiskSnapshotState.HIDDEN):
        disk_snapshots.forget(db, [snapshot.uuid], state)
    events = () if is_hidden else (_event("snapshot restored from its manifest", snapshot, by),)
    plan = Plan(disk_snapshot=Adding(snapshot, manifest.guest), events=events)
    if isinstance(apply(db, [plan])[0], Outdated):
        return _row(snapshot, "skipped", f"namespace {snapshot.namespace} is deleted")
    return _row(snapshot, "hidden" if is_hidden else "restored", note)


def _check_chains(db: Database, store: DiskSnapshotStore, stored: Stored) -> None:
    """Spoil what evidently cannot be restored, and have spoiled snapshots verified: their files may be back."""
    hidden_snapshots.relink(db, [snapshot for snapshot in stored.values() if snapshot.has_increments])
    checked_at_us = now_us(db)
    for snapshot in stored.values():
        for part in snapshot.contents:
            damage = store.evident_damage(snapshot, part)
            if damage is None and snapshot_chains.is_orphan(stored, snapshot, part):
                damage = Damage.ORPHANED
            if damage is not None:
                db.unit(partial(snapshot_checks.record, check=Check(snapshot.uuid, part, checked_at_us, damage)))
        if snapshot.spoiled:
            snapshot_checks.request(db, snapshot, anew=True)


def _event(message: str, snapshot: DiskSnapshot, by: Actor, level: str = "info") -> Event:
    payload = {"snapshot": snapshot.uuid, "name": snapshot.name, "instance": snapshot.instance_uuid}
    return Event("namespace", snapshot.namespace, message, payload, level, by=by)


def _row(snapshot: DiskSnapshot, result: str, note: str) -> Row:
    names = {"name": snapshot.name, "namespace": snapshot.namespace, "instance": snapshot.instance_name}
    return {"uuid": snapshot.uuid, **names, "result": result, "note": note}
