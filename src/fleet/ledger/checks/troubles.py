"""Reads the nodes that are out of order, the instances on them, and the failures that nobody has dealt with."""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final, NamedTuple

from fleet.ledger.db.database import Database
from fleet.ledger.db.excerpt import Excerpt
from fleet.ledger.db.statements import Sql, each, from_row
from fleet.model.maintenance import IN_MAINTENANCE

FAILURE_SECONDS: Final = 86_400
EXAMINED_MAX: Final = 500  # recent failures, and as many instances that a failure has left behind

# Both take the alias `n`.
_IS_PLANNED = f"""EXISTS (SELECT 1 FROM maintenance_nodes w
    WHERE w.node = n.name AND w.state IN ({each("'#'", tuple(map(str, IN_MAINTENANCE)))}))"""
_IS_MISSING = f"n.state = 'missing' AND NOT {_IS_PLANNED}"
NODES = Sql(f"""
    SELECT n.name, n.state, c.sample_at, COALESCE(c.used_instances, 0) AS instances, COUNT(*) OVER () AS total
    FROM nodes n LEFT JOIN scheduler_node_capacity c ON c.node_id = n.id
    WHERE ({_IS_MISSING}) OR n.state = 'error' ORDER BY instances DESC, n.name LIMIT :limit
""")
MISSING_IDS = Sql(f"SELECT n.id FROM nodes n WHERE {_IS_MISSING}")
STRANDED = Sql("""
    SELECT i.uuid, i.name, COUNT(*) OVER () AS total FROM charges c JOIN instances i ON i.uuid = c.instance_uuid
    WHERE c.namespace = :namespace AND c.node_id IN :nodes AND c.role = 'primary'
    ORDER BY i.name, i.uuid LIMIT :limit
""")

_RECENT = """
    SELECT uuid FROM operations FORCE INDEX (#)
    WHERE state = 'failed' [AND namespace = :namespace] AND created_at > {now} - :age_us
    ORDER BY created_at DESC LIMIT :limit
"""
RECENT = Sql(_RECENT.replace("#", "ix_operations_state_created_at"))
RECENT_OF_NAMESPACE = Sql(_RECENT.replace("#", "ix_operations_namespace_state_created_at"))
_STUCK = """
    SELECT uuid FROM instances FORCE INDEX (#)
    WHERE state IN ('error', 'deleting') [AND namespace = :namespace] LIMIT :limit
"""
STUCK = Sql(_STUCK.replace("#", "ix_instances_state_created_at"))
STUCK_OF_NAMESPACE = Sql(_STUCK.replace("#", "ix_instances_namespace_state_created_at"))
OF_INSTANCES = Sql("""
    SELECT uuid FROM operations FORCE INDEX (ix_operations_instance_uuid)
    WHERE instance_uuid IN :instances AND state = 'failed' ORDER BY created_at DESC LIMIT :limit
""")
# Operations with the same purpose replace each other. A resize that moves its guest is stored as a migration.
_PURPOSE = """CASE WHEN #.kind IN ('start', 'stop', 'reboot', 'sleep') THEN 'power'
    WHEN #.kind = 'migrate' AND JSON_EXTRACT(#.params, '$.size') IS NOT NULL THEN 'resize'
    WHEN #.kind = 'evacuate' THEN 'migrate' ELSE #.kind END"""
# A clean-up concerns the files on one node, so it matters even after its instance has gone.
UNRESOLVED = Sql(f"""
    SELECT o.uuid, COUNT(*) OVER () AS total
    FROM operations o {{by_primary_key}} LEFT JOIN instances i ON i.uuid = o.instance_uuid
    WHERE o.uuid IN :uuids AND o.state = 'failed'
        AND CASE o.kind WHEN 'clean' THEN EXISTS (SELECT 1 FROM nodes n WHERE n.id = o.node_id AND n.state <> 'deleted')
            WHEN 'delete' THEN i.state <> 'deleted'
            WHEN 'create' THEN i.state = 'error'
            ELSE i.state NOT IN ('deleting', 'deleted') END
        AND NOT EXISTS (SELECT 1 FROM operations later FORCE INDEX (ix_operations_instance_uuid)
            WHERE later.instance_uuid = o.instance_uuid AND later.created_at > o.created_at
                AND later.state <> 'cancelled' AND (o.kind <> 'clean' OR later.node_id = o.node_id)
                AND {_PURPOSE.replace("#", "later")} = {_PURPOSE.replace("#", "o")})
    ORDER BY o.created_at DESC, o.uuid DESC LIMIT :limit
""")


@dataclass(frozen=True, slots=True, kw_only=True)
class BrokenNode:
    name: str
    state: str  # `missing` or `error`
    sample_at_us: int | None
    instances: int


class NamedInstance(NamedTuple):
    uuid: str
    name: str


class Failures(NamedTuple):
    uuids: Sequence[str]  # of the newest operations
    total: int
    is_complete: bool  # False: there were too many to examine all


def broken_nodes(db: Database, limit: int) -> Excerpt[BrokenNode]:
    """Return those with the most instances first. A node in maintenance may be down on purpose, and is not missing."""
    return Excerpt.of(NODES.all(db, limit=limit), partial(from_row, BrokenNode))


def on_missing_nodes(db: Database, namespace: str, limit: int) -> Excerpt[NamedInstance]:
    node_ids = MISSING_IDS.scalars(db)
    rows = STRANDED.all(db, namespace=namespace, nodes=node_ids, limit=limit) if node_ids else []
    return Excerpt.of(rows, lambda row: NamedInstance(row["uuid"], row["name"]))


def failures(db: Database, namespace: str | None, limit: int) -> Failures:
    """Return the failed operations of the last day, and older ones whose instance is still in error or being deleted.

    One is dealt with once it is retried, a later one has the same purpose, or its instance is deleted.
    """
    values = {"namespace": namespace, "limit": EXAMINED_MAX}
    age_us = FAILURE_SECONDS * 1_000_000
    recent = (RECENT if namespace is None else RECENT_OF_NAMESPACE).scalars(db, **values, age_us=age_us)
    stuck = (STUCK if namespace is None else STUCK_OF_NAMESPACE).scalars(db, **values)
    lasting = OF_INSTANCES.scalars(db, instances=stuck, limit=EXAMINED_MAX) if stuck else []
    candidates = {*recent, *lasting}
    rows = UNRESOLVED.all(db, uuids=candidates, limit=limit) if candidates else []
    found = Excerpt.of(rows, lambda row: row["uuid"])
    return Failures(found.items, found.total, is_complete=max(len(recent), len(stuck), len(lasting)) < EXAMINED_MAX)
