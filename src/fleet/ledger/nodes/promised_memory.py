"""Reads the nodes that have promised more memory than they can back."""

import json

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql
from fleet.model.nodes.figures import memory_shortfall_of
from fleet.model.nodes.sample import HUGE_PAGES_MB

BEYOND_PHYSICAL = Sql(f"""
    SELECT n.name, c.used_memory_mb, m.metrics FROM scheduler_node_capacity c
        JOIN node_metrics m ON m.node_id = c.node_id JOIN nodes n ON n.id = c.node_id
    WHERE c.used_memory_mb + COALESCE(JSON_EXTRACT(m.metrics, '$.{HUGE_PAGES_MB}'), 0) > m.memory_max
""")


def shortfalls_mb(db: Database) -> dict[str, int]:
    """Return the known shortfalls above 0, by node."""
    found = {}
    for row in BEYOND_PHYSICAL.all(db):
        if shortfall_mb := memory_shortfall_of(json.loads(row["metrics"]), row["used_memory_mb"]):
            found[row["name"]] = shortfall_mb
    return found
