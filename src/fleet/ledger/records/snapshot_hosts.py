"""The control hosts that use a store of disk snapshots (`services/disk_snapshots/sharing.py`)."""

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql

ANNOUNCE = Sql("""
    INSERT INTO snapshot_hosts (mark, host, seen_at) VALUES (:mark, :host, {now}) {or_update} seen_at = {now}
""")
RECENT = Sql("SELECT mark, host FROM snapshot_hosts WHERE seen_at > {now} - :age_us ORDER BY host")
FORGET = Sql("DELETE FROM snapshot_hosts WHERE seen_at <= {now} - :age_us")


def announce(db: Database, mark: str, host: str) -> None:
    db.unit(lambda conn: ANNOUNCE.run(conn, mark=mark, host=host))


def recent(db: Database, seconds: int) -> dict[str, str]:
    """Return the names of the hosts by their marks."""
    return {row["mark"]: row["host"] for row in RECENT.all(db, age_us=seconds * 1_000_000)}


def forget_silent(db: Database, seconds: int) -> None:
    db.unit(lambda conn: FORGET.run(conn, age_us=seconds * 1_000_000))
