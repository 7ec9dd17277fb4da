"""The clock that dates the history of an instance's disk: its snapshots, its replacements and its forks.

It shows the database's time, but never repeats a reading or steps back. Otherwise a snapshot could fall into the wrong
span of a descent (`model/snapshots/descent.py`), and an evacuation would install data that a restore has rejected.
"""

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import NOW, Sql
from fleet.ledger.records.snapshots.descents import MAY_HAVE_REPLACED

# `history_at` lacks the times of a rebuilt or restored ledger.
LATEST_STORED = Sql(f"""
    SELECT {{greatest}}(i.descent_at,
        (SELECT COALESCE(MAX(s.taken_at), 0) FROM disk_snapshots s WHERE s.instance_uuid = i.uuid),
        (SELECT COALESCE(MAX({{greatest}}(o.created_at, COALESCE(o.finished_at, 0))), 0) FROM operations o
            WHERE o.instance_uuid = i.uuid AND {MAY_HAVE_REPLACED}))
    FROM instances i WHERE i.uuid = :uuid
""")
ADVANCE = Sql("""
    UPDATE instances SET history_at = {greatest}({now}, history_at + 1, :latest_us + 1) WHERE uuid = :uuid
""")
READ = Sql("SELECT history_at FROM instances WHERE uuid = :uuid")


def next_moment_us(db: Database, instance_uuid: str) -> int:
    """Return a time that is later than everything in the instance's history, and than every earlier result."""
    latest_us = LATEST_STORED.scalar(db, uuid=instance_uuid)
    if latest_us is None:  # the instance has no row, so the caller's plan is outdated
        return int(NOW.scalar(db))

    def advance(conn: Connection) -> int:
        ADVANCE.run(conn, uuid=instance_uuid, latest_us=latest_us)
        return int(READ.scalar(conn, uuid=instance_uuid))

    return db.unit(advance)
