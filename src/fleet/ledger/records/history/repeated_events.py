"""The audit entries of requests that come in long series, such as the ranges of a download, or polls of a log.

An entry also stands for the same request by the same author during the next `COVERED_SECONDS`.
"""

import json
from collections.abc import Sequence
from typing import Final

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Batch, Sql
from fleet.ledger.records.events import Event
from fleet.model.access.actor import ACTOR_CHARACTERS_MAX

COVERED_SECONDS: Final = 3600

RECENT: Final = Sql(f"""
    SELECT object_id, payload FROM events FORCE INDEX (ix_events_object_type_object_id_id)
    WHERE object_type = :object_type AND object_id IN :object_ids
        AND id > COALESCE((SELECT b.id FROM events b WHERE b.at <= {{now}} - {COVERED_SECONDS * 1_000_000}
            ORDER BY b.at DESC, b.id DESC LIMIT 1), 0)
        AND at > {{now}} - {COVERED_SECONDS * 1_000_000} AND at <= {{now}} AND actor = :actor AND message = :message
""")


def record(db: Database, wanted: Sequence[Event]) -> None:
    """Store those that no entry covers. They have the same type of object, message and author."""
    if not wanted:
        return
    first = wanted[0]
    recent = RECENT.all(
        db,
        object_type=first.object_type,
        object_ids=[event.object_id for event in wanted],
        actor=first.by[:ACTOR_CHARACTERS_MAX],
        message=first.message,
    )
    covered = [(row["object_id"], json.loads(row["payload"])) for row in recent]
    new = [event for event in wanted if (event.object_id, {**event.payload, "by": event.by}) not in covered]

    def write(conn: Connection) -> None:
        batch = Batch(conn)
        for event in new:
            event.write(batch)
        batch.commit()

    if new:
        db.unit(write)
