"""Requests to verify stored files."""

from fleet.ledger.db.database import Database
from fleet.ledger.records.snapshots import snapshot_checks, snapshot_holds
from fleet.model.disk_snapshot import DiskSnapshot


def suspect(db: Database, snapshot: DiskSnapshot, disk_name: str | None = None) -> None:
    """A reader has met damage in this disk's chain. Have it verified next: the fault may as well be the reader's."""
    snapshot_checks.request(db, [snapshot.uuid, *snapshot_holds.held_by(db, snapshot.uuid, disk_name)])
