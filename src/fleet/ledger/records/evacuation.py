"""Reads for an evacuation."""

from dataclasses import dataclass

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql

RETURNED = Sql("""
    SELECT i.uuid FROM instances i JOIN charges c ON c.instance_uuid = i.uuid AND c.role = 'primary'
    JOIN nodes n ON n.id = c.node_id WHERE i.state = 'lost' AND n.state = 'active' LIMIT :limit
""")
PEERS = Sql("""
    SELECT n.name, c.storage <> '' AND c.storage = own.storage AS shares_storage,
        CASE WHEN dead.backend = 'simulated' AND dead.worker IS NULL THEN n.backend = 'simulated' AND n.worker IS NULL
            ELSE JSON_EXTRACT(n.worker, '$.evacuates') IS NOT NULL END AS is_able
    FROM nodes dead LEFT JOIN scheduler_node_capacity own ON own.node_id = dead.id
    JOIN nodes n ON n.id <> dead.id JOIN scheduler_node_capacity c ON c.node_id = n.id
    WHERE dead.id = :node_id ORDER BY n.name
""")


@dataclass(frozen=True, slots=True)
class Peer:
    name: str
    shares_storage: bool
    is_able: bool  # both nodes are real or both simulated, and its worker knows evacuations


def returned(db: Database, limit: int) -> list[str]:
    """Return the lost instances whose node is active again."""
    return RETURNED.scalars(db, limit=limit)


def peers(db: Database, node_id: int) -> list[Peer]:
    return PEERS.load(Peer, db, node_id=node_id)
