"""The audit entries of sign-ins. Each command signs in, so they have a timeline of their own."""

from collections.abc import Mapping
from typing import Any

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Batch
from fleet.ledger.records import events
from fleet.model.access.actor import Actor
from fleet.model.errors import DatabaseUnavailable


def record(target: Connection | Batch, by: Actor, payload: Mapping[str, Any]) -> None:
    events.record(target, "cluster", events.SIGN_INS, events.SIGNED_IN, payload, by=by)


def record_key(db: Database, by: Actor, payload: Mapping[str, Any]) -> None:
    """If the database takes no writes, only the log has the entry: the admin must get in to find the cause."""

    def write(conn: Connection) -> None:
        batch = Batch(conn)
        record(batch, by, payload)
        batch.commit()

    try:
        db.unit(write)
    except DatabaseUnavailable:
        events.log_only("cluster", events.SIGN_INS, events.SIGNED_IN, {**payload, "by": by})
