"""The keys of a restored backup that may have been revoked since. They work again once the admin confirms them."""

from typing import NamedTuple

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Source, Sql
from fleet.ledger.records import events
from fleet.model.access.actor import Actor

SUSPEND = Sql("""
    UPDATE namespace_keys SET suspended = 1
    WHERE NOT (namespace = :spared_namespace AND name LIKE :spared_pattern)
        AND (expires_at IS NULL OR expires_at > {now})
""")
# The reconciler may read only these columns.
SUSPENDED = Sql("""
    SELECT namespace, name FROM namespace_keys
    WHERE suspended = 1 AND (expires_at IS NULL OR expires_at > {now}) ORDER BY namespace, name
""")
CONFIRM = Sql("UPDATE namespace_keys SET suspended = 0 WHERE suspended = 1")


class SuspendedKey(NamedTuple):
    namespace: str
    name: str


def suspend(conn: Connection, spared_namespace: str, spared_prefix: str, *, by: Actor) -> None:
    SUSPEND.run(conn, spared_namespace=spared_namespace, spared_pattern=f"{spared_prefix}%")
    if keys := listing(conn):
        events.record(conn, "cluster", "cluster", "keys suspended", {"keys": len(keys)}, "warning", by=by)


def listing(source: Source) -> list[SuspendedKey]:
    return [SuspendedKey(**row) for row in SUSPENDED.all(source)]


def confirm(db: Database, *, by: Actor) -> list[SuspendedKey]:
    """Return the keys that work again."""

    def work(conn: Connection) -> list[SuspendedKey]:
        keys = listing(conn)
        if keys:
            CONFIRM.run(conn)
            events.record(conn, "cluster", "cluster", "keys confirmed", {"keys": len(keys)}, by=by)
        return keys

    return db.unit(work)
