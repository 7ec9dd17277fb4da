"""Reads for an evacuation."""

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql

RETURNED = Sql("""
    SELECT i.uuid FROM instances i JOIN charges c ON c.instance_uuid = i.uuid AND c.role = 'primary'
    JOIN nodes n ON n.id = c.node_id WHERE i.state = 'lost' AND n.state = 'active' LIMIT :limit
""")
AWAITING_CLEAN_UP = Sql("""
    SELECT DISTINCT i.uuid FROM instances i JOIN operations o ON o.instance_uuid = i.uuid
    JOIN nodes n ON n.id = o.node_id
    WHERE i.state = 'lost' AND o.kind = 'clean' AND o.state IN ('pending', 'running') AND n.state = 'active'
    LIMIT :limit
""")


def returned(db: Database, limit: int) -> list[str]:
    """Return the lost instances whose node is active again."""
    return RETURNED.scalars(db, limit=limit)


def awaiting_clean_up(db: Database, limit: int) -> list[str]:
    """Return the lost instances with an open clean-up on an active node."""
    return AWAITING_CLEAN_UP.scalars(db, limit=limit)
