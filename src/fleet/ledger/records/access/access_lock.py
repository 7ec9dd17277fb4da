"""The lock that each change of keys, node tokens, grants or the identity provider takes."""

from sqlalchemy import Connection

from fleet.ledger.records.access import namespaces
from fleet.names import SYSTEM


def take(conn: Connection, namespace: str = SYSTEM) -> bool:
    """Lock the namespace, and return whether it exists.

    A chain can cross namespaces, so the row of `system` serializes all that makes a secret or takes a maker away.
    """
    exists = {name: namespaces.TOUCH.run(conn, name=name).rowcount for name in sorted({namespace, SYSTEM})}
    return bool(exists[namespace])
