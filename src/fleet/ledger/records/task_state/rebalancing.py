"""Reads for planned moves: where all instances are, which ones rest, and whether the fleet has changed since."""

from collections.abc import Sequence

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql
from fleet.ledger.nodes import maintenance_nodes
from fleet.model.tasks.task_params import RebalanceDetails

BUSY = Sql("""
    SELECT instance_uuid FROM operations WHERE state IN ('pending', 'running') AND kind <> 'clean'
""")
# A failed move counts too, or each run would begin with the same one.
RESTING = Sql("""
    SELECT m.instance_uuid FROM tasks t JOIN task_moves m ON m.task_id = t.id
    WHERE t.kind IN ('rebalance', 'make_room') AND m.attempts > 0
        AND COALESCE(t.finished_at, {now}) > {now} - :seconds * 1000000
""")
RELIEVED = Sql(f"""
    SELECT m.instance_uuid, COUNT(*) AS moves, {{now}} - MAX(COALESCE(t.finished_at, {{now}})) AS age_us
    FROM tasks t JOIN task_moves m ON m.task_id = t.id
    WHERE t.kind = 'rebalance' AND t.created_at > {{now}} - :seconds * 1000000
        AND JSON_EXTRACT(t.details, '{RebalanceDetails.path("relieve")}') IS NOT NULL AND m.operation_id IS NOT NULL
    GROUP BY m.instance_uuid
""")
LAST_BALANCED = Sql(f"""
    SELECT {{now}} - COALESCE(finished_at, {{now}}) FROM tasks
    WHERE kind = 'rebalance' AND JSON_EXTRACT(details, '{RebalanceDetails.path("relieve")}') IS NULL
    ORDER BY created_at DESC LIMIT 1
""")
# The transaction that ends a migration queues a `clean` for the node that the guest has left.
DEPARTURES = Sql("""
    SELECT node_id, MAX(created_at) AS left_at FROM operations
    WHERE state IN ('pending', 'running', 'done') AND created_at > {now} - :seconds * 1000000 AND kind = 'clean'
    GROUP BY node_id
""")
CHARGED_ON = Sql("SELECT c.instance_uuid FROM charges c JOIN nodes n ON n.id = c.node_id WHERE n.name IN :nodes")
MAINTENANCE = Sql("SELECT 1 FROM tasks WHERE kind = 'maintenance' AND node = '' AND active = 1")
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


def relieved(db: Database, seconds: int) -> list[tuple[str, int, float]]:
    """Return each instance that a relief has lately tried to move, how often, and how many seconds ago at last."""
    return [
        (row["instance_uuid"], row["moves"], int(row["age_us"]) / 10**6) for row in RELIEVED.all(db, seconds=seconds)
    ]


def seconds_since_last_run(db: Database) -> float | None:
    """A relief does not count."""
    age_us = LAST_BALANCED.scalar(db)
    return None if age_us is None else int(age_us) / 10**6


def departures(db: Database, seconds: int) -> dict[int, int]:
    """Return, by node id, when a guest last moved away within this time."""
    return {row["node_id"]: row["left_at"] for row in DEPARTURES.all(db, seconds=seconds)}


def charged_on(db: Database, nodes: Sequence[str]) -> set[str]:
    """Return the instances that are on these nodes, or on their way there."""
    return set(CHARGED_ON.scalars(db, nodes=nodes))


def is_paused(db: Database) -> bool:
    """Whether a maintenance runs, or one of its nodes has yet to return. No automatic rebalance starts then."""
    return MAINTENANCE.first(db) is not None or bool(maintenance_nodes.in_maintenance(db))


def arrival(db: Database, task_id: str, since: int, nodes: Sequence[str]) -> str:
    row = ARRIVAL.first(db, task=task_id, since=since, nodes=nodes)
    return "" if row is None else f"instance {row['instance_uuid']} was placed on node {row['name']}"
