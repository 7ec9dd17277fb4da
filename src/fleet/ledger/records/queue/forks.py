"""The order of a fork and the operations of its source.

A fork operation belongs to the new instance but reads the source's disk. So it also takes its turn among the source's
operations, in the order of their requests.
"""

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql
from fleet.ledger.records.queue.queue_order import IS_FORK_OF_SOURCE

_EARLIER = """FROM operations mine JOIN operations o ON o.state IN ('pending', 'running')
    AND (o.created_at < mine.created_at OR (o.created_at = mine.created_at AND o.uuid < mine.uuid))
    WHERE mine.uuid = :uuid"""
EARLIER_FORKS = Sql(f"SELECT COUNT(*) {_EARLIER} AND {IS_FORK_OF_SOURCE}")
EARLIER_OF_SOURCE = Sql(f"SELECT COUNT(*) {_EARLIER} AND o.instance_uuid = :source AND o.kind <> 'clean'")
COPYING = Sql(f"SELECT COUNT(*) {_EARLIER} AND o.node_id = mine.node_id AND o.kind = 'fork' AND o.state = 'running'")


def is_being_forked(db: Database, source: str, *, before: str) -> bool:
    """Whether a fork of the instance that was requested before that operation is unfinished."""
    return bool(EARLIER_FORKS.scalar(db, source=source, uuid=before))


def is_source_busy(db: Database, source: str, *, before: str) -> bool:
    return bool(EARLIER_OF_SOURCE.scalar(db, source=source, uuid=before)) or is_being_forked(db, source, before=before)


def copying(db: Database, *, before: str) -> int:
    """Count the earlier forks that are running on the node of that operation."""
    return int(COPYING.scalar(db, uuid=before))
