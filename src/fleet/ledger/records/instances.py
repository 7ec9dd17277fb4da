"""Instances as they are stored: reading views, and the one way their state moves.

Creation happens in admission's transaction, the end of a life in the one that releases its charge.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cache
from typing import Any

from sqlalchemy import Connection

from fleet.ledger.capacity import gpus
from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Batch, Insert, Sql, WideSelect
from fleet.model.lifecycle import LEGAL_INSTANCE, InstanceState, Origin
from fleet.model.request import InstanceRequest
from fleet.model.resources import Amounts

ERROR_CHARACTERS_MAX = 2000
COLUMNS = """
    i.uuid, i.namespace, i.name, i.cpus, i.memory_mb, i.disk_gb, i.image, i.state, i.node_id, n.name AS node,
    i.placement_attempts, i.decision_id, i.error, i.created_at AS created_at_us, i.updated_at AS updated_at_us,
    i.image_id, i.origin
"""
DOCUMENTS = ("i.request", "i.guest")
TABLES = "FROM instances i LEFT JOIN nodes n ON n.id = i.node_id"
GET = WideSelect(COLUMNS.split(","), f"{TABLES} WHERE i.uuid = :uuid", DOCUMENTS)
CONDITIONS: Mapping[str, str] = {
    "namespace": "i.namespace = :namespace",
    "node": "n.name = :node",
    "state": "i.state = :state",
    "name": "i.name = :name",
    "live": "i.state <> 'deleted'",
    "cursor": "(i.created_at < :at OR (i.created_at = :at AND i.uuid < :uuid))",
}
INSERT = Insert("""
    INSERT INTO instances (uuid, namespace, name, cpus, memory_mb, disk_gb, image, request, state, node_id,
                           placement_attempts, decision_id, created_at, updated_at, image_id, origin)
    VALUES (:uuid, :namespace, :name, :cpus, :memory_mb, :disk_gb, :image, :request, :state, :node_id,
            1, :decision_id, {now}, {now}, :image_id, :origin)
""")
INSERT_TAG = Insert("INSERT INTO instance_tags (instance_uuid, tag, value) VALUES (:uuid, :tag, :value)")
NAMES = Sql("""
    SELECT name FROM instances WHERE state <> 'deleted' AND (:namespace IS NULL OR namespace = :namespace)
    ORDER BY created_at DESC LIMIT :limit
""")
GUESTS = Sql("""
    SELECT i.uuid, i.namespace, i.node_id, i.state, i.guest, i.updated_at
    FROM instances i JOIN nodes n ON n.id = i.node_id WHERE n.name = :node AND i.state IN ('running', 'stopped')
        AND JSON_EXTRACT(i.request, '$.external') IS NULL
""")
CHANGES: Mapping[str, str] = {
    "to_state": "state = :to_state, error = :error",
    "error": "error = :error",
    "node_id": "node_id = :node_id",
    "decision_id": "decision_id = :decision_id, placement_attempts = placement_attempts + 1",
    "size": "cpus = :cpus, memory_mb = :memory_mb, disk_gb = :disk_gb",
    "guest": "guest = :guest",
}
CHANGED_IF: Mapping[str, str] = {"on_node": "node_id = :on_node", "as_of_us": "updated_at = :as_of_us"}
COUNTS = Sql("SELECT state, COUNT(*) AS instances FROM instances GROUP BY state")


@dataclass(frozen=True, slots=True, kw_only=True)
class InstanceView:
    """One instance; `request` is the body it was made from, times are database microseconds. `node` None: nowhere.

    `gpu_uuids` are the cards or slices that it holds on its node; none where that only counts them. `guest` is what its
    node says of it: `machine`, `addresses` and forwarded `ports`; empty: nothing yet.
    """

    uuid: str
    namespace: str
    name: str
    cpus: int
    memory_mb: int
    disk_gb: int
    image: str
    request: Mapping[str, Any]
    state: InstanceState
    node_id: int | None
    node: str | None
    placement_attempts: int
    decision_id: str | None
    error: str | None
    created_at_us: int
    updated_at_us: int
    image_id: str | None = None
    guest: Mapping[str, Any] = field(default_factory=dict)
    gpu_uuids: tuple[str, ...] = ()
    origin: Origin = Origin.CREATED

    @property
    def tags(self) -> Mapping[str, str]:
        """The tags it was made with."""
        tags: Mapping[str, str] = self.request.get("tags") or {}
        return tags

    @property
    def external(self) -> bool:
        """Whether its caller made its machine: fleet only holds its room, and no operation is ever written for it."""
        return bool(self.request.get("external"))


@dataclass(frozen=True, slots=True)
class NewInstance:
    """An instance to be made, where its charge is; an external one counts as running from the start.

    `image_id` None: its image is not a registered one.
    """

    uuid: str
    namespace: str
    request: InstanceRequest
    image_id: str | None = None
    state: InstanceState = InstanceState.CREATING
    origin: Origin = Origin.CREATED


@dataclass(frozen=True, slots=True, kw_only=True)
class InstanceChange:
    """A change to an instance in one of `states`; on `on_node`, and unchanged since `as_of_us`, where those are given.

    What is None stays as it is; nothing at all only says that the instance was touched. `error` is cleared by a new
    state that brings none; `decision_id` counts a placement attempt. `optional`: the rest of the plan is written
    wherever the instance stands.
    """

    uuid: str
    states: Collection[InstanceState] = frozenset(InstanceState)
    on_node: int | None = None
    as_of_us: int | None = None
    to_state: InstanceState | None = None
    error: str | None = None
    node_id: int | None = None
    decision_id: str | None = None
    size: Amounts | None = None
    guest: Mapping[str, Any] | None = None
    optional: bool = False


@dataclass(frozen=True, slots=True)
class Guest:
    """What the ledger knows of a guest that its node should have; `facts` are `InstanceView.guest`."""

    uuid: str
    namespace: str
    node_id: int
    state: InstanceState
    facts: Mapping[str, Any]
    updated_at_us: int


@dataclass(frozen=True, slots=True)
class Position:
    """Where a listing by age goes on: after the row made at `at_us` with this uuid."""

    at_us: int
    uuid: str


def get(db: Database, uuid: str) -> InstanceView | None:
    """Return one instance, deleted ones too."""
    with db.read() as conn:
        found = _views(conn, GET.all(conn, uuid=uuid))
    return found[0] if found else None


def listing(
    db: Database,
    namespace: str | None,
    limit: int,
    cursor: Position | None = None,
    *,
    state: InstanceState | None = None,
    node: str | None = None,
    name: str | None = None,
) -> list[InstanceView]:
    """Return instances, youngest first; `namespace` None: of all. Deleted ones only when their state is asked for."""
    given: dict[str, Any] = {"namespace": namespace, "node": node, "state": state, "name": name, "cursor": cursor}
    used = tuple(key for key, value in given.items() if value is not None)
    statement = _statement(used if state is not None else (*used, "live"))
    binds: dict[str, Any] = {key: given[key] for key in used if key != "cursor"}
    if cursor is not None:
        binds |= {"at": cursor.at_us, "uuid": cursor.uuid}
    with db.read() as conn:
        return _views(conn, statement.all(conn, **binds, limit=limit))


def insert(target: Connection | Batch, new: NewInstance, node_id: int, decision_id: str | None) -> None:
    """Write a new instance in the transaction that admits it."""
    request = new.request
    INSERT.into(
        target,
        uuid=new.uuid,
        namespace=new.namespace,
        name=request.name,
        cpus=request.cpus,
        memory_mb=request.memory_mb,
        disk_gb=request.disk_gb,
        image=request.image,
        request=json.dumps(request.model_dump(mode="json", exclude_defaults=True), separators=(",", ":")),
        state=InstanceState.RUNNING if request.external else new.state,
        origin=str(new.origin),
        node_id=node_id,
        decision_id=decision_id,
        image_id=new.image_id,
    )
    for tag, value in request.tags.items():
        INSERT_TAG.into(target, uuid=new.uuid, tag=tag, value=value)


def change(target: Connection | Batch, wanted: InstanceChange) -> None:
    """Change an instance; the statement matches its row if it is as the change was made for."""
    to_state = wanted.to_state
    illegal = [state for state in wanted.states if to_state not in {None, state, *LEGAL_INSTANCE[state]}]
    assert not illegal, f"an instance never moves from {illegal} to {to_state}"
    given = {name: getattr(wanted, name) for name in CHANGES}
    changed = tuple(name for name, value in given.items() if value is not None)
    conditions = tuple(name for name in CHANGED_IF if getattr(wanted, name) is not None)
    _change_statement(tuple(sorted(wanted.states)), changed, conditions).into(
        target,
        given,
        uuid=wanted.uuid,
        on_node=wanted.on_node,
        as_of_us=wanted.as_of_us,
        error=None if wanted.error is None else wanted.error[:ERROR_CHARACTERS_MAX],
        guest=json.dumps(wanted.guest),
        **(wanted.size or Amounts()).as_dict(),
    )


def guests(db: Database, node: str) -> list[Guest]:
    """Return the running and stopped instances of a node, without external ones."""
    with db.read() as conn:
        return [
            Guest(
                row.uuid,
                row.namespace,
                row.node_id,
                InstanceState(row.state),
                json.loads(row.guest) if row.guest else {},
                row.updated_at,
            )
            for row in GUESTS.run(conn, node=node)
        ]


def names(db: Database, namespace: str | None, limit: int) -> list[str]:
    """Return the names of the youngest instances that are not deleted; `namespace` None: of all."""
    with db.read() as conn:
        return list(NAMES.run(conn, namespace=namespace, limit=limit).scalars())


def counts(db: Database) -> dict[str, int]:
    """Return how many instances there are in each state that occurs."""
    with db.read() as conn:
        return {row.state: int(row.instances) for row in COUNTS.run(conn)}


@cache
def _change_statement(states: tuple[str, ...], changed: tuple[str, ...], conditions: tuple[str, ...]) -> Sql:
    sets = [CHANGES[name] for name in changed if name != "error" or "to_state" not in changed]
    allowed = ", ".join(f"'{state}'" for state in states)
    where = " AND ".join(["uuid = :uuid", f"state IN ({allowed})", *(CHANGED_IF[name] for name in conditions)])
    # Constants, and words of an enum.
    return Sql(f"UPDATE instances SET {', '.join([*sets, 'updated_at = {now}'])} WHERE {where}")


@cache
def _statement(conditions: tuple[str, ...]) -> WideSelect:
    where = " AND ".join(CONDITIONS[name] for name in conditions)
    rest = f"{TABLES} WHERE {where} ORDER BY i.created_at DESC, i.uuid DESC LIMIT :limit"
    return WideSelect(COLUMNS.split(","), rest, DOCUMENTS)


def _views(conn: Connection, rows: Sequence[dict[str, Any]]) -> list[InstanceView]:
    """Return the instances of rows, with the GPUs of those that asked for any."""
    for row in rows:
        row.update(state=InstanceState(row["state"]), origin=Origin(row["origin"]), guest=row["guest"] or {})
    views = [InstanceView(**row) for row in rows]
    asking = {view.uuid: view.node_id for view in views if view.request.get("gpus") and view.node_id is not None}
    held = gpus.held_by_each(conn, asking)
    return [replace(view, gpu_uuids=held[view.uuid]) if view.uuid in held else view for view in views]
