"""The ceilings of a namespace (`model/capacity/ceilings.py`). Without any, its column is NULL."""

import json
from collections.abc import Mapping
from typing import Final

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Source, Sql, to_json
from fleet.ledger.records import events
from fleet.ledger.records.access import namespaces
from fleet.model.access.actor import Actor
from fleet.model.errors import NoSuch
from fleet.model.expected_values import Values, require_unchanged
from fleet.model.rate_limits import RateLimits

CHANGED: Final = "namespace ceilings changed"

_READ = "SELECT ceilings FROM namespaces WHERE name = :namespace"
READ = Sql(_READ)
READ_WITH_ERRORS = Sql(f"""
    SELECT COUNT(*) AS in_error, ({_READ}) AS ceilings FROM instances WHERE namespace = :namespace AND state = 'error'
""")
WRITE = Sql("UPDATE namespaces SET ceilings = :ceilings WHERE name = :namespace")


def get(source: Source, namespace: str) -> RateLimits:
    return _parsed(READ.scalar(source, namespace=namespace))


def get_with_errors(db: Database, namespace: str) -> tuple[RateLimits, int]:
    """Also count its instances in state `error`. A create needs both, and pays one statement."""
    row = READ_WITH_ERRORS.one(db, namespace=namespace)
    return _parsed(row["ceilings"]), int(row["in_error"])


def change(
    db: Database, namespace: str, changes: Mapping[str, int], *, expected: Values | None = None, by: Actor
) -> RateLimits:
    def work(conn: Connection) -> RateLimits:
        if not namespaces.TOUCH.run(conn, name=namespace).rowcount:
            raise NoSuch("namespace")
        before = get(conn, namespace)
        after = before._replace(**changes)
        require_unchanged(expected, before._asdict(), after._asdict())
        if after != before:
            WRITE.run(conn, namespace=namespace, ceilings=to_json(after._asdict()) if any(after) else None)
            payload = {"before": before._asdict(), "after": after._asdict()}
            events.record(conn, "namespace", namespace, CHANGED, payload, by=by)
        return after

    return db.unit(work)


def _parsed(stored: str | None) -> RateLimits:
    return RateLimits.of(json.loads(stored or "{}"))
