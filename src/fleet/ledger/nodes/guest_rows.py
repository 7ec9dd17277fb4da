"""Reads the charged instances of nodes for the restart planner, in steps that let a cache skip what it knows.

Whatever changes a node's charges also raises the `generation` of its row. These reads take no locks.
"""

import json
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Final

from fleet.ledger.db.database import Database
from fleet.ledger.db.row_by_row import chunks
from fleet.ledger.db.statements import Sql, WideSelect
from fleet.ledger.nodes.neighbours import TERMINATING
from fleet.model.instances.stored_request import StoredRequest
from fleet.model.lifecycle import Origin

ROWS_PER_READ: Final = 1000
# The driver needs far longer for a thousand rows than for one long text.
_LONG_TEXT = "group_concat_max_len = 16777216"

GENERATIONS = Sql("SELECT GROUP_CONCAT(JSON_ARRAY(node_id, generation)) FROM scheduler_node_capacity", _LONG_TEXT)
VERSIONS = Sql(
    f"""SELECT c.node_id,
        GROUP_CONCAT(JSON_ARRAY(c.id, i.updated_at, i.revision, c.cpus, c.memory_mb, c.disk_gb)) AS versions
    FROM charges c JOIN instances i ON i.uuid = c.instance_uuid
    WHERE c.node_id IN :nodes AND NOT {TERMINATING} GROUP BY c.node_id""",
    _LONG_TEXT,
)
GUESTS = WideSelect(
    """c.id AS charge_id, i.uuid, i.name, i.namespace, i.origin, i.protected, i.image, i.image_id,
        i.disk_gb AS root_gb,
        m.node_id AS incoming_id, c.cpus, c.memory_mb, c.disk_gb, c.instances, c.gpus, c.gpu_kind, c.gpu_profile""",
    """FROM charges c JOIN instances i ON i.uuid = c.instance_uuid
        LEFT JOIN charges m ON m.instance_uuid = c.instance_uuid AND m.role = 'incoming' AND m.id <> c.id
    WHERE c.id IN :charges""",
    ("JSON_REMOVE(i.request, '$.user_data', '$.ssh_keys') AS request", "i.guest", "c.holdings"),
)

Version = tuple[int, ...]
"""A charge's id, then values that change with the charge or its instance."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GuestRow:
    charge_id: int
    uuid: str
    name: str
    namespace: str
    origin: Origin
    protected: bool
    image: str
    image_id: str | None
    incoming_id: int | None  # the node that it is moving to
    cpus: int
    memory_mb: int
    disk_gb: int  # in the pool `default`
    root_gb: int
    instances: int
    gpus: int
    gpu_kind: str
    gpu_profile: str
    request: StoredRequest
    guest: Mapping[str, Any]
    holdings: str | None  # as stored


def generations(db: Database) -> dict[int, int]:
    """Return them by node id."""
    return dict(json.loads(f"[{GENERATIONS.scalar(db) or ''}]"))


def versions(db: Database, node_ids: Collection[int]) -> dict[int, list[Version]]:
    """Return the charges of each node, except those of instances that are being deleted."""
    found: dict[int, list[Version]] = {node_id: [] for node_id in node_ids}
    for part in chunks(sorted(node_ids), ROWS_PER_READ):
        for row in VERSIONS.all(db, nodes=part):
            found[row["node_id"]] = sorted(map(tuple, json.loads(f"[{row['versions']}]")))
    return found


def guests(db: Database, charge_ids: Collection[int]) -> Iterator[GuestRow]:
    for part in chunks(sorted(charge_ids), ROWS_PER_READ):
        yield from GUESTS.load(GuestRow, db, charges=part)
