"""What the verification of stored files has found, and what it has to read next.

A file's `checked_at` is when its reading began. So a request is met once all its files have a later time.
"""

from collections.abc import Collection
from dataclasses import dataclass
from typing import Final

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Source, Sql
from fleet.ledger.records import events
from fleet.ledger.records.access import namespaces
from fleet.ledger.records.snapshots import disk_snapshots
from fleet.ledger.records.snapshots.disk_snapshots import LOCK, ROWS_MAX
from fleet.model.access.actor import FLEET
from fleet.model.snapshots.disk_snapshot import Damage, DiskSnapshot
from fleet.model.snapshots.snapshot_chains import StoredFile

NAMES_IN_EVENT_MAX: Final = 30

_IS_STORED = "state IN ('ready', 'hidden')"
_IS_REQUESTED = "verify_requested_at IS NOT NULL AND state = 'ready'"
_LAST_READ = "COALESCE(verified_at, created_at)"  # a new file was read when it arrived

REQUEST = Sql("""
    UPDATE disk_snapshots SET verify_requested_at = {now}
    WHERE uuid = :uuid AND state = 'ready' AND (verify_requested_at IS NULL OR :anew)
""")
OTHER_REQUESTS = Sql(
    f"SELECT COUNT(*) FROM disk_snapshots WHERE {_IS_REQUESTED} AND namespace = :namespace AND uuid <> :uuid"
)
NEXT_REQUESTED = Sql(f"SELECT uuid FROM disk_snapshots WHERE {_IS_REQUESTED} ORDER BY verify_requested_at LIMIT 1")
END_REQUEST = Sql(
    "UPDATE disk_snapshots SET verify_requested_at = NULL WHERE uuid = :uuid AND verify_requested_at = :at"
)
NEXT_DUE = Sql(f"""
    SELECT uuid FROM disk_snapshots WHERE {_IS_STORED} AND {_LAST_READ} <= :before_us ORDER BY {_LAST_READ} LIMIT 1
""")
# After an upgrade or a rebuild, old snapshots have never been verified. That is no trouble while the work proceeds.
OVERDUE = Sql(f"""
    SELECT COUNT(*) FROM disk_snapshots WHERE {_IS_STORED} AND {_LAST_READ} < {{now}} - :age_us
        AND (verified_at IS NOT NULL
            OR NOT EXISTS (SELECT 1 FROM snapshot_checks WHERE checked_at > {{now}} - :stalled_us))
""")
CHECKS = Sql("SELECT snapshot_uuid, part, checked_at, damage FROM snapshot_checks WHERE snapshot_uuid IN :uuids")
RECORD = Sql("""
    INSERT INTO snapshot_checks (snapshot_uuid, part, disk, checked_at, damage)
    VALUES (:uuid, :part, :disk, :checked_at, :damage) {or_update} checked_at = :checked_at, damage = :damage
""")
SET_VERIFIED = Sql("UPDATE disk_snapshots SET verified_at = :at WHERE uuid = :uuid")
SPOILED_BY = Sql("""
    SELECT uuid FROM disk_snapshots WHERE state = 'ready' AND uuid IN (
        SELECT :uuid UNION SELECT holder FROM snapshot_holds WHERE snapshot_uuid = :uuid AND disk = :disk)
""")
DAMAGED = Sql(f"""
    SELECT c.snapshot_uuid, c.part, c.checked_at, c.damage
    FROM snapshot_checks c JOIN disk_snapshots s ON s.uuid = c.snapshot_uuid
    WHERE c.damage IS NOT NULL AND s.{_IS_STORED} ORDER BY c.snapshot_uuid, c.part LIMIT {ROWS_MAX}
""")
DAMAGE_OF = Sql("""
    SELECT snapshot_uuid, part, checked_at, damage FROM snapshot_checks
    WHERE snapshot_uuid = :uuid AND damage IS NOT NULL
    UNION SELECT c.snapshot_uuid, c.part, c.checked_at, c.damage
    FROM snapshot_holds h JOIN snapshot_checks c ON c.snapshot_uuid = h.snapshot_uuid AND c.disk = h.disk
    WHERE h.holder = :uuid AND c.damage IS NOT NULL ORDER BY snapshot_uuid, part
""")
SPOILED_BEFORE = Sql("""
    SELECT COUNT(*) FROM (
        SELECT snapshot_uuid AS uuid FROM snapshot_checks WHERE damage IS NOT NULL
        UNION SELECT h.holder FROM snapshot_checks c
        JOIN snapshot_holds h ON h.snapshot_uuid = c.snapshot_uuid AND h.disk = c.disk WHERE c.damage IS NOT NULL
    ) spoiled JOIN disk_snapshots s ON s.uuid = spoiled.uuid WHERE s.state = 'ready' AND s.created_at < :before_us
""")
FORGET_OTHERS = Sql("DELETE FROM snapshot_checks WHERE snapshot_uuid = :uuid AND part NOT IN :parts")
WITHOUT_SNAPSHOT = Sql(f"""
    SELECT DISTINCT snapshot_uuid FROM snapshot_checks c
    WHERE NOT EXISTS (SELECT 1 FROM disk_snapshots s WHERE s.uuid = c.snapshot_uuid) LIMIT {ROWS_MAX}
""")
FORGET = Sql("DELETE FROM snapshot_checks WHERE snapshot_uuid IN :uuids")


@dataclass(frozen=True, slots=True)
class Check:
    snapshot_uuid: str
    part: str
    checked_at_us: int
    damage: Damage | None

    @property
    def file(self) -> StoredFile:
        return StoredFile(self.snapshot_uuid, self.part)


def request(
    db: Database,
    snapshot: DiskSnapshot,
    *,
    anew: bool = False,
    open_max: int | None = None,
    event: events.Event | None = None,
) -> bool:
    """False: its namespace has `open_max` other requests. With `anew`, what an open request has read is read again."""

    def work(conn: Connection) -> bool:
        if open_max is not None:
            namespaces.TOUCH.run(conn, name=snapshot.namespace)
            if OTHER_REQUESTS.scalar(conn, namespace=snapshot.namespace, uuid=snapshot.uuid) >= open_max:
                return False
        REQUEST.run(conn, uuid=snapshot.uuid, anew=anew)
        if event is not None:
            event.write(conn)
        return True

    return db.unit(work)


def next_requested(db: Database) -> DiskSnapshot | None:
    return _stored(db, NEXT_REQUESTED.scalar(db))


def end_request(db: Database, snapshot: DiskSnapshot) -> None:
    """A request that was renewed meanwhile stays."""
    db.unit(lambda conn: END_REQUEST.run(conn, uuid=snapshot.uuid, at=snapshot.verify_requested_at_us))


def next_due(db: Database, before_us: int) -> DiskSnapshot | None:
    """Return the snapshot that has gone unread for longest, unless that was after this moment."""
    return _stored(db, NEXT_DUE.scalar(db, before_us=before_us))


def overdue(db: Database, age_seconds: int, stalled_seconds: int) -> int:
    return int(OVERDUE.scalar(db, age_us=age_seconds * 1_000_000, stalled_us=stalled_seconds * 1_000_000))


def of_files(source: Source, uuids: Collection[str]) -> dict[StoredFile, Check]:
    return {check.file: check for check in CHECKS.load(Check, source, uuids=uuids)}


def record(conn: Connection, check: Check) -> None:
    """Store the result for a file, unless that has been given up meanwhile."""
    uuid = check.snapshot_uuid
    LOCK.run(conn, uuid=uuid)
    snapshot = disk_snapshots.stored(conn, [uuid]).get(uuid)
    if snapshot is None or check.part not in snapshot.contents:
        return
    earlier = of_files(conn, [uuid]).get(check.file)
    disk_name = snapshot.disk_in(check.part)
    RECORD.run(conn, uuid=uuid, part=check.part, disk=disk_name, checked_at=check.checked_at_us, damage=check.damage)
    update_verified(conn, snapshot)
    if bool(check.damage) == bool(earlier and earlier.damage):
        return
    names = [spoiled.name for spoiled in spoiled_by(conn, snapshot, check.part)][:NAMES_IN_EVENT_MAX]
    if not names:
        return
    payload = {"snapshot": uuid, "file": snapshot.file_name(check.part), "names": names}
    if check.damage:
        events.record(conn, "namespace", snapshot.namespace, "snapshot damaged", payload, "warning", by=FLEET)
    else:
        events.record(conn, "namespace", snapshot.namespace, "snapshot repaired", payload, by=FLEET)


def update_verified(conn: Connection, snapshot: DiskSnapshot) -> None:
    checks = of_files(conn, [snapshot.uuid])
    files = [StoredFile(snapshot.uuid, part) for part in snapshot.contents]
    if all(file in checks for file in files):
        SET_VERIFIED.run(conn, uuid=snapshot.uuid, at=min(checks[file].checked_at_us for file in files))


def spoiled_by(source: Source, snapshot: DiskSnapshot, part: str) -> list[DiskSnapshot]:
    """Return the ready snapshots that need this file, oldest first."""
    uuids = SPOILED_BY.scalars(source, uuid=snapshot.uuid, disk=snapshot.disk_in(part))
    return sorted(disk_snapshots.stored(source, uuids).values(), key=lambda spoiled: spoiled.created_at_us)


def count_spoiled_before(db: Database, before_us: int) -> int:
    return int(SPOILED_BEFORE.scalar(db, before_us=before_us))


def damaged(db: Database) -> list[Check]:
    return DAMAGED.load(Check, db)


def damage_of(db: Database, uuid: str) -> list[Check]:
    """Return the damaged files that spoil this snapshot."""
    return DAMAGE_OF.load(Check, db, uuid=uuid)


def forget_others(conn: Connection, snapshot: DiskSnapshot) -> None:
    """Forget the files that a hidden snapshot no longer has."""
    FORGET_OTHERS.run(conn, uuid=snapshot.uuid, parts=list(snapshot.contents))
    update_verified(conn, snapshot)


def forget_removed(db: Database) -> None:
    uuids = WITHOUT_SNAPSHOT.scalars(db)
    if uuids:
        db.unit(lambda conn: FORGET.run(conn, uuids=uuids))


def _stored(db: Database, uuid: str | None) -> DiskSnapshot | None:
    return None if uuid is None else disk_snapshots.stored(db, [uuid]).get(uuid)
