"""Reads which nodes hold the files of real guests, and in which storage pools."""

from collections.abc import Mapping
from dataclasses import dataclass

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql
from fleet.ledger.nodes import supplies
from fleet.model.disks import DEFAULT_POOL
from fleet.model.nodes.node import WITHOUT_DRIVER, NodeState
from fleet.model.storage.storage_pools import pool_of, storage_of

NODES = Sql("""
    SELECT n.id, n.name, n.state, n.backend,
        n.worker IS NOT NULL AS has_worker, c.node_id IS NOT NULL AS has_sample, c.storage
    FROM nodes n LEFT JOIN scheduler_node_capacity c ON c.node_id = n.id
    WHERE n.state <> 'deleted' AND (n.worker IS NOT NULL OR n.backend <> 'simulated') [AND n.id = :node_id]
    ORDER BY n.name
""")


@dataclass(frozen=True, slots=True, kw_only=True)
class PoolNode:
    node_id: int
    name: str
    state: NodeState
    has_worker: bool  # its worker has reported
    storages: Mapping[str, str]  # by pool, online or not; empty for a local pool
    has_sample: bool  # without a sample, its storages are unknown


def listing(db: Database, node_id: int | None = None) -> list[PoolNode]:
    rows = [row for row in NODES.all(db, node_id=node_id) if row["has_worker"] or row["backend"] not in WITHOUT_DRIVER]
    offered = supplies.of_nodes(db, [row["id"] for row in rows]) if rows else {}
    nodes = []
    for row in rows:
        storages = {DEFAULT_POOL: row["storage"] or ""}
        for supply in offered.get(row["id"], ()):
            if pool := pool_of(supply.name):
                storages[pool] = storage_of(supply)
        node = PoolNode(
            node_id=row["id"],
            name=row["name"],
            state=NodeState(row["state"]),
            has_worker=bool(row["has_worker"]),
            storages=storages,
            has_sample=bool(row["has_sample"]),
        )
        nodes.append(node)
    return nodes
