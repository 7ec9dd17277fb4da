"""Brings back the times that a clock wrote before it stepped back, or before a writer with a slower one took over.

Such a time counts from now. It never counts as expired, because its true age is unknown.

| stored time                                           | becomes                                                     |
|-------------------------------------------------------|-------------------------------------------------------------|
| a moment in a node's history (`NODE_MOMENTS`)         | the present; these moments keep their order                 |
| the end of an operation's or a new node's wait        | as far from now as it was from the moment of its writing    |
| another lease, wait or penalty                        | its longest length from now                                 |
| the time of a summary                                 | the present                                                 |

The order within a node's history says whether a fencing proves that the node is off, whether it has returned since its
block, and whether its sample includes a guest. The reconciler's own lease is in `leases.py`, since no leader exists
while it lasts.
"""

from typing import Final, NamedTuple

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.row_by_row import Stuck, work_on_each
from fleet.ledger.db.statements import NOW, Sql
from fleet.ledger.nodes import node_rows
from fleet.ledger.nodes.node_registry import PENALTY_MINUTES_MAX
from fleet.ledger.records.control_plane import leases
from fleet.ledger.records.control_plane.leases import AHEAD_US_MIN, LeaderLease
from fleet.ledger.records.control_plane.summaries import Subject
from fleet.model.capacity.capacity import EXTERNAL_SETTLES_SECONDS
from fleet.model.operations.operation import LEASE_SECONDS
from fleet.model.tasks.task import PICK_UP_SECONDS

_AHEAD: Final = f"{{now}} + {AHEAD_US_MIN}"
_NOT_STAMP: Final = f"name <> '{Subject.STAMP}'"  # `backup/loading.py` draws a conclusion from a stamp in the future


class _Moment:
    """A column of times in the table's rows of one node. `key` is `node_id`, or a column with the node's name."""

    def __init__(self, table: str, key: str, column: str, *, ahead_seconds: int = 0) -> None:
        by_id = key == "node_id"
        of_node = f"{key} = {':node_id' if by_id else ':name'}"
        name = f"(SELECT n.name FROM nodes n WHERE n.id = {table}.node_id)" if by_id else key
        self.ahead_us = ahead_seconds * 1_000_000  # how far ahead it may rightly be
        self.nodes = Sql(f"SELECT DISTINCT {name} FROM {table} WHERE {column} > {_AHEAD} + {self.ahead_us}")
        self.values = Sql(f"SELECT DISTINCT {column} FROM {table} WHERE {of_node} AND {column} > :now_us")
        self.move = Sql(f"UPDATE {table} SET {column} = :new_us WHERE {of_node} AND {column} = :old_us")


# In the lock order. A new time that is compared with one of these belongs here too.
NODE_MOMENTS: Final = (
    _Moment("scheduler_node_capacity", "node_id", "sample_at"),
    _Moment("scheduler_node_capacity", "node_id", "departed_at"),
    _Moment("scheduler_node_capacity", "node_id", "updated_at"),
    _Moment("nodes", "name", "registered_at"),
    _Moment("nodes", "name", "updated_at"),
    _Moment("nodes", "name", "worker_since"),
    _Moment("nodes", "name", "stopped_at"),
    _Moment("nodes", "name", "shutdown_at"),
    _Moment("nodes", "name", "heard_at"),
    _Moment("nodes", "name", "refused_at"),
    _Moment("nodes", "name", "fence_refusal_outage_at"),
    _Moment("nodes", "name", "healthy_since"),
    _Moment("nodes", "name", "failed_at"),
    _Moment("nodes", "name", "last_sample_at"),
    _Moment("node_metrics", "node_id", "sample_at"),
    _Moment("node_metrics", "node_id", "guest_loads_at"),
    _Moment("node_blocks", "name", "requested_at"),
    _Moment("charges", "node_id", "placed_at"),
    _Moment("charges", "node_id", "grown_at"),
    _Moment("charges", "node_id", "settled_at", ahead_seconds=EXTERNAL_SETTLES_SECONDS),
    _Moment("fencings", "node", "outage_at"),
    _Moment("fencings", "node", "created_at"),
    _Moment("fencings", "node", "finished_at"),
    _Moment("tasks", "node", "created_at"),
    _Moment("tasks", "node", "finished_at"),
    _Moment("maintenance_nodes", "node", "state_at"),
)
NODE_ID = Sql("SELECT id FROM nodes WHERE name = :name")
LOCK_NODE = Sql("SELECT id FROM nodes WHERE name = :name {for_update}")
# Otherwise the evacuation of an earlier outage would pass for that of the next one, which would then get none.
EVACUATED_BEFORE_RETURN = Sql("""
    UPDATE tasks SET created_at = :sample_at - 1 WHERE kind = 'evacuate' AND node = :name AND created_at > :now_us
""")
# A write that has read the block before must not put its old time back.
VOID_READS_OF_BLOCK = Sql("UPDATE node_blocks SET revision = revision + 1 WHERE name = :name")


def _capped(table: str, column: str, seconds: float, rows: str = "1 = 1") -> Sql:
    latest = f"{{now}} + {round(seconds * 1_000_000)}"
    return Sql(f"UPDATE {table} SET {column} = {latest} WHERE {rows} AND {column} > {latest} + {AHEAD_US_MIN}")


# MariaDB assigns from left to right, so the time of the writing comes last.
WAITS: Final = {
    "leases of operations": _capped("operations", "lease_expires_at", LEASE_SECONDS, "state = 'running'"),
    "waits of operations": Sql(f"""
        UPDATE operations SET next_attempt_at = next_attempt_at - updated_at + {{now}}, updated_at = {{now}}
        WHERE state = 'pending' AND updated_at > {_AHEAD} AND next_attempt_at > {{now}}
    """),
    "waits of moves": _capped(
        "task_moves", "retry_at", PICK_UP_SECONDS, "task_id IN (SELECT id FROM tasks WHERE state = 'running')"
    ),
    "waits for new nodes": Sql(f"""
        UPDATE node_spawns SET deadline_at = deadline_at - requested_at + {{now}}, requested_at = {{now}}
        WHERE requested_at > {_AHEAD}
    """),
    "penalties of nodes": _capped("nodes", "ranks_last_until", PENALTY_MINUTES_MAX * 60),
    "summaries": _capped("summaries", "updated_at", 0, _NOT_STAMP),
}
CLOCK = Sql(f"""
    SELECT {{now}} AS now_us, (SELECT MAX(at) FROM events) AS event_at,
        (SELECT MAX(updated_at) FROM scheduler_node_capacity) AS capacity_at,
        (SELECT MAX(updated_at) FROM summaries WHERE {_NOT_STAMP}) AS summary_at,
        (SELECT MAX(finished_at) FROM fencings) AS fencing_at, (SELECT MAX(requested_at) FROM node_blocks) AS block_at
""")


class Clock(NamedTuple):
    now_us: int
    ahead: frozenset[int]  # of the latest writes to some tables, the times that are in the future


def read_clock(db: Database) -> Clock:
    """This is cheap, unlike `bring_back`, which reads all charges."""
    latest = CLOCK.one(db)
    now_us = int(latest.pop("now_us"))
    return Clock(now_us, frozenset(at_us for at_us in latest.values() if at_us and at_us > now_us + AHEAD_US_MIN))


def bring_back(db: Database, lease: LeaderLease) -> list[Stuck[str]]:
    """Return the nodes and the kinds of wait that could not be changed."""
    names = {name for moment in NODE_MOMENTS for name in moment.nodes.scalars(db) if name is not None}
    _, stuck_nodes = work_on_each(sorted(names), lambda name: leases.under_lease(db, lease, _bring_back_node, name))
    _, stuck_waits = work_on_each(WAITS, lambda kind: leases.under_lease(db, lease, WAITS[kind].run))
    return [*stuck_nodes, *stuck_waits]


def _bring_back_node(conn: Connection, name: str) -> None:
    """The moments get the next microseconds, which puts them after all that is stored of the past."""
    node_id = NODE_ID.scalar(conn, name=name)  # None: the tasks of the whole fleet, or the block of an address
    row = node_rows.lock(conn, node_id) if node_id else None
    LOCK_NODE.run(conn, name=name)
    now_us = int(NOW.scalar(conn))
    node = {"name": name, "node_id": node_id, "now_us": now_us}
    if row and row["state"] == "active" and row["sample_at"] <= now_us:
        EVACUATED_BEFORE_RETURN.run(conn, node, sample_at=row["sample_at"])
    values = {moment: sorted(moment.values.scalars(conn, **node)) for moment in NODE_MOMENTS}
    latest_us = max((at_us for moment in values if not moment.ahead_us for at_us in values[moment]), default=now_us)
    passed = sorted({at_us for times in values.values() for at_us in times if at_us <= latest_us})
    new_times = {at_us: now_us + rank for rank, at_us in enumerate(passed, 1)}
    for moment, times in values.items():
        for old_us in times:  # ascending, so that no new time equals an old one that is still to move
            new_us = new_times.get(old_us, min(old_us, now_us + moment.ahead_us))
            moment.move.run(conn, node, old_us=old_us, new_us=new_us)
    VOID_READS_OF_BLOCK.run(conn, name=name)
