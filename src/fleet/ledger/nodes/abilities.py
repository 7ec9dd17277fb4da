"""Reads what each node can do for a moving guest."""

import json

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql
from fleet.model.domain import MigrationEndpoint
from fleet.model.node import NodeAbilities

# compat(0.1.0): the reports of builds before it lack `resizes` and `evacuates`.
NODES = Sql("""
    SELECT n.id, n.name, n.backend = 'simulated' AND n.worker IS NULL AS simulated, n.worker IS NOT NULL AS has_worker,
        COALESCE(c.storage, '') AS storage, JSON_EXTRACT(n.worker, '$.landing') AS landing,
        n.worker IS NULL OR JSON_EXTRACT(n.worker, '$.resizes') IS NOT NULL AS resizes,
        JSON_EXTRACT(n.worker, '$.evacuates') IS NOT NULL AS evacuates
    FROM nodes n LEFT JOIN scheduler_node_capacity c ON c.node_id = n.id WHERE n.state <> 'deleted'
""")


def listing(db: Database) -> list[NodeAbilities]:
    nodes = []
    for row in NODES.all(db):
        landing = {"uri": row["name"]} if row["simulated"] else json.loads(row["landing"] or "null")
        node = NodeAbilities(
            node_id=row["id"],
            name=row["name"],
            is_simulated=bool(row["simulated"]),
            has_worker=bool(row["has_worker"]),
            storage=row["storage"],
            landing=MigrationEndpoint(**landing) if landing else None,
            resizes=bool(row["resizes"]),
            evacuates=bool(row["evacuates"]),
        )
        nodes.append(node)
    return nodes
