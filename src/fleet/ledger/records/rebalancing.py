"""Reads for planned moves: where all instances are, which ones rest, and whether the fleet has changed since."""

import hashlib
from collections.abc import Sequence
from typing import Any

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import NOW, Sql

BUSY = Sql("""
    SELECT instance_uuid FROM operations WHERE state IN ('pending', 'running') AND kind <> 'clean'
""")
# A failed move counts too, or each run would begin with the same one.
RESTING = Sql("""
    SELECT m.instance_uuid FROM tasks t JOIN task_moves m ON m.task_id = t.id
    WHERE t.kind IN ('rebalance', 'make_room') AND m.attempts > 0
        AND COALESCE(t.finished_at, {now}) > {now} - :seconds * 1000000
""")
NODES = Sql("""
    SELECT JSON_ARRAY(n.id, COALESCE(c.state, n.state), COALESCE(c.scheduling, n.scheduling), n.labels)
    FROM nodes n LEFT JOIN scheduler_node_capacity c ON c.node_id = n.id WHERE n.state <> 'deleted' ORDER BY n.id
""")
TOTALS = Sql("SELECT JSON_ARRAY(COUNT(*), SUM(cpus), SUM(memory_mb), SUM(disk_gb)) FROM charges WHERE role = 'primary'")
ARRIVAL = Sql("""
    SELECT c.instance_uuid, n.name FROM charges c JOIN nodes n ON n.id = c.node_id
    WHERE c.placed_at > :since AND n.name IN :nodes AND c.instance_uuid <> :task
        AND (c.instance_uuid, n.name) NOT IN (
            SELECT instance_uuid, destination FROM task_moves WHERE task_id = :task AND operation_id IS NOT NULL)
    LIMIT 1
""")


def busy(db: Database) -> set[str]:
    """Return the instances that have an unfinished operation."""
    return set(BUSY.scalars(db))


def resting(db: Database, seconds: int) -> set[str]:
    """Return the instances that a planner has moved lately. After a drain, an instance may move back at once."""
    return set(RESTING.scalars(db, seconds=seconds))


def fingerprint(db: Database) -> dict[str, Any]:
    """compat(0.1.0): its reconciler needs this summary of the fleet to carry out a rebalance."""
    since = NOW.scalar(db)
    nodes = "".join(NODES.scalars(db))
    return {"since": since, "nodes": hashlib.sha256(nodes.encode()).hexdigest(), "totals": TOTALS.scalar(db)}


def arrival(db: Database, task_id: str, since: int, nodes: Sequence[str]) -> str:
    row = ARRIVAL.first(db, task=task_id, since=since, nodes=nodes)
    return "" if row is None else f"instance {row['instance_uuid']} was placed on node {row['name']}"
