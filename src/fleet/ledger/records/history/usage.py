"""The hourly event with each guest's memory use."""

from collections.abc import Mapping

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Batch, Sql
from fleet.ledger.records import events
from fleet.model.access.actor import FLEET

USAGE = "usage"
USAGE_SECONDS = 3600
# Ids and times have the same order, so the last event before the interval bounds the search.
# After the clock has stepped back, the order differs, and only the time of an event counts.
DUE = Sql("""
    SELECT i.uuid FROM instances i WHERE i.uuid IN :uuids [AND i.node_id = :node_id] AND NOT EXISTS (
        SELECT 1 FROM events e WHERE e.object_type = 'instance' AND e.object_id = i.uuid AND e.message = :message
            AND e.at BETWEEN {now} - :every_us AND {now} + :every_us AND e.id > COALESCE(
                (SELECT b.id FROM events b WHERE b.at <= {now} - :every_us ORDER BY b.at DESC, b.id DESC LIMIT 1), 0))
""")


def record(db: Database, memory: Mapping[str, tuple[int, int]], *, node_id: int | None = None) -> int:
    """Write the events that are due and return their number. `memory` has resident and allocated KiB by instance."""
    values = {"uuids": sorted(memory), "node_id": node_id, "message": USAGE, "every_us": USAGE_SECONDS * 1_000_000}

    def write(conn: Connection) -> int:
        batch = Batch(conn)
        uuids = DUE.scalars(conn, **values)
        for uuid in uuids:
            rss_kb, actual_kb = memory[uuid]
            events.record(batch, "instance", uuid, USAGE, {"rss kb": rss_kb, "actual kb": actual_kb}, by=FLEET)
        batch.send()
        return len(uuids)

    return db.unit(write) if memory and DUE.all(db, **values) else 0
