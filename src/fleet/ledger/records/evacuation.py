"""Reads for an evacuation."""

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql

RETURNED = Sql("""
    SELECT i.uuid FROM instances i JOIN charges c ON c.instance_uuid = i.uuid AND c.role = 'primary'
    JOIN nodes n ON n.id = c.node_id WHERE i.state = 'lost' AND n.state = 'active' LIMIT :limit
""")


def returned(db: Database, limit: int) -> list[str]:
    """Return the lost instances whose node is active again."""
    return RETURNED.scalars(db, limit=limit)
