"""The rows of deleted snapshots whose files are still held (`services/disk_snapshots/removal.py`)."""

import json
from collections import defaultdict
from collections.abc import Collection

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql, to_json
from fleet.ledger.records.snapshots import snapshot_checks, snapshot_holds
from fleet.ledger.records.snapshots.disk_snapshots import COUNTS, LOCK, ROWS_MAX
from fleet.ledger.records.snapshots.snapshot_holds import WHOLE
from fleet.model.snapshots.disk_snapshot import DiskSnapshot, DiskSnapshotState

_HAS_ENDED = f"""(expires_at <= {{now}} OR (expires_at IS NULL AND NOT EXISTS (
    SELECT 1 FROM disk_snapshots s WHERE s.uuid = snapshot_holds.holder AND (s.state = 'hidden' OR {COUNTS}))))"""
_OF_INSTANCE = "[AND snapshot_uuid IN (SELECT uuid FROM disk_snapshots WHERE instance_uuid = :instance)]"
ENDED_HOLDERS = Sql(f"SELECT DISTINCT holder FROM snapshot_holds WHERE {_HAS_ENDED} {_OF_INSTANCE} LIMIT {ROWS_MAX}")
RELEASE_ENDED = Sql(f"DELETE FROM snapshot_holds WHERE holder IN :holders AND {_HAS_ENDED}")
HELD_DISKS = Sql("""
    SELECT DISTINCT s.uuid, s.kept_disks, h.disk
    FROM disk_snapshots s LEFT JOIN snapshot_holds h ON h.snapshot_uuid = s.uuid
    WHERE s.state = 'hidden' [AND s.instance_uuid = :instance]
""")
_IS_UNHELD = "NOT EXISTS (SELECT 1 FROM snapshot_holds h WHERE h.snapshot_uuid = disk_snapshots.uuid)"
NEEDLESSLY_PINNED = Sql(f"""
    SELECT uuid FROM disk_snapshots WHERE pinned = 1 AND state = 'ready' [AND instance_uuid = :instance]
        AND {_IS_UNHELD} LIMIT {ROWS_MAX}
""")
UNPIN = Sql(f"UPDATE disk_snapshots SET pinned = 0 WHERE uuid = :uuid AND {_IS_UNHELD}")
DELETE = Sql(f"""
    UPDATE disk_snapshots SET pinned = 0, state = 'deleted' WHERE uuid = :uuid AND state = 'hidden' AND {_IS_UNHELD}
""")
KEEP = Sql("""
    UPDATE disk_snapshots SET kept_disks = :kept_disks, kept_bytes = :kept_bytes WHERE uuid = :uuid AND state = 'hidden'
""")


def release_ended_holds(db: Database, instance_uuid: str | None) -> None:
    """A hold counts until this has removed it, so its renewal and the removal of its files exclude each other."""
    holders = ENDED_HOLDERS.scalars(db, instance=instance_uuid)
    if holders:
        db.unit(lambda conn: RELEASE_ENDED.run(conn, holders=holders))


def unpin_unheld(db: Database, instance_uuid: str | None) -> None:
    uuids = sorted(NEEDLESSLY_PINNED.scalars(db, instance=instance_uuid))

    def work(conn: Connection) -> None:
        for uuid in uuids:
            LOCK.run(conn, uuid=uuid)  # the next statement then sees a hold that was being taken
            UNPIN.run(conn, uuid=uuid)

    if uuids:
        db.unit(work)


def with_unheld_files(db: Database, instance_uuid: str | None) -> dict[str, set[str]]:
    """Return the hidden snapshots that have more files than are held. Each uuid leads to the disks that are held."""
    held = defaultdict[str, set[str]](set)
    kept = {}
    for row in HELD_DISKS.all(db, instance=instance_uuid):
        kept[row["uuid"]] = None if row["kept_disks"] is None else set(json.loads(row["kept_disks"]))
        if row["disk"] is not None:
            held[row["uuid"]].add(row["disk"])
    return {
        uuid: held[uuid]
        for uuid, disks in kept.items()
        if WHOLE not in held[uuid] and (disks is None or not held[uuid] or not disks <= held[uuid])
    }


def keep(db: Database, snapshot: DiskSnapshot) -> None:
    """Note which files a hidden snapshot has now, and hold only the chains of those."""
    kept_disks = None if snapshot.kept_disks is None else to_json(snapshot.kept_disks)

    def work(conn: Connection) -> None:
        if KEEP.run(conn, uuid=snapshot.uuid, kept_disks=kept_disks, kept_bytes=snapshot.stored_bytes).rowcount:
            snapshot_holds.follow_links(conn, snapshot)
            snapshot_checks.forget_others(conn, snapshot)

    db.unit(work)


def delete(db: Database, uuid: str) -> bool:
    """Give up all its files. False: it is held."""

    def work(conn: Connection) -> bool:
        row = LOCK.first(conn, uuid=uuid)
        if row is None or row["state"] == DiskSnapshotState.DELETED:
            return row is not None
        if not DELETE.run(conn, uuid=uuid).rowcount:
            return False
        snapshot_holds.RELEASE.run(conn, holder=uuid)
        return True

    return db.unit(work)


def relink(db: Database, snapshots: Collection[DiskSnapshot]) -> None:
    """Derive the holds of these snapshots anew, after an ancestor has returned to the ledger."""

    def work(conn: Connection) -> None:
        for snapshot in sorted(snapshots, key=lambda snapshot: snapshot.created_at_us):
            snapshot_holds.follow_links(conn, snapshot)

    db.unit(work)
