"""Reads for the migration operation. Its charges are handled in `capacity/moves.py`.

A separate `clean` operation removes the leftovers, so that the guest never waits for the node that it has left.
"""

import json
from collections.abc import Collection
from dataclasses import dataclass

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql
from fleet.ledger.records.operations import NewOperation
from fleet.model.domain import MigrationEndpoint
from fleet.model.lifecycle import OperationKind
from fleet.model.operation import LeasedOperation, MigrationStep, OperationView

ENDS = Sql("SELECT role, node_id FROM charges WHERE instance_uuid = :instance")
_SAME_STORAGE = """node_id IN (
    SELECT other.node_id FROM scheduler_node_capacity c JOIN scheduler_node_capacity other ON other.storage = c.storage
    WHERE c.node_id = :node_id AND c.storage <> '')"""
SEES_DISK = Sql(f"SELECT id FROM charges WHERE instance_uuid = :instance AND role = 'primary' AND {_SAME_STORAGE}")
CLEANING = Sql(f"""
    SELECT uuid FROM operations WHERE instance_uuid = :instance AND kind = 'clean' AND state IN ('pending', 'running')
        AND (node_id = :node_id OR (:copies = 1 AND {_SAME_STORAGE}))
""")
NODES = Sql("""
    SELECT id, name, backend = 'simulated' AND worker IS NULL AS simulated,
        JSON_EXTRACT(worker, '$.landing') AS landing,
        worker IS NULL OR JSON_EXTRACT(worker, '$.resizes') IS NOT NULL AS resizes
    FROM nodes WHERE state <> 'deleted'
""")
SENT_BEFORE = Sql("""
    SELECT COUNT(*) FROM operations mine JOIN operations o ON o.node_id = mine.node_id AND o.state = 'running'
    WHERE mine.uuid = :uuid AND o.kind = 'migrate' AND o.step = 'copy'
        AND (o.created_at < mine.created_at OR (o.created_at = mine.created_at AND o.uuid < mine.uuid))
""")
DURATIONS = Sql("""
    SELECT i.memory_mb, o.finished_at - o.created_at AS took_us
    FROM operations o JOIN instances i ON i.uuid = o.instance_uuid
    WHERE o.state = 'done' AND o.next_attempt_at > {now} - 30 * 86400000000 AND o.kind = 'migrate'
        [AND o.node_id IN :nodes]
    ORDER BY o.next_attempt_at DESC LIMIT 100
""")


@dataclass(frozen=True, slots=True)
class Ends:
    source: int
    destination: int


@dataclass(frozen=True, slots=True)
class MigrationNode:
    node_id: int
    name: str
    is_simulated: bool
    landing: MigrationEndpoint | None  # None: guests can neither leave nor arrive
    resizes: bool = True  # False: its worker is of an older release


def listing(db: Database) -> list[MigrationNode]:
    nodes = []
    for row in NODES.all(db):
        landing = {"uri": row["name"]} if row["simulated"] else json.loads(row["landing"] or "null")
        endpoint = MigrationEndpoint(**landing) if landing else None
        nodes.append(MigrationNode(row["id"], row["name"], bool(row["simulated"]), endpoint, bool(row["resizes"])))
    return nodes


def sent_before(db: Database, leased: LeasedOperation) -> int:
    """Count the older migrations that are copying a guest from the same node."""
    return int(SENT_BEFORE.scalar(db, uuid=leased.uuid))


def durations(db: Database, node_ids: Collection[int] | None = None) -> list[tuple[int, float]]:
    """Return the guest's memory and the seconds of the latest successful migrations, optionally to the given nodes."""
    return [(row["memory_mb"], row["took_us"] / 1e6) for row in DURATIONS.all(db, nodes=node_ids)]


def ends(db: Database, instance_uuid: str) -> Ends | None:
    """Return the node ids of the instance's move, or None if it is not moving."""
    nodes = {row["role"]: row["node_id"] for row in ENDS.all(db, instance=instance_uuid)}
    return Ends(nodes["primary"], nodes["incoming"]) if len(nodes) == 2 else None


def cleaning(uuid: str, ended: LeasedOperation | OperationView, node_id: int) -> NewOperation:
    """Return the operation that removes a migration's leftovers from a node."""
    return NewOperation(
        uuid, OperationKind.CLEAN, ended.instance_uuid, ended.namespace, node_id, MigrationStep.LEFTOVER
    )


def sees_disk(db: Database, instance_uuid: str, node_id: int) -> bool:
    """Whether a node uses the shared storage that holds the instance's disk."""
    return bool(SEES_DISK.all(db, instance=instance_uuid, node_id=node_id))


def is_cleaning(db: Database, instance_uuid: str, node_id: int, *, copies: bool) -> bool:
    """Whether the node still has leftovers of the instance. If the move `copies` the disk, its whole storage counts."""
    return bool(CLEANING.all(db, instance=instance_uuid, node_id=node_id, copies=copies))
