"""Reads for an evacuation, and the clean-up that waits for the evacuated node."""

from collections.abc import Iterable
from dataclasses import dataclass

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.ledger.records.operations import NewOperation
from fleet.model.lifecycle import InstanceState, OperationKind
from fleet.model.operation import KEEP_DISKS, STALE_MEMORY, EvacuationMethod, OperationView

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


def stale_memory(instance: InstanceView, abandoned: Iterable[OperationView]) -> tuple[InstanceChange, ...]:
    """Return the change that marks a lost instance if one of these operations may have booted it from its disk."""
    may_have_booted = instance.lost_from == InstanceState.RUNNING and any(
        one.kind is OperationKind.EVACUATE and one.params["method"] == EvacuationMethod.RESTART and one.lease_number > 0
        for one in abandoned
    )
    return (InstanceChange(uuid=instance.uuid, lost_from=STALE_MEMORY),) if may_have_booted else ()


def cleaning(uuid: str, instance: InstanceView, node_id: int, *, set_aside: bool) -> NewOperation:
    """Return the operation that removes a stale domain. It never deletes a disk, also on an older worker."""
    params = {"set_aside": set_aside}
    return NewOperation(
        uuid, OperationKind.CLEAN, instance.uuid, instance.namespace, node_id, KEEP_DISKS, params=params
    )
