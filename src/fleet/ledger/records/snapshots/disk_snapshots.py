"""The rows of disk snapshots. Their files are in `services/disk_snapshots/store.py`.

An operation can end in many ways, and none of them has to update the snapshot: a row in state `creating` is ignored
once its operation has ended. An import has no operation, and is ignored once it has received nothing for a while.

The column `size_bytes` has the sum of all disks, so that the limits need not read JSON.

| lock                       | excludes                                                               |
|----------------------------|------------------------------------------------------------------------|
| the namespace              | a second snapshot of that name, and reservations that exceed its limit |
| the namespace `system`     | two new chains that choose their last night at the same moment         |
| the snapshot's row         | a plan that begins to read it, or a new hold, while it is deleted      |
"""

import json
from collections.abc import Collection, Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import Any

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Batch, Record, Source, Sql, each, from_row, to_json
from fleet.ledger.records import events, reached
from fleet.ledger.records.access import namespaces
from fleet.ledger.records.snapshots import descents, saved_guests, snapshot_holds, snapshot_schedules
from fleet.model.access.actor import FLEET, Actor
from fleet.model.access.reach import Reach
from fleet.model.access.rights import TagLimit
from fleet.model.disks import DEFAULT_POOL, disks_from_json
from fleet.model.errors import Conflict
from fleet.model.snapshots import snapshot_chains
from fleet.model.snapshots.descent import Span
from fleet.model.snapshots.disk_snapshot import (
    IMPORT_IDLE_SECONDS_MAX,
    KEEP_MAX,
    Content,
    DiskSnapshot,
    DiskSnapshotState,
    Link,
)
from fleet.model.snapshots.saved_guest import SavedGuest
from fleet.model.snapshots.snapshot_policy import CLUSTER
from fleet.names import SYSTEM

ROWS_MAX = 500  # of one clean-up, rotation or search
BASES_MAX = 300  # new chains avoid the last nights of this many others in each state
ROTATION = "rotation"  # as the reason for a delete
EXPIRY = "expiry"  # likewise

_IS_RECEIVING = f"taken_at > {{now}} - {IMPORT_IDLE_SECONDS_MAX * 1_000_000}"
_IS_BEING_TAKEN = f"""(
    EXISTS (SELECT 1 FROM operations o WHERE o.uuid = s.operation_uuid AND o.finished_at IS NULL)
    OR (s.operation_uuid = '' AND s.{_IS_RECEIVING}))"""
COUNTS = f"(s.state = 'ready' OR (s.state = 'creating' AND {_IS_BEING_TAKEN}))"
_PLAIN = """uuid, name, namespace, instance_uuid, instance_name, operation_uuid, cpus, memory_mb, disk_gb, image,
    image_id, firmware, scheduled, state, frozen, size_bytes, sha256, variables_size_bytes, variables_sha256,
    data_disks, freeze_problem, may_expire"""
_VALUES = ", ".join(f":{name.strip()}" for name in _PLAIN.split(","))
IS_SPOILED = """(
    EXISTS (SELECT 1 FROM snapshot_checks c WHERE c.snapshot_uuid = s.uuid AND c.damage IS NOT NULL)
    OR EXISTS (
        SELECT 1 FROM snapshot_holds h JOIN snapshot_checks c ON c.snapshot_uuid = h.snapshot_uuid AND c.disk = h.disk
        WHERE h.holder = s.uuid AND c.damage IS NOT NULL))"""
IS_GOOD = f"(s.state = 'ready' AND NOT {IS_SPOILED})"
# A snapshot's own time never goes back, so after a clock that was ahead only its operation has the true one.
REQUESTED_AT = "COALESCE((SELECT o.created_at FROM operations o WHERE o.uuid = s.operation_uuid), s.created_at)"
_SELECT_ANY = f"""
    SELECT {_PLAIN}, created_at, taken_at, descent, links, kept_disks, verified_at, verify_requested_at,
        {IS_SPOILED} AS spoiled,
        s.required AND EXISTS (SELECT 1 FROM snapshot_policies p WHERE p.scope = '{CLUSTER}') AS required,
        CASE WHEN s.may_expire AND s.rotating AND s.release_at IS NOT NULL AND NOT EXISTS (
            SELECT 1 FROM instances i WHERE i.uuid = s.instance_uuid AND i.state NOT IN ('deleting', 'deleted'))
            THEN s.release_at END AS expires_at,
        rotating AND EXISTS (SELECT 1 FROM instances i WHERE i.uuid = s.instance_uuid AND i.state <> 'deleted')
            AS rotating
    FROM disk_snapshots s
"""
_SELECT = f"{_SELECT_ANY} WHERE {COUNTS}"
_NEWEST_FIRST = "ORDER BY created_at DESC, uuid DESC"

GET = Sql(f"{_SELECT} AND uuid = :uuid")
STORED = Sql(f"{_SELECT_ANY} WHERE state IN ('ready', 'hidden') AND uuid IN :uuids")
STORED_OF = Sql(f"{_SELECT_ANY} WHERE state IN ('ready', 'hidden') AND instance_uuid = :instance")
LAST_GOOD = Sql(f"""
    {_SELECT_ANY} WHERE uuid IN (
        SELECT uuid FROM (
            SELECT uuid, ROW_NUMBER() OVER (PARTITION BY instance_uuid {_NEWEST_FIRST}) AS place
            FROM disk_snapshots s WHERE instance_uuid IN :instances AND {IS_GOOD}
        ) ranked WHERE place = 1)
""")
_WITHIN_REACH = reached.within("s.namespace", "s.instance_uuid")
_BEFORE = "[AND (created_at < :at OR (created_at = :at AND uuid < :uuid))]"
LIST = Sql(f"""
    {_SELECT} {_WITHIN_REACH} [AND name = :name] [AND instance_uuid = :instance] [AND state = :state]
        [AND instance_uuid IN :instances] {_BEFORE}
    {_NEWEST_FIRST} LIMIT :limit
""")
# Like `COUNTS`, but it reads the row only of a snapshot that is not ready yet.
_COUNTS_IN_INDEX = f"""(entry.state = 'ready' OR (entry.state = 'creating'
    AND EXISTS (SELECT 1 FROM disk_snapshots s WHERE s.uuid = entry.uuid AND {_IS_BEING_TAKEN})))"""
OF_TAG = reached.PageOfTag(
    "snapshots",
    f"{_SELECT_ANY} WHERE uuid IN # {_NEWEST_FIRST}",
    alias="entry",
    by_instance="disk_snapshots entry FORCE INDEX (ix_disk_snapshots_instance_uuid_created_at)",
    by_namespace="disk_snapshots entry FORCE INDEX (ix_disk_snapshots_namespace_created_at)",
    matches=f"""{reached.within("namespace", "entry.instance_uuid")} AND {_COUNTS_IN_INDEX}
        [AND state = :state] {_BEFORE}""",
)
# Retention removes the row of a deleted instance, and its snapshots then have only the name that it had at their time.
DELETED_INSTANCES = Sql(f"""
    SELECT instance_uuid FROM (
        SELECT instance_uuid, created_at FROM disk_snapshots s
        WHERE instance_name = :name {_WITHIN_REACH} AND {COUNTS}
            AND NOT EXISTS (SELECT 1 FROM instances i WHERE i.uuid = s.instance_uuid AND i.state <> 'deleted')
        UNION ALL
        SELECT s.instance_uuid, s.created_at FROM instances i JOIN disk_snapshots s ON s.instance_uuid = i.uuid
        WHERE i.name = :name {reached.within("i.namespace", "i.uuid")} AND i.state = 'deleted' AND {COUNTS}
    ) named GROUP BY instance_uuid ORDER BY MAX(created_at) DESC LIMIT {ROWS_MAX}
""")
LATEST_WITHIN = Sql(f"""
    {_SELECT} AND instance_uuid = :instance_uuid AND {IS_GOOD} AND taken_at > :after_us
        [AND taken_at <= :until_us]
    {_NEWEST_FIRST} LIMIT 1
""")
ROTATING = Sql(f"""
    {_SELECT} AND instance_uuid = :instance AND state = 'ready' AND s.rotating = 1
    {_NEWEST_FIRST} LIMIT {ROWS_MAX} OFFSET :kept
""")
SCHEDULED_WITH_DATA = Sql(f"""
    {_SELECT} AND instance_uuid = :instance AND state = 'ready' AND scheduled = 1 AND data_disks IS NOT NULL
    {_NEWEST_FIRST} LIMIT {KEEP_MAX + ROWS_MAX}
""")
_FULL_COPY_IN_LINKS = to_json({"parent": ""}).strip("{}")
BASES = Sql(f"""
    {_SELECT_ANY} WHERE state = :state AND (state = 'hidden' OR {COUNTS}) AND INSTR(links, :full_copy) > 0
    ORDER BY created_at DESC LIMIT {BASES_MAX}
""")
LATEST_UNFROZEN = Sql(f"""
    {_SELECT_ANY} WHERE freeze_problem IS NOT NULL AND state = 'ready'
        AND EXISTS (SELECT 1 FROM instances i WHERE i.uuid = s.instance_uuid AND i.state NOT IN ('deleting', 'deleted'))
        AND NOT EXISTS (SELECT 1 FROM disk_snapshots later
            WHERE later.instance_uuid = s.instance_uuid AND later.created_at > s.created_at AND later.state = 'ready')
""")
HAS_MORE_ROWS = Sql("SELECT 1 FROM disk_snapshots LIMIT 1 OFFSET :count")
LOCK = Sql("SELECT state, rotating, pinned, release_at FROM disk_snapshots WHERE uuid = :uuid {for_update}")
HOLD = Sql("SELECT 1 FROM disk_snapshots WHERE uuid = :uuid AND state = 'ready' {share}")
# An instance that is created from a snapshot needs it until it has a guest, even while it has no operation.
READERS = Sql("""
    SELECT i.name FROM operations o JOIN instances i ON i.uuid = o.instance_uuid
    WHERE o.state IN ('pending', 'running') AND o.kind IN ('restore', 'evacuate', 'revive')
        AND INSTR(o.params, :uuid) > 0
    UNION SELECT name FROM instances
    WHERE namespace = :namespace AND (state IN ('pending', 'creating') OR (state = 'lost' AND lost_from = 'creating'))
        AND INSTR(JSON_EXTRACT(request, '$.snapshot'), :uuid) > 0
""")
# The rotation deletes by `created_at`, so a new snapshot must come last even if the clock has stepped back.
_AFTER_LAST = """{greatest}({now},
    (SELECT COALESCE(MAX(s.created_at), 0) + 1 FROM disk_snapshots s WHERE s.instance_uuid = :instance_uuid))"""
INSERT = Sql(f"""
    INSERT INTO disk_snapshots ({_PLAIN}, links, sums_bytes, kept_disks, kept_bytes, rotating, descent, taken_at,
        required, created_at)
    SELECT {_VALUES}, :links, :sums_bytes, :kept_disks, :kept_bytes, :rotating, :descent, :taken_at_us,
        :required, COALESCE(NULLIF(:created_at_us, 0), {_AFTER_LAST})
    FROM namespaces WHERE namespaces.name = :namespace AND NOT EXISTS (
        SELECT 1 FROM disk_snapshots s WHERE s.namespace = :namespace AND s.name = :name AND {COUNTS}
            AND :state <> 'hidden' {reached.has_tag("s.instance_uuid")})
""")
_UNFINISHED = "WHERE uuid = :uuid AND state = 'creating'"
_SIZES = each("# = :#", ("size_bytes", "variables_size_bytes", "sums_bytes", "data_disks", "links"))
BEGIN = Sql(f"""
    UPDATE disk_snapshots SET taken_at = :taken_at_us, {each("# = :#")}, descent = :descent,
        data_disks = :data_disks, links = :links, size_bytes = 0, variables_size_bytes = 0, sums_bytes = 0
    {_UNFINISHED}
""")
RESERVE = Sql(f"UPDATE disk_snapshots SET {_SIZES} {_UNFINISHED}")
COMPLETE = Sql(f"""
    UPDATE disk_snapshots SET state = 'ready', {_SIZES}, sha256 = :sha256, variables_sha256 = :variables_sha256,
        disk_gb = :disk_gb, frozen = :frozen, freeze_problem = :freeze_problem, taken_at = :taken_at_us
    {_UNFINISHED}
""")
OPEN_IMPORTS = Sql(f"""
    SELECT COUNT(*) FROM disk_snapshots
    WHERE state = 'creating' AND namespace = :namespace AND uuid <> :but AND operation_uuid = '' AND {_IS_RECEIVING}
""")
RENEW_IMPORT = Sql(f"UPDATE disk_snapshots SET taken_at = {{now}} {_UNFINISHED} AND {_IS_RECEIVING}")
ABANDON = Sql(f"UPDATE disk_snapshots SET state = 'deleted' {_UNFINISHED}")
LEAVE_ROTATION = Sql("UPDATE disk_snapshots SET rotating = 0 WHERE rotating = 1 [AND instance_uuid = :instance]")
KEEP = Sql("UPDATE disk_snapshots SET rotating = 0 WHERE uuid = :uuid AND rotating = 1 AND state = 'ready'")
DELETE = Sql("UPDATE disk_snapshots SET state = 'deleted' WHERE uuid = :uuid")
HIDE = Sql("""
    UPDATE disk_snapshots SET state = 'hidden', rotating = 0, verify_requested_at = NULL, release_at = NULL,
        kept_bytes = size_bytes + variables_size_bytes + sums_bytes
    WHERE uuid = :uuid
""")
DELETED = Sql(f"SELECT uuid FROM disk_snapshots WHERE state = 'deleted' LIMIT {ROWS_MAX}")
FAILED = Sql(f"SELECT uuid FROM disk_snapshots s WHERE state = 'creating' AND NOT {_IS_BEING_TAKEN} LIMIT {ROWS_MAX}")
STATES = Sql("SELECT uuid, state FROM disk_snapshots WHERE 1 = 1 [AND uuid IN :uuids]")
FORGET = Sql("DELETE FROM disk_snapshots WHERE uuid IN :uuids AND state = :state")


@dataclass(frozen=True, slots=True)
class Adding:
    """The plan is outdated if the name is taken, or if the namespace is deleted."""

    snapshot: DiskSnapshot
    guest: SavedGuest | None = None  # from its manifest
    tag: TagLimit | None = None  # only the snapshots of instances with this tag take a name away


@dataclass(frozen=True, slots=True)
class Completing:
    snapshot: DiskSnapshot


@dataclass(frozen=True, slots=True)
class Reading:
    """The plan queues work that reads the snapshot. It is outdated unless the snapshot is ready."""

    uuid: str


@dataclass(frozen=True, slots=True)
class LeavingRotation:
    """The instance gets another disk. New snapshots of that one must not replace those of the old one."""

    instance_uuid: str


DiskSnapshotChange = Adding | Completing | Reading | LeavingRotation


def change(batch: Batch, wanted: DiskSnapshotChange) -> int | None:
    """Add the statements of a change, and return the position of the one that must match a row."""
    position = len(batch)
    match wanted:
        case Adding(snapshot, guest, tag):
            INSERT.into(batch, _row(snapshot), **reached.values_of(Reach(snapshot.namespace, tag)))
            if guest is not None:
                saved_guests.restore(batch, snapshot.uuid, guest)
            if snapshot.scheduled and snapshot.state is DiskSnapshotState.CREATING:
                snapshot_schedules.note_attempt(batch, snapshot.instance_uuid)
            if snapshot.has_increments:
                snapshot_holds.follow_links(batch, snapshot)
        case Completing(snapshot):
            COMPLETE.into(batch, _row(snapshot))
            snapshot_holds.follow_links(batch, snapshot)
            snapshot_schedules.forget_need(batch, snapshot.instance_uuid)
            if snapshot.scheduled:
                snapshot_schedules.note_success(batch, snapshot.instance_uuid)
        case Reading(uuid):
            HOLD.into(batch, uuid=uuid)
        case LeavingRotation(instance_uuid):
            LEAVE_ROTATION.into(batch, instance=instance_uuid)
            return None
    return position


def get(source: Source, uuid: str) -> DiskSnapshot | None:
    return next(iter(_load(GET, source, uuid=uuid)), None)


def stored(source: Source, uuids: Collection[str]) -> dict[str, DiskSnapshot]:
    """Return those that have files in the store, whether they are ready or hidden."""
    return {snapshot.uuid: snapshot for snapshot in _load(STORED, source, uuids=uuids)}


def stored_of(source: Source, instance_uuid: str) -> dict[str, DiskSnapshot]:
    """Like `stored`, for one instance. No chain leads from one instance to another."""
    return {snapshot.uuid: snapshot for snapshot in _load(STORED_OF, source, instance=instance_uuid)}


def last_good(source: Source, instance_uuids: Collection[str]) -> dict[str, DiskSnapshot]:
    """Return the newest snapshot of each instance that no damage spoils, by the instance's uuid."""
    return {snapshot.instance_uuid: snapshot for snapshot in _load(LAST_GOOD, source, instances=instance_uuids)}


def listing(
    source: Source,
    reach: Reach | None,
    limit: int,
    *,
    name: str | None = None,
    instance: str | None = None,
    instances: Collection[str] | None = None,
    state: DiskSnapshotState | None = None,
    before: tuple[int, str] | None = None,
) -> list[DiskSnapshot]:
    """Return snapshots, newest first. `before` is the `(created_at, uuid)` of the last one seen."""
    at, uuid = before or (None, None)
    values: dict[str, Any] = {"name": name, "instance": instance, "instances": instances, "state": state}
    values |= {"at": at, "uuid": uuid, "limit": limit, **reached.values_of(reach)}
    is_narrow = name is not None or instance is not None or instances is not None
    if is_narrow or values["reach_tag"] is None:
        return _load(LIST, source, **values)
    return [_from_row(row) for row in OF_TAG.all(source, values)]


def deleted_instances(db: Database, reach: Reach | None, name: str) -> list[str]:
    """Return the uuids of the deleted instances with snapshots that had this name, at a snapshot or at their end."""
    return DELETED_INSTANCES.scalars(db, **reached.values_of(reach), name=name)


def latest(db: Database, instance_uuid: str) -> DiskSnapshot | None:
    return next(iter(listing(db, None, 1, instance=instance_uuid, state=DiskSnapshotState.READY)), None)


def latest_unfrozen(db: Database) -> list[DiskSnapshot]:
    """Return the newest snapshot of each existing instance, if its freeze has failed."""
    return _load(LATEST_UNFROZEN, db)


def latest_within(db: Database, span: Span) -> DiskSnapshot | None:
    """It passes over spoiled snapshots."""
    return next(iter(_load(LATEST_WITHIN, db, **asdict(span))), None)


def beyond_rotation(source: Source, instance_uuid: str, *, coming: int = 0) -> list[DiskSnapshot]:
    """Return the snapshots that an instance's schedule no longer keeps once it has `coming` more."""
    keep = snapshot_schedules.keep(source, instance_uuid)
    if keep is None:
        return []
    beyond = _load(ROTATING, source, instance=instance_uuid, kept=keep - coming)
    return [snapshot for snapshot in beyond if not snapshot.required]


def scheduled_with_data_disks(db: Database, instance_uuid: str) -> list[DiskSnapshot]:
    """Newest first, whether they still rotate or not."""
    return _load(SCHEDULED_WITH_DATA, db, instance=instance_uuid)


def keep_for(db: Database, snapshot: DiskSnapshot, disk_names: Sequence[str]) -> None:
    """Take a snapshot out of the rotation, as the last copy of these disks."""

    def work(conn: Connection) -> None:
        if KEEP.run(conn, uuid=snapshot.uuid).rowcount:
            payload = {"snapshot": snapshot.uuid, "name": snapshot.name, "disks": disk_names}
            events.record(conn, "instance", snapshot.instance_uuid, "snapshot left the rotation", payload, by=FLEET)

    db.unit(work)


def begin_copy(db: Database, snapshot: DiskSnapshot) -> None:
    """Note the moment of the copy and the size and descent at it. Release what an earlier attempt has reserved."""

    def work(conn: Connection) -> None:
        planned = snapshot
        if not all(link.parent for link in snapshot.links.values()):
            namespaces.TOUCH.run(conn, name=SYSTEM)
            planned = snapshot_chains.with_planned_lengths(snapshot, _latest_bases(conn))
        BEGIN.run(conn, _row(planned))

    db.unit(work)


def _latest_bases(conn: Connection) -> list[DiskSnapshot]:
    """Return snapshots with a full copy, newest first. With one state at a time, the index ends each search early."""
    bases = []
    for state in (DiskSnapshotState.CREATING, DiskSnapshotState.READY, DiskSnapshotState.HIDDEN):
        bases += _load(BASES, conn, state=state, full_copy=_FULL_COPY_IN_LINKS)
    return sorted(bases, key=lambda base: base.created_at_us, reverse=True)


def reserve(conn: Connection, sized: DiskSnapshot) -> None:
    RESERVE.run(conn, _row(sized))


def imports_beside(db: Database, new: DiskSnapshot) -> int:
    """Count the other unfinished imports of its namespace."""
    return int(OPEN_IMPORTS.scalar(db, namespace=new.namespace, but=new.uuid))


def renew_import(db: Database, uuid: str) -> bool:
    """False: the import has ended. An abandoned one never resumes, because others may have its name and its space."""
    return db.unit(lambda conn: RENEW_IMPORT.run(conn, uuid=uuid).rowcount == 1)


def complete_import(db: Database, snapshot: DiskSnapshot, *, by: Actor) -> None:
    """Make it ready. If it has expired or its namespace is deleted, have its files removed instead."""

    def work(conn: Connection) -> None:
        has_namespace = namespaces.TOUCH.run(conn, name=snapshot.namespace).rowcount == 1
        is_open = RENEW_IMPORT.run(conn, uuid=snapshot.uuid).rowcount == 1
        if not has_namespace or not is_open:
            ABANDON.run(conn, uuid=snapshot.uuid)
            return
        COMPLETE.run(conn, _row(snapshot))
        payload = {"snapshot": snapshot.uuid, "name": snapshot.name, "size_bytes": snapshot.stored_bytes}
        events.record(conn, "namespace", snapshot.namespace, "snapshot imported", payload, by=by)

    db.unit(work)


def abandon(db: Database, uuid: str) -> None:
    """Have the files of an unfinished snapshot removed. A complete one stays."""
    db.unit(lambda conn: ABANDON.run(conn, uuid=uuid))


def delete(db: Database, snapshot: DiskSnapshot, *, reason: str, by: Actor) -> None:
    """Mark a complete snapshot as deleted. Raises Conflict if an instance is getting its disk from it.

    One with sums is only hidden at first, because the store may have a child that the ledger does not know.
    """

    def work(conn: Connection) -> None:
        row = LOCK.first(conn, uuid=snapshot.uuid)
        if row is None or row["state"] != DiskSnapshotState.READY:
            return
        if reason == EXPIRY and row["release_at"] is None:
            raise Conflict(f"snapshot {snapshot.name} no longer expires")
        if reason in {ROTATION, EXPIRY} and not row["rotating"]:
            raise Conflict(f"snapshot {snapshot.name} has just left the rotation")
        if reason == ROTATION and _is_last_good(conn, snapshot):
            raise Conflict(f"snapshot {snapshot.name} is the last good one of its instance")
        reader = READERS.scalar(conn, uuid=snapshot.uuid, namespace=snapshot.namespace)
        if reader is not None:
            problem = f"instance {reader} is getting its disk from snapshot {snapshot.name}; wait until that has ended"
            raise Conflict(problem, state="in_use")
        statement = HIDE if row["pinned"] or snapshot.links else DELETE
        statement.run(conn, uuid=snapshot.uuid)
        _record(conn, "snapshot deleted", snapshot, reason, by)

    db.unit(work)


def _is_last_good(conn: Connection, snapshot: DiskSnapshot) -> bool:
    return any(good.uuid == snapshot.uuid for good in last_good(conn, [snapshot.instance_uuid]).values())


def end_rotations(db: Database) -> None:
    db.unit(lambda conn: LEAVE_ROTATION.run(conn, instance=None))


def deleted(db: Database) -> Sequence[str]:
    return DELETED.scalars(db)


def failed(db: Database) -> Sequence[str]:
    return FAILED.scalars(db)


def states(db: Database, uuids: Collection[str] | None = None) -> Mapping[str, DiskSnapshotState]:
    """Return the stored state of these rows, or of all, by uuid."""
    return {row["uuid"]: DiskSnapshotState(row["state"]) for row in STATES.all(db, uuids=uuids)}


def are_more_than(db: Database, count: int) -> bool:
    return HAS_MORE_ROWS.first(db, count=count) is not None


def forget(db: Database, uuids: Collection[str], state: DiskSnapshotState) -> None:
    """Remove the rows that have this state. Their files, if any are left, become unknown and are never deleted."""
    if uuids:
        db.unit(lambda conn: FORGET.run(conn, uuids=uuids, state=state))


def _load(statement: Sql, source: Source, **values: Any) -> list[DiskSnapshot]:
    return [_from_row(row) for row in statement.all(source, **values)]


def _from_row(row: Record) -> DiskSnapshot:
    stored = json.loads(row["data_disks"] or "{}")
    contents = {name: Content(**content) for name, content in stored.get("contents", {}).items()}
    return from_row(
        DiskSnapshot,
        row,
        descent=descents.from_column(row["descent"]),
        size_bytes=row["size_bytes"] - sum(content.size_bytes for content in contents.values()),
        pool=stored.get("pool", DEFAULT_POOL),
        data_disks=disks_from_json(stored.get("disks")),
        data_contents=contents,
        disk_ids=stored.get("ids"),
        links=_links_of(row),
        kept_disks=None if row["kept_disks"] is None else tuple(json.loads(row["kept_disks"])),
    )


def _links_of(row: Record) -> dict[str, Link]:
    links = json.loads(row["links"] or "{}")
    return {name: Link(**link | {"sums": Content(**link["sums"])}) for name, link in links.items()}


def _row(snapshot: DiskSnapshot) -> dict[str, Any]:
    row = asdict(snapshot)
    stored = {"disks": row["data_disks"], "contents": row.pop("data_contents"), "ids": row.pop("disk_ids")}
    if snapshot.pool != DEFAULT_POOL:
        stored["pool"] = snapshot.pool
    return row | {
        "links": to_json(row["links"]) if snapshot.links else None,
        "kept_disks": None if snapshot.kept_disks is None else to_json(snapshot.kept_disks),
        "kept_bytes": snapshot.stored_bytes,
        "sums_bytes": sum(link.sums.size_bytes for link in snapshot.links.values()),
        "descent": descents.to_column(snapshot.descent),
        "size_bytes": sum(content.size_bytes for content in snapshot.disk_contents.values()),
        "data_disks": to_json(stored) if snapshot.data_disks or "pool" in stored else None,
    }


def _record(conn: Connection, message: str, snapshot: DiskSnapshot, reason: str, by: Actor) -> None:
    payload = {"snapshot": snapshot.uuid, "name": snapshot.name, "instance": snapshot.instance_uuid, "reason": reason}
    events.record(conn, "namespace", snapshot.namespace, message, payload, by=by)
