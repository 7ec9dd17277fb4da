"""The bytes that each namespace holds in the store, with what its hidden snapshots still have."""

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Source, Sql
from fleet.ledger.records.access import namespaces
from fleet.ledger.records.snapshots import disk_snapshots
from fleet.ledger.records.snapshots.disk_snapshots import COUNTS, ROWS_MAX
from fleet.model.access.reach import Reach
from fleet.model.snapshots import snapshot_chains
from fleet.model.snapshots.disk_snapshot import DiskSnapshot, DiskSnapshotState

_BYTES = "CASE WHEN state = 'hidden' THEN kept_bytes ELSE size_bytes + variables_size_bytes + sums_bytes END"
USED_BYTES = Sql(f"""
    SELECT COALESCE(SUM({_BYTES}), 0) FROM disk_snapshots s
    WHERE namespace = :namespace AND uuid <> :but AND (state = 'hidden' OR {COUNTS})
""")
NAMESPACE_BYTES = Sql(f"""
    SELECT namespace, SUM({_BYTES}) AS size_bytes FROM disk_snapshots
    WHERE state IN ('ready', 'hidden') GROUP BY namespace
""")


def bytes_by_namespace(db: Database) -> dict[str, int]:
    return {row["namespace"]: int(row["size_bytes"]) for row in NAMESPACE_BYTES.all(db)}


def bytes_beside(source: Source, new: DiskSnapshot) -> int:
    """Return what counts against the namespace's limit besides `new`. What a scheduled snapshot replaces does not."""
    # Uploads complete without the namespace's lock. Read first, one that does so is counted in full, never too low.
    unfinished = disk_snapshots.listing(source, Reach(new.namespace), ROWS_MAX, state=DiskSnapshotState.CREATING)
    used = int(USED_BYTES.scalar(source, namespace=new.namespace, but=new.uuid))
    replaced_bytes = _replaced_bytes(source, new)
    for other in unfinished:
        if other.instance_uuid != new.instance_uuid and other.stored_bytes:
            # It may yet fail, so the larger of the old and the new one counts.
            replaced_bytes += min(other.stored_bytes, _replaced_bytes(source, other))
    return used - replaced_bytes


def _replaced_bytes(source: Source, new: DiskSnapshot) -> int:
    if not new.scheduled:
        return 0
    rotated = {old.uuid for old in disk_snapshots.beyond_rotation(source, new.instance_uuid, coming=1)}
    return snapshot_chains.replaced_bytes(disk_snapshots.stored_of(source, new.instance_uuid), new, rotated)


def reserve(db: Database, sized: DiskSnapshot, limit_bytes: int | None) -> int | None:
    """Count an upload against its namespace's limit. None: it fits. Otherwise return the bytes that others use."""

    def work(conn: Connection) -> int | None:
        if limit_bytes is not None:
            namespaces.TOUCH.run(conn, name=sized.namespace)
            used = bytes_beside(conn, sized)
            if used + sized.stored_bytes > limit_bytes:
                return used
        disk_snapshots.reserve(conn, sized)
        return None

    return db.unit(work)
