"""Charges: what an instance holds on a node. They grow by admission and end by release; here they only settle."""

from __future__ import annotations

from sqlalchemy import Connection

from fleet.ledger.capacity.release import charges_of
from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Batch, Sql
from fleet.model.admission import Charge

# The subquery takes no lock, so the node is locked before the charge.
LOCK_NODE = Sql("""
    SELECT 1 FROM scheduler_node_capacity
    WHERE node_id = (SELECT node_id FROM charges WHERE instance_uuid = :instance_uuid AND role = 'primary') {for_update}
""")
# The stamp is the moment of proof: a sample whose measuring began before it cannot include the domain.
SETTLE = Sql("""
    UPDATE charges SET settled_at = {now}
    WHERE instance_uuid = :instance_uuid AND role = 'primary' AND settled_at IS NULL
""")


def settle(target: Connection | Batch, instance_uuid: str) -> None:
    """Turn the instance's draft, if it has one, into a settled charge.

    Under its node's lock, like every publish: else a sample could be counted without a charge stamped before it.
    """
    LOCK_NODE.into(target, instance_uuid=instance_uuid)
    SETTLE.into(target, instance_uuid=instance_uuid)


def of_instance(db: Database, instance_uuid: str) -> list[Charge]:
    """Return the charges that the instance holds."""
    with db.read() as conn:
        return charges_of(conn, instance_uuid)
