"""Keeps a name unique in its namespace, for a request that asks for that.

Every transaction that gives an instance a name holds its namespace's row with a shared lock. One that needs a unique
name locks the row exclusively, so it sees every name that was given before it, also by a request that did not ask.
"""

from sqlalchemy import Connection

from fleet.ledger.db.statements import Source, Sql
from fleet.ledger.records import namespaces
from fleet.model.errors import NameTaken

HOLDER = Sql("""
    SELECT uuid FROM instances
    WHERE namespace = :namespace AND name = :name AND state <> 'deleted' [AND uuid <> :besides] LIMIT 1
""")


def holder(source: Source, namespace: str, name: str, besides: str | None = None) -> str | None:
    """Return the uuid of an instance that has the name."""
    uuid: str | None = HOLDER.scalar(source, namespace=namespace, name=name, besides=besides)
    return uuid


def require_free(source: Source, namespace: str, name: str) -> None:
    uuid = holder(source, namespace, name)
    if uuid is not None:
        raise NameTaken(f"namespace {namespace} already has an instance named {name} ({uuid})", instance_uuid=uuid)


def reserve(conn: Connection, namespace: str, name: str) -> None:
    """Raise NameTaken, or keep the name free until the transaction ends."""
    namespaces.TOUCH.run(conn, name=namespace)
    require_free(conn, namespace, name)
