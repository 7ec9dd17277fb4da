"""Shows whether a daemon or a command has written, in a ledger of any format.

A request leaves an event or an operation, a node its samples, and a reconciler its lease. No revision may change
these figures, so they tell the writes of a daemon from those of an interrupted migration.
"""

import time
from collections.abc import Mapping
from typing import Final

from sqlalchemy import inspect

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql

WATCH_SECONDS_MAX: Final = 15  # the length of a reconciler's lease, in every release
WATCH_PAUSE_SECONDS: Final = 0.25
LAST_OPEN_FORMAT: Final = "r0035"  # stored(0.5.0): its daemons, and earlier ones, start on any newer format up to this

_COLUMNS: Final = {"events": "id", "operations": "updated_at", "node_metrics": "updated_at", "leases": "expires_at"}
LATEST = {table: Sql(f"SELECT MAX({column}) FROM {table}") for table, column in _COLUMNS.items()}
LIVE_LEASE = Sql("SELECT MAX(expires_at) FROM leases WHERE expires_at > {now}")
RESTORED = Sql("""
    SELECT 1 FROM events
    WHERE object_type = 'cluster' AND object_id = 'cluster' AND id > :after AND message = 'database restored' LIMIT 1
""")


def read(db: Database) -> dict[str, int]:
    """Return a figure that grows with each write, by table. A ledger that is half loaded lacks some tables."""
    with db.read() as conn:
        tables = inspect(conn).get_table_names()
        return {table: int(latest.scalar(conn) or 0) for table, latest in LATEST.items() if table in tables}


def exceeds(present: Mapping[str, int], *earlier: Mapping[str, int]) -> bool:
    return any(figure > max(figures.get(table, 0) for figures in earlier) for table, figure in present.items())


def has_run_after_restore(db: Database, since: Mapping[str, int]) -> bool:
    return RESTORED.first(db, after=since["events"]) is not None


def is_reconciler_running(db: Database) -> bool:
    """A reconciler that has stopped has given up its lease. After a crash, this waits until the lease expires."""
    expires_at_us = LIVE_LEASE.scalar(db) if "leases" in read(db) else None
    deadline = time.monotonic() + WATCH_SECONDS_MAX
    while expires_at_us is not None and time.monotonic() < deadline:
        time.sleep(WATCH_PAUSE_SECONDS)
        latest_us = LIVE_LEASE.scalar(db)
        if latest_us != expires_at_us:
            return latest_us is not None
    return False


def admits_release_of(db: Database, ledger_format: str, present_format: str) -> bool:
    """Return whether the daemons that write `ledger_format` can start on this ledger."""
    if ledger_format > LAST_OPEN_FORMAT:
        return present_format == ledger_format
    with db.read() as conn:  # the first statement of r0036 renames this column
        return any(column["name"] == "version_num" for column in inspect(conn).get_columns("alembic_version"))
