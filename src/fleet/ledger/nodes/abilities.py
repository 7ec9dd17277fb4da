"""Reads what each node can do for a moving guest."""

import json
from collections import defaultdict
from collections.abc import Collection, Mapping
from typing import Any

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql
from fleet.model.capacity.resources import POOL_PREFIX
from fleet.model.capacity.supply import Declarer
from fleet.model.domains.domain import MigrationEndpoint
from fleet.model.nodes.node import NodeAbilities

_NODES = """
    SELECT n.id, n.name, n.backend = 'simulated' AND n.worker IS NULL AS simulated, n.worker IS NOT NULL AS has_worker,
        COALESCE(c.storage, '') AS storage, JSON_EXTRACT(n.worker, '$.landing') AS landing
    FROM nodes n LEFT JOIN scheduler_node_capacity c ON c.node_id = n.id WHERE n.state <> 'deleted'
"""
NODES = Sql(_NODES)
NAMED_NODES = Sql(f"{_NODES} AND n.name IN :names")
MACHINES = Sql("SELECT DISTINCT JSON_EXTRACT(worker, '$.machines') AS machines FROM nodes WHERE state <> 'deleted'")
SHARED_POOLS = Sql(f"""
    SELECT r.node_id, r.name, r.shared FROM nodes n JOIN node_resources r ON r.node_id = n.id
    WHERE r.declared_by = '{Declarer.POOLS}' AND r.shared <> ''
""")


def machine_types(db: Database) -> set[str]:
    """Return those that any node has."""
    return {name for row in MACHINES.all(db) for name in json.loads(row["machines"] or "[]")}


def listing(db: Database, names: Collection[str] | None = None) -> list[NodeAbilities]:
    shared_pools = defaultdict(set)
    for row in SHARED_POOLS.all(db):
        shared_pools[row["node_id"]].add((row["name"].removeprefix(POOL_PREFIX), row["shared"]))
    nodes = []
    rows = NODES.all(db) if names is None else NAMED_NODES.all(db, names=names)
    for row in rows:
        endpoint = {"uri": row["name"]} if row["simulated"] else json.loads(row["landing"] or "null")
        node = NodeAbilities(
            node_id=row["id"],
            name=row["name"],
            is_simulated=bool(row["simulated"]),
            has_worker=bool(row["has_worker"]),
            storage=row["storage"],
            endpoint=_endpoint_of(endpoint) if endpoint else None,
            shared_pools=frozenset(shared_pools[row["id"]]),
        )
        nodes.append(node)
    return nodes


def _endpoint_of(stored: Mapping[str, Any]) -> MigrationEndpoint:
    return MigrationEndpoint(**{**stored, "unshared_cells": tuple(stored.get("unshared_cells", ()))})
