"""The operation of a migration: which node has it in hand, and what is left behind. Charges are in `moves`.

What is left on the node without the guest is another operation's: it may have to wait for that node, and nothing that a
user does with the guest waits for it.
"""

from __future__ import annotations

import json
from dataclasses import dataclass
from enum import StrEnum
from typing import Any

from sqlalchemy import Row

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql
from fleet.ledger.records.operations import LeasedOperation, NewOperation, OperationView
from fleet.model.domain import MigrationEndpoint
from fleet.model.lifecycle import OperationKind


class Step(StrEnum):
    """What the node that the operation is of does next; CANCEL: it ends the migration."""

    PREPARE = "prepare"
    COPY = "copy"
    SETTLE = "settle"
    CANCEL = "cancel"
    LEFTOVER = "leftover"
    """The step of the `clean` operation that follows a migration."""


@dataclass(frozen=True, slots=True)
class Ends:
    """The ids of both nodes of a move under way."""

    source: int
    destination: int


ENDS = Sql("SELECT role, node_id FROM charges WHERE instance_uuid = :instance")
_SAME_STORAGE = """
    SELECT other.node_id FROM scheduler_node_capacity c JOIN scheduler_node_capacity other ON other.storage = c.storage
    WHERE c.node_id = :node_id AND c.storage <> ''
"""
SEES_DISK = Sql(
    f"SELECT id FROM charges WHERE instance_uuid = :instance AND role = 'primary' AND node_id IN ({_SAME_STORAGE})"
)
CLEANING = Sql(f"""
    SELECT uuid FROM operations WHERE instance_uuid = :instance AND kind = 'clean' AND state IN ('pending', 'running')
        AND (node_id = :node_id OR (:copies = 1 AND node_id IN ({_SAME_STORAGE})))
""")
NODES = Sql("""
    SELECT id, name, backend, worker IS NOT NULL AS has_worker, JSON_EXTRACT(worker, '$.landing') AS landing
    FROM nodes WHERE state <> 'deleted'
""")
SENT_BEFORE = Sql("""
    SELECT COUNT(*) FROM operations mine JOIN operations o ON o.node_id = mine.node_id AND o.state = 'running'
    WHERE mine.uuid = :uuid AND o.kind = 'migrate' AND o.step = 'copy'
        AND (o.created_at < mine.created_at OR (o.created_at = mine.created_at AND o.uuid < mine.uuid))
""")


@dataclass(frozen=True, slots=True)
class Node:
    """A node, and where others send guests to; `landing` None: they neither leave it nor arrive."""

    node_id: int
    name: str
    is_simulated: bool
    landing: MigrationEndpoint | None


def listing(db: Database) -> list[Node]:
    """Return all nodes."""
    with db.read() as conn:
        return [_node(row) for row in NODES.run(conn)]


def _node(row: Row[Any]) -> Node:
    if row.backend == "simulated" and not row.has_worker:
        return Node(int(row.id), row.name, is_simulated=True, landing=MigrationEndpoint(uri=row.name))
    reported = json.loads(row.landing) if row.landing else None
    return Node(
        int(row.id), row.name, is_simulated=False, landing=None if reported is None else MigrationEndpoint(**reported)
    )


def sent_before(db: Database, leased: LeasedOperation) -> int:
    """Return how many guests with an older migration are leaving the same node now."""
    with db.read() as conn:
        return int(SENT_BEFORE.run(conn, uuid=leased.uuid).scalar_one())


def ends(db: Database, instance_uuid: str) -> Ends | None:
    """Return between which nodes an instance moves; None: it does not."""
    with db.read() as conn:
        held = {row.role: int(row.node_id) for row in ENDS.run(conn, instance=instance_uuid)}
    return Ends(held["primary"], held["incoming"]) if {"primary", "incoming"} <= held.keys() else None


def cleaning(uuid: str, ended: LeasedOperation | OperationView, node_id: int) -> NewOperation:
    """Return the operation by which a node removes what a migration left there, planned as the migration ends."""
    return NewOperation(uuid, OperationKind.CLEAN, ended.instance_uuid, ended.namespace, node_id, Step.LEFTOVER)


def sees_disk(db: Database, instance_uuid: str, node_id: int) -> bool:
    """Whether a node uses the shared storage that holds the instance's disk."""
    with db.read() as conn:
        return SEES_DISK.run(conn, instance=instance_uuid, node_id=node_id).first() is not None


def is_cleaning(db: Database, instance_uuid: str, node_id: int, *, copies: bool) -> bool:
    """Whether a node still has to remove what an earlier migration of the instance left there.

    `copies`: the disk will be copied to it, so an old copy of any node of its storage is in the way too.
    """
    with db.read() as conn:
        return CLEANING.run(conn, instance=instance_uuid, node_id=node_id, copies=int(copies)).first() is not None
