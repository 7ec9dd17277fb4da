"""Stored decisions, and the bases from which they replay."""

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, fields
from typing import Any

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Batch, Insert, Sql, each, to_json
from fleet.model.disks import DEFAULT_POOL, disks_of_request, gb_by_pool
from fleet.model.instances.request_traits import Role
from fleet.model.request import fields_with

SUMMARY_MAX = 2000


@dataclass(frozen=True, slots=True, kw_only=True)
class DecisionSummary:
    id: str
    instance_uuid: str | None
    namespace: str
    reason: str
    outcome: str
    code: str
    summary: str
    node: str | None = None
    created_at: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class DecisionRow(DecisionSummary):
    node_id: int | None
    seed: int
    base_id: str | None
    changes: bytes  # the rows that changed since the base
    record: bytes
    request: Mapping[str, Any]
    walk: Sequence[Mapping[str, Any]]  # the admission attempts
    version: str
    neighbours: bytes = b""  # the instances that its rules and affinity could see
    mix: bytes = b""  # the recent requests, if its strategy uses them


@dataclass(frozen=True, slots=True, kw_only=True)
class RecentCreate:
    instance_uuid: str
    namespace: str
    created_at: int
    size: Mapping[str, Any]  # those of `_SIZE_FIELDS` that the request has; `disk_gb` is all in the pool `default`


_WRITTEN = [field.name for field in fields(DecisionRow) if field.name not in {"node", "created_at"}]
INSERT = Insert(f"INSERT INTO decisions ({each('#', _WRITTEN)}, created_at) VALUES ({each(':#', _WRITTEN)}, {{now}})")
LOCK = Sql("SELECT id FROM decisions WHERE id = :id {for_update}")
INSERT_BASE = Sql("INSERT INTO decision_bases (id, parent, body, created_at) VALUES (:id, :parent, :body, {now})")
LOCK_BASE = Sql("SELECT id FROM decision_bases WHERE id = :id {for_update}")
BASE = Sql("SELECT parent, body FROM decision_bases WHERE id = :id")
_FROM = "FROM decisions d LEFT JOIN nodes n ON n.id = d.node_id"
_NEWEST_FIRST = "ORDER BY d.created_at DESC, d.id DESC LIMIT :limit"
GET = Sql(f"SELECT d.*, n.name AS node {_FROM} WHERE d.id = :id")
_PERIOD = f"SELECT d.*, n.name AS node {_FROM} WHERE d.created_at >= :low [AND d.created_at <= :high]"
NEWEST = Sql(f"{_PERIOD} [AND d.created_at <= :at AND (d.created_at < :at OR d.id <= :id)] {_NEWEST_FIRST}")
OLDEST = Sql(f"""
    {_PERIOD} [AND d.created_at >= :at AND (d.created_at > :at OR d.id >= :id)] ORDER BY d.created_at, d.id LIMIT :limit
""")
_SIZE_FIELDS = sorted(fields_with(Role.SIZE, Role.GPU))
# Whole requests can be large, so the database extracts the fields.
_SIZE = ", ".join(f"JSON_EXTRACT(d.request, '$.{name}')" for name in _SIZE_FIELDS)
RECENT_CREATES = Sql(f"""
    SELECT d.instance_uuid, d.namespace, d.created_at, JSON_ARRAY({_SIZE}) AS size FROM decisions d
    WHERE d.created_at >= :since AND d.reason = 'create' AND d.instance_uuid IS NOT NULL
        AND JSON_EXTRACT(d.request, '$.dedicated') IS NULL AND JSON_EXTRACT(d.request, '$.huge_pages_mb') IS NULL
    {_NEWEST_FIRST}
""")
REQUESTED_NAMES = Sql("SELECT id, JSON_ARRAY(JSON_EXTRACT(request, '$.name')) AS name FROM decisions WHERE id IN :ids")
PLACED_ON = Sql("SELECT DISTINCT node_id FROM decisions WHERE instance_uuid = :instance AND outcome = 'placed'")
_LIST = f"""
    SELECT d.id, d.instance_uuid, d.namespace, d.reason, d.outcome, d.code, n.name AS node, d.summary, d.created_at
    FROM decisions d FORCE INDEX (ix_decisions_#) LEFT JOIN nodes n ON n.id = d.node_id
    WHERE 1 = 1 [AND d.namespace = :namespace] [AND d.instance_uuid = :instance] [AND d.outcome = :outcome]
        [AND (d.created_at < :at OR (d.created_at = :at AND d.id < :id))] {_NEWEST_FIRST}
"""


def insert(target: Connection | Batch, row: DecisionRow) -> str:
    values = {name: getattr(row, name) for name in _WRITTEN}
    values |= {"request": to_json(row.request), "walk": to_json(row.walk)}
    INSERT.into(
        target, values, neighbours=row.neighbours or None, mix=row.mix or None, summary=row.summary[:SUMMARY_MAX]
    )
    return row.id


def keep(db: Database, row: DecisionRow) -> None:
    """Store the decision of a refusal, in its own transaction."""
    db.unit_once(lambda conn: insert(conn, row), lambda conn, _: LOCK.first(conn, id=row.id))


def insert_base(db: Database, base_id: str, parent: str | None, body: bytes) -> None:
    """Store a base, or a checkpoint with the changes since its `parent`."""
    db.unit_once(
        lambda conn: INSERT_BASE.run(conn, id=base_id, parent=parent, body=body).rowcount,
        lambda conn, _: LOCK_BASE.first(conn, id=base_id),
    )


def base(db: Database, base_id: str) -> tuple[bytes, ...]:
    """Return the bodies of a base and its checkpoint, oldest first. Empty if retention has deleted one."""
    rows = BASE.all(db, id=base_id)
    if rows and rows[0]["parent"] is not None:
        parent = BASE.first(db, id=rows[0]["parent"])
        rows = [parent, *rows] if parent else []
    return tuple(bytes(row["body"]) for row in rows)


def get(db: Database, decision_id: str) -> DecisionRow | None:
    return next(iter(GET.load(DecisionRow, db, id=decision_id)), None)


def placed_on(db: Database, instance_uuid: str) -> frozenset[int]:
    """Return the ids of all nodes that stored decisions placed the instance on."""
    return frozenset(PLACED_ON.scalars(db, instance=instance_uuid))


def requested_names(db: Database, ids: Sequence[str]) -> dict[str, str | None]:
    """Return the name in the request of each decision, by its id."""
    rows = REQUESTED_NAMES.all(db, ids=ids) if ids else []
    return {row["id"]: json.loads(row["name"])[0] for row in rows}


def recent_creates(db: Database, *, since_us: int, limit: int) -> list[RecentCreate]:
    """Return what the latest creates without cores and huge pages asked for, placed or refused, oldest first."""
    creates = []
    for row in reversed(RECENT_CREATES.all(db, since=since_us, limit=limit)):
        values = zip(_SIZE_FIELDS, json.loads(row.pop("size")), strict=True)
        size = {name: value for name, value in values if value is not None}
        if "data_disks" in size or "pool" in size:
            size["disk_gb"] = gb_by_pool(disks_of_request(size))[DEFAULT_POOL]
            size.pop("data_disks", None)
            size.pop("pool", None)
        creates.append(RecentCreate(**row, size=size))
    return creates


def in_order(
    db: Database,
    *,
    limit: int,
    newest_first: bool,
    at_least_us: int | None,
    at_most_us: int | None,
    cursor: tuple[int, str] | None = None,
) -> list[DecisionRow]:
    """Return the decisions of a period. `cursor` is the `(created_at, id)` of the first one to return."""
    at, uuid = cursor or (None, None)
    statement = NEWEST if newest_first else OLDEST
    return statement.load(DecisionRow, db, low=at_least_us or 0, high=at_most_us, at=at, id=uuid, limit=limit)


def listing(
    db: Database,
    *,
    limit: int,
    namespace: str | None = None,
    instance: str | None = None,
    outcome: str | None = None,
    cursor: tuple[int, str] | None = None,
) -> list[DecisionSummary]:
    """Return decisions, newest first. `cursor` is the `(created_at, id)` of the last one seen."""
    at, uuid = cursor or (None, None)
    filters = {"namespace": namespace, "instance": instance, "outcome": outcome}
    # MariaDB would choose the index by estimates, and a wrong choice sorts the table.
    columns = [name for name in ("namespace", "outcome") if filters[name] is not None]
    index = "_".join([*columns, "created_at"]) if instance is None else "instance_uuid"
    return Sql(_LIST.replace("#", index)).load(DecisionSummary, db, **filters, at=at, id=uuid, limit=limit)
