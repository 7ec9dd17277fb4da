"""The nodes that have a fence device which reads their power. Only the leading reconciler knows `FENCE_FILE`."""

from collections.abc import Collection

from sqlalchemy import Connection

from fleet.ledger.db.statements import Source
from fleet.ledger.records.control_plane import summaries
from fleet.ledger.records.control_plane.summaries import Subject


def nodes(source: Source) -> set[str]:
    stored = summaries.get(source, Subject.POWER_DEVICES)
    return set(stored.body["nodes"]) if stored else set()


def store(conn: Connection, names: Collection[str]) -> None:
    summaries.store(conn, Subject.POWER_DEVICES, {"nodes": sorted(names)})
