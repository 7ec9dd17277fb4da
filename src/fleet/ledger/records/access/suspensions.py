"""The keys and grants of a restored backup that may have been revoked since, until the admin confirms them."""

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
SUSPEND_GRANTS = Sql("UPDATE grants SET suspended = 1")
COUNT_GRANTS = Sql("SELECT COUNT(suspended) FROM grants WHERE suspended = 1")  # the reconciler reads no holder
SUSPENDED_GRANTS = Sql("SELECT namespace, holder FROM grants WHERE suspended = 1 ORDER BY namespace, holder")
CONFIRM_GRANTS = Sql("UPDATE grants SET suspended = 0 WHERE suspended = 1")


class SuspendedKey(NamedTuple):
    namespace: str
    name: str


def suspend(conn: Connection, spared_namespace: str, spared_prefix: str, *, by: Actor) -> None:
    SUSPEND.run(conn, spared_namespace=spared_namespace, spared_pattern=f"{spared_prefix}%")
    if keys := listing(conn):
        events.record(conn, "cluster", "cluster", "keys suspended", {"keys": len(keys)}, "warning", by=by)
    SUSPEND_GRANTS.run(conn)
    if count := count_grants(conn):
        events.record(conn, "cluster", "cluster", "grants suspended", {"grants": count}, "warning", by=by)


def listing(source: Source) -> list[SuspendedKey]:
    return [SuspendedKey(**row) for row in SUSPENDED.all(source)]


def count_grants(source: Source) -> int:
    return int(COUNT_GRANTS.scalar(source))


def grants_as_keys(source: Source) -> list[SuspendedKey]:
    """No key's name has a space, so one list can have both."""
    return [SuspendedKey(row["namespace"], f"grant to {row['holder']}") for row in SUSPENDED_GRANTS.all(source)]


def confirm(db: Database, *, by: Actor) -> list[SuspendedKey]:
    """Return the keys and the grants that work again."""

    def work(conn: Connection) -> list[SuspendedKey]:
        keys = listing(conn)
        if keys:
            CONFIRM.run(conn)
            events.record(conn, "cluster", "cluster", "keys confirmed", {"keys": len(keys)}, by=by)
        grants = grants_as_keys(conn)
        if grants:
            CONFIRM_GRANTS.run(conn)
            events.record(conn, "cluster", "cluster", "grants confirmed", {"grants": len(grants)}, by=by)
        return keys + grants

    return db.unit(work)
