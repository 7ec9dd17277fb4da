"""The control hosts that use a store of disk snapshots (`services/disk_snapshots/sharing.py`)."""

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql

ANNOUNCE = Sql("""
    INSERT INTO snapshot_hosts (marker, host, free_bytes, seen_at)
    VALUES (:marker, :host, :free_bytes, {now})
    {or_update} free_bytes = :free_bytes, seen_at = {now}
""")
RECENT = Sql("SELECT marker, host FROM snapshot_hosts WHERE seen_at > {now} - :age_us ORDER BY host")
FREE_BYTES = Sql("""
    SELECT host, MIN(free_bytes) AS free_bytes FROM snapshot_hosts
    WHERE seen_at > {now} - :age_us AND free_bytes IS NOT NULL GROUP BY host
""")
FORGET = Sql("DELETE FROM snapshot_hosts WHERE seen_at <= {now} - :age_us")


def announce(db: Database, marker: str, host: str, free_bytes: int) -> None:
    db.unit(lambda conn: ANNOUNCE.run(conn, marker=marker, host=host, free_bytes=free_bytes))


def recent(db: Database, seconds: int) -> dict[str, str]:
    """Return the names of the hosts by their markers."""
    return {row["marker"]: row["host"] for row in RECENT.all(db, age_us=seconds * 1_000_000)}


def free_bytes_by_host(db: Database, seconds: int) -> dict[str, int]:
    return {row["host"]: int(row["free_bytes"]) for row in FREE_BYTES.all(db, age_us=seconds * 1_000_000)}


def forget_silent(db: Database, seconds: int) -> None:
    db.unit(lambda conn: FORGET.run(conn, age_us=seconds * 1_000_000))
