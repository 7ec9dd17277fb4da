"""Reads the nodes of a namespace's tagged instances, for the neighbour cache.

Every create, redirect, move and delete sets the instance's `updated_at`. Reads overlap as in `view_rows.py`.
"""

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from fleet.ledger.capacity.charges import of_instance
from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import NOW, Sql, from_row
from fleet.model.capacity.admission import Charge

TERMINATING = "(i.state IN ('deleting', 'deleted'))"
_TAGS = "JSON_EXTRACT(i.request, '$.tags')"
TAGS_AND_STATE = f"{_TAGS} AS tags, {TERMINATING} AS terminating"
# These are read before nearly every decision with rules, so each row is one JSON array (see `WideSelect`).
_COLUMNS = f"i.uuid, {_TAGS}, {TERMINATING}, p.node_id, m.node_id"
_CHARGES = """
    LEFT JOIN charges p ON p.instance_uuid = i.uuid AND p.role = 'primary'
    LEFT JOIN charges m ON m.instance_uuid = i.uuid AND m.role = 'incoming'
"""
# Starts from the charges, because a namespace may have far more deleted instances than live ones.
ALL = Sql(f"""
    SELECT JSON_ARRAY({_COLUMNS})
    FROM (SELECT DISTINCT instance_uuid FROM charges WHERE namespace = :namespace [LIMIT :limit]) c
    JOIN instances i ON i.uuid = c.instance_uuid {_CHARGES}
""")
# Returns at least one row, for the database's time.
CHANGED = Sql(f"""
    SELECT JSON_ARRAY({_COLUMNS}, t.now_us) FROM (SELECT {{now}} AS now_us) t
    LEFT JOIN instances i ON i.namespace = :namespace AND i.updated_at > :since {_CHARGES} [LIMIT :limit]
""")
OWN = Sql(f"SELECT {TAGS_AND_STATE} FROM instances i WHERE uuid = :uuid")


@dataclass(frozen=True, slots=True)
class Neighbour:
    """A tagged instance. One that is being deleted has no node."""

    uuid: str
    tags: Mapping[str, str]
    node_id: int | None
    incoming_id: int | None

    @property
    def is_somewhere(self) -> bool:
        return self.node_id is not None or self.incoming_id is not None


@dataclass(frozen=True, slots=True)
class NeighbourRows:
    found: Sequence[Neighbour]
    now_us: int  # when the read began
    is_cut_short: bool = False  # the read has reached its limit


@dataclass(frozen=True, slots=True)
class OwnCharges:
    tags: Mapping[str, str]
    terminating: bool
    charges: Sequence[Charge]


def everyone(db: Database, namespace: str, limit: int | None = None) -> NeighbourRows:
    """Return the tagged instances that are on a node, including drafts. `limit` counts untagged ones too."""
    now_us = NOW.scalar(db)
    rows = _arrays(ALL, db, namespace=namespace, limit=limit)
    found = [neighbour for neighbour in _tagged(rows) if neighbour.is_somewhere]
    return NeighbourRows(found, now_us, is_cut_short=len(rows) == limit)


def changed(db: Database, namespace: str, since: int, limit: int | None = None) -> NeighbourRows:
    """Return the tagged instances that changed after `since`, including those that have left their node."""
    rows = _arrays(CHANGED, db, namespace=namespace, since=since, limit=limit)
    return NeighbourRows(_tagged(rows), rows[0][-1], is_cut_short=len(rows) == limit)


def own(db: Database, uuid: str) -> OwnCharges | None:
    """Read an instance that is placed again."""
    row = OWN.first(db, uuid=uuid)
    return None if row is None else from_row(OwnCharges, row, charges=of_instance(db, uuid))


def _arrays(statement: Sql, db: Database, **values: Any) -> list[list[Any]]:
    with db.read() as conn:
        rows: list[list[Any]] = json.loads(f"[{','.join(statement.run(conn, values).scalars().all())}]")
    return rows


def _tagged(rows: Sequence[Sequence[Any]]) -> list[Neighbour]:
    return [
        Neighbour(uuid, {}, None, None) if is_terminating else Neighbour(uuid, tags, node_id, incoming_id)
        for uuid, tags, is_terminating, node_id, incoming_id, *_ in rows
        if tags is not None
    ]
