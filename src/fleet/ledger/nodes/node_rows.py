"""Locks and SQL for a node's capacity row. Admission needs no separate lock: its guarded UPDATE takes it."""

from collections.abc import Iterable
from typing import TypeVar

from sqlalchemy import Connection

from fleet.ledger.db.statements import Record, Sql, WideSelect, amounts_of, each, from_row
from fleet.model.capacity.resources import DIMENSIONS, Limits

T = TypeVar("T")

TABLES = """nodes n LEFT JOIN node_metrics m ON m.node_id = n.id
    LEFT JOIN scheduler_node_capacity c ON c.node_id = n.id LEFT JOIN storages s ON s.name = c.storage"""
# What readers see of `TABLES`. The disk counters of a shared storage replace those of the node.
COUNTERS = f"""c.node_id IS NOT NULL AS sized, {each("c.limit_#", DIMENSIONS)},
    c.used_cpus, c.used_memory_mb, COALESCE(s.used_disk_gb, c.used_disk_gb) AS used_disk_gb, c.used_instances,
    c.pending_memory_mb, COALESCE(s.pending_disk_gb, c.pending_disk_gb) AS pending_disk_gb,
    c.sleepy_memory_mb, c.expected_demand, c.counted, COALESCE(c.storage, '') AS storage"""
# The subquery does not lock the row in `nodes`.
LOCK = WideSelect(
    f"""node_id, state, counted, storage, sample_at, {{now}} - sample_at AS age_us,
    {each("limit_#, used_#", DIMENSIONS)}, (SELECT n.name FROM nodes n WHERE n.id = c.node_id) AS name""",
    "FROM scheduler_node_capacity c WHERE c.node_id = :node_id {for_update}",
)
NAME = Sql("SELECT name FROM nodes WHERE id = :node_id")


def update_of(columns: Iterable[str], more: str = "") -> Sql:
    """Build an UPDATE of the capacity row that cluster views will notice."""
    return Sql(f"""
        UPDATE scheduler_node_capacity
        SET {each("# = :#", columns)}, {more} generation = generation + 1, updated_at = {{now}} WHERE node_id = :node_id
    """)


def lock(conn: Connection, node_id: int) -> Record | None:
    """Lock and return the capacity row, if the node has one. Lock several nodes in the order of their ids."""
    return LOCK.first(conn, node_id=node_id)


def name_of(conn: Connection, node_id: int) -> str | None:
    """Return the name of a node, even a removed one."""
    return next(iter(NAME.scalars(conn, node_id=node_id)), None)


def counters_of(cls: type[T], row: Record) -> T | None:
    """Read the columns of `COUNTERS`. None: the node has no capacity row."""
    if not row.get("sized"):
        return None
    limits = Limits(*(row[f"limit_{name}"] for name in DIMENSIONS))
    return from_row(cls, row, limits=limits, used=amounts_of(row, "used_"))
