"""What each guest's memory takes of its node, written on the instance's timeline once an hour."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Batch, SqlOfLists
from fleet.ledger.records import events

USAGE: Final = "usage"
USAGE_SECONDS: Final = 3600

# The newest event before the last hour bounds what is read of a timeline: numbers and times have the same order.
DUE = SqlOfLists("""
    SELECT i.uuid FROM instances i WHERE i.uuid IN ({uuids}) AND NOT EXISTS (
        SELECT 1 FROM events e WHERE e.object_type = 'instance' AND e.object_id = i.uuid AND e.message = :message
            AND e.id > COALESCE(
                (SELECT b.id FROM events b WHERE b.at <= {now} - :every_us ORDER BY b.at DESC, b.id DESC LIMIT 1), 0
            )
    )
""")


def record(db: Database, memory: Mapping[str, tuple[int, int]]) -> int:
    """Write the events that are due; return how many. By instance: KiB that its process holds, and KiB allocated."""
    if not memory:
        return 0

    def due(conn: Connection) -> list[str]:
        found = DUE.run(conn, {"uuids": sorted(memory)}, message=USAGE, every_us=USAGE_SECONDS * 1_000_000)
        return [str(row.uuid) for row in found]

    def write(conn: Connection) -> int:
        batch, uuids = Batch(conn), due(conn)
        for uuid in uuids:
            rss_kb, actual_kb = memory[uuid]
            events.record(batch, "instance", uuid, USAGE, {"rss kb": rss_kb, "actual kb": actual_kb})
        batch.send()
        return len(uuids)

    with db.read() as conn:
        if not due(conn):
            return 0
    return db.unit(write)
