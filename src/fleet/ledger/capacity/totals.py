"""What a node contributes to `cluster_capacity.total_*`: its limits when it counts, else what is used on it.

One rule, used by publish, state changes, reconcile and verify. The stored flag `counted` is what decides; publish and
the reconciler evaluate it. A null limit contributes nothing to the sum and one to `unlimited_*`. A shared storage
contributes its disk once, in place of its nodes.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from sqlalchemy import Connection

from fleet.ledger.capacity import storages
from fleet.ledger.db.statements import Record, Sql
from fleet.model.node import COUNTED_SAMPLE_AGE_SECONDS, NodeState
from fleet.model.resources import CLUSTER_DIMENSIONS

COUNTING_STATES = frozenset({NodeState.ACTIVE, NodeState.MISSING})

APPLY = Sql("""
    UPDATE cluster_capacity SET
        total_cpus = total_cpus + :total_cpus, total_memory_mb = total_memory_mb + :total_memory_mb,
        total_disk_gb = total_disk_gb + :total_disk_gb,
        unlimited_cpus = unlimited_cpus + :unlimited_cpus,
        unlimited_memory_mb = unlimited_memory_mb + :unlimited_memory_mb,
        unlimited_disk_gb = unlimited_disk_gb + :unlimited_disk_gb,
        counted_nodes = counted_nodes + :counted_nodes, updated_at = {now}
    WHERE id = 1
""")


@dataclass(frozen=True, slots=True)
class Change:
    """A difference to the cluster's row. `storages` have to be counted again, which adds their difference."""

    total: Mapping[str, int] = field(default_factory=dict)
    unlimited: Mapping[str, int] = field(default_factory=dict)
    counted_nodes: int = 0
    storages: frozenset[str] = frozenset()

    def __add__(self, other: Change) -> Change:
        """Return both differences together."""
        return Change(
            _sum(self.total, other.total),
            _sum(self.unlimited, other.unlimited),
            self.counted_nodes + other.counted_nodes,
            self.storages | other.storages,
        )

    @property
    def is_nothing(self) -> bool:
        """Whether applying it would change no figure."""
        return not (any(self.total.values()) or any(self.unlimited.values()) or self.counted_nodes)


def _sum(left: Mapping[str, int], right: Mapping[str, int]) -> dict[str, int]:
    return {name: left.get(name, 0) + right.get(name, 0) for name in CLUSTER_DIMENSIONS}


def counts(state: str, is_hypervisor: Any, sample_age_seconds: float) -> bool:
    """Return whether a node counts: a hypervisor, not in error or deleted, its sample younger than 900 s."""
    return state in COUNTING_STATES and is_hypervisor is True and sample_age_seconds < COUNTED_SAMPLE_AGE_SECONDS


def contribution(row: Record | None) -> Change:
    """Return what the row of `scheduler_node_capacity` contributes; an absent row contributes nothing."""
    if row is None:
        return Change()
    if not row["counted"]:
        return of_use(row, {name: row[f"used_{name}"] for name in CLUSTER_DIMENSIONS})
    return Change(
        {name: row[f"limit_{name}"] or 0 for name in _own_dimensions(row)},
        {name: int(row[f"limit_{name}"] is None) for name in CLUSTER_DIMENSIONS},
        1,
        storages.of_nodes([row]),
    )


def of_use(row: Record, added: Mapping[str, int]) -> Change:
    """Return what more use on a node changes: the totals hold the use of a node that does not count."""
    total = {} if row["counted"] else {name: added[name] for name in _own_dimensions(row)}
    return Change(total, storages=storages.of_nodes([row]))


def _own_dimensions(row: Record) -> list[str]:
    return [name for name in CLUSTER_DIMENSIONS if name != "disk_gb" or not row["storage"]]


def difference(before: Record | None, after: Record | None) -> Change:
    """Return what the cluster's row must change by when a node's row goes from `before` to `after`."""
    was, now = contribution(before), contribution(after)
    minus = Change(
        {name: -value for name, value in was.total.items()},
        {name: -value for name, value in was.unlimited.items()},
        -was.counted_nodes,
        was.storages,
    )
    return now + minus


def apply(conn: Connection, change: Change) -> None:
    """Add the difference to the cluster's row; the row is not touched when there is none."""
    for storage in sorted(change.storages):
        before, after = storages.recount(conn, storage)["total_disk_gb"]
        change += Change({"disk_gb": after - before})
    if change.is_nothing:
        return
    binds: dict[str, int] = {"counted_nodes": change.counted_nodes}
    binds |= {f"total_{name}": change.total.get(name, 0) for name in CLUSTER_DIMENSIONS}
    binds |= {f"unlimited_{name}": change.unlimited.get(name, 0) for name in CLUSTER_DIMENSIONS}
    APPLY.run(conn, binds)
