"""Who has closed a node. Only an operator's choice keeps it from being recovered automatically.

| change of its scheduling                              | `nodes.auto_cordoned`                          |
|-------------------------------------------------------|------------------------------------------------|
| an automatic fencing, or `NODE_FAILURES_CORDON`       | is set, unless an operator has closed the node |
| the drain of a maintenance's wave                     | stays                                          |
| an operator's cordon, uncordon, drain or evacuation   | is cleared                                     |
"""

from typing import Final

from sqlalchemy import Connection

from fleet.ledger.db.statements import Sql
from fleet.ledger.nodes import drains, samples
from fleet.model.access.actor import FLEET
from fleet.model.nodes.node import Scheduling

# What an operator has chosen for the node `n`. A wave closes it automatically, while it still has guests.
CHOSEN_SCHEDULING: Final = """
    CASE WHEN n.auto_cordoned
        OR EXISTS (SELECT 1 FROM maintenance_nodes w WHERE w.node = n.name AND w.state = 'draining' AND w.reopens)
        THEN 'enabled' ELSE n.scheduling END AS scheduling
"""
CHOSEN = Sql(f"SELECT {CHOSEN_SCHEDULING} FROM nodes n WHERE n.id = :node_id")
MARK = Sql("UPDATE nodes SET auto_cordoned = 1 WHERE id = :node_id")


def cordon_automatically(conn: Connection, name: str) -> None:
    node_id, _ = drains.lock_node(conn, name)
    chosen = CHOSEN.scalar(conn, node_id=node_id)
    samples.write_scheduling(conn, name, Scheduling.CORDONED, by=FLEET)
    if chosen == Scheduling.ENABLED:
        MARK.run(conn, node_id=node_id)
