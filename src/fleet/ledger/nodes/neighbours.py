"""Reads the nodes of a namespace's tagged instances, for the neighbour cache.

Every create, redirect, move and delete sets the instance's `updated_at`. Reads overlap as in `snapshots.py`.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from fleet.ledger.capacity.charges import of_instance
from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import NOW, Record, Sql, from_row
from fleet.model.admission import Charge

TERMINATING = "(i.state IN ('deleting', 'deleted'))"
TAGS_AND_STATE = f"JSON_EXTRACT(i.request, '$.tags') AS tags, {TERMINATING} AS terminating"
_COLUMNS = f"i.uuid, {TAGS_AND_STATE}, p.node_id, m.node_id AS incoming_id"
_CHARGES = """
    LEFT JOIN charges p ON p.instance_uuid = i.uuid AND p.role = 'primary'
    LEFT JOIN charges m ON m.instance_uuid = i.uuid AND m.role = 'incoming'
"""
# Starts from the charges, because a namespace may have far more deleted instances than live ones.
ALL = Sql(f"""
    SELECT {_COLUMNS} FROM (SELECT DISTINCT instance_uuid FROM charges WHERE namespace = :namespace [LIMIT :limit]) c
    JOIN instances i ON i.uuid = c.instance_uuid {_CHARGES}
""")
# Returns at least one row, for the database's time.
CHANGED = Sql(f"""
    SELECT t.now_us, {_COLUMNS} FROM (SELECT {{now}} AS now_us) t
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
    rows = ALL.all(db, namespace=namespace, limit=limit)
    found = [neighbour for neighbour in _tagged(rows) if neighbour.is_somewhere]
    return NeighbourRows(found, now_us, is_cut_short=len(rows) == limit)


def changed(db: Database, namespace: str, since: int, limit: int | None = None) -> NeighbourRows:
    """Return the tagged instances that changed after `since`, including those that have left their node."""
    rows = CHANGED.all(db, namespace=namespace, since=since, limit=limit)
    return NeighbourRows(_tagged(rows), rows[0]["now_us"], is_cut_short=len(rows) == limit)


def own(db: Database, uuid: str) -> OwnCharges | None:
    """Read an instance that is placed again."""
    row = OWN.first(db, uuid=uuid)
    return None if row is None else from_row(OwnCharges, row, charges=of_instance(db, uuid))


def _tagged(rows: Sequence[Record]) -> list[Neighbour]:
    tagged = (row for row in rows if row["tags"])
    return [
        Neighbour(row["uuid"], {}, None, None) if row["terminating"] else from_row(Neighbour, row) for row in tagged
    ]
