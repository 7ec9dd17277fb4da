"""Reads the nodes that are out of order, the instances on them, and the failures that nobody has dealt with."""

import json
from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, NamedTuple

from fleet.ledger.db.database import Database
from fleet.ledger.db.excerpt import Excerpt
from fleet.ledger.db.statements import Sql, each, from_row
from fleet.ledger.nodes.releases import IS_REFUSED
from fleet.ledger.records import reached
from fleet.model.access.actor import FLEET, MAINTENANCE, RECOVERY, TIMER
from fleet.model.access.reach import Reach
from fleet.model.nodes.sample import NETWORK_PROBLEM, UNDELETABLE_POOLS, network_problem, offline_networks
from fleet.model.operations.operation import AFTER_RESTART, SCHEDULED
from fleet.model.operations.operation_params import ResizeParams
from fleet.model.tasks.maintenance import IN_MAINTENANCE

FAILURE_SECONDS: Final = 86_400
EXAMINED_MAX: Final = 500  # recent failures, and as many instances that a failure has left behind

# Both take the alias `n`.
_IS_PLANNED = f"""EXISTS (SELECT 1 FROM maintenance_nodes w
    WHERE w.node = n.name AND w.state IN ({each("'#'", tuple(map(str, IN_MAINTENANCE)))}))"""
IS_MISSING = f"n.state = 'missing' AND NOT {_IS_PLANNED} AND NOT {IS_REFUSED}"
NODES = Sql(f"""
    SELECT n.name, n.state, c.sample_at, COALESCE(c.used_instances, 0) AS instances, COUNT(*) OVER () AS total
    FROM nodes n LEFT JOIN scheduler_node_capacity c ON c.node_id = n.id
    WHERE ({IS_MISSING}) OR n.state = 'error' ORDER BY instances DESC, n.name LIMIT :limit
""")
# The search for the name is cheaper than parsing each sample.
BROKEN_NETWORKS = Sql(f"""
    SELECT n.name, m.metrics, COUNT(*) OVER () AS total FROM nodes n JOIN node_metrics m ON m.node_id = n.id
    WHERE n.state NOT IN ('missing', 'deleted') AND INSTR(m.metrics, '{NETWORK_PROBLEM}') > 0
        AND JSON_EXTRACT(m.metrics, '$.{NETWORK_PROBLEM}') IS NOT NULL
    ORDER BY n.name LIMIT :limit
""")
# Only a list reads alike from both databases.
UNDELETABLE = Sql(f"""
    SELECT n.name, JSON_ARRAY(JSON_EXTRACT(m.metrics, '$.{UNDELETABLE_POOLS}')) AS pools
    FROM nodes n JOIN node_metrics m ON m.node_id = n.id
    WHERE n.state NOT IN ('missing', 'deleted') AND INSTR(m.metrics, '{UNDELETABLE_POOLS}') > 0 ORDER BY n.name
""")
MISSING_IDS = Sql(f"SELECT n.id FROM nodes n WHERE {IS_MISSING}")
STRANDED = Sql(f"""
    SELECT i.uuid, i.name, COUNT(*) OVER () AS total FROM charges c JOIN instances i ON i.uuid = c.instance_uuid
    WHERE c.node_id IN :nodes AND c.role = 'primary' {reached.within("c.namespace", "i.uuid")}
    ORDER BY i.name, i.uuid LIMIT :limit
""")

_RECENT = f"""
    SELECT uuid FROM operations FORCE INDEX (#)
    WHERE state = 'failed' {reached.within("namespace", "operations.instance_uuid")} AND created_at > {{now}} - :age_us
    ORDER BY created_at DESC LIMIT :limit
"""
RECENT = Sql(_RECENT.replace("#", "ix_operations_state_created_at"))
RECENT_OF_NAMESPACE = Sql(_RECENT.replace("#", "ix_operations_namespace_state_created_at"))
_STUCK = f"""
    SELECT uuid FROM instances FORCE INDEX (#)
    WHERE state IN ('error', 'deleting') {reached.within("namespace", "uuid")} LIMIT :limit
"""
STUCK = Sql(_STUCK.replace("#", "ix_instances_state_created_at"))
STUCK_OF_NAMESPACE = Sql(_STUCK.replace("#", "ix_instances_namespace_state_created_at"))
OF_INSTANCES = Sql("""
    SELECT uuid FROM operations FORCE INDEX (ix_operations_instance_uuid)
    WHERE instance_uuid IN :instances AND state = 'failed' ORDER BY created_at DESC LIMIT :limit
""")
# Operations with the same purpose replace each other. A resize that moves its guest is stored as a migration.
_PURPOSE = f"""CASE WHEN #.kind IN ('start', 'stop', 'reboot', 'sleep') THEN 'power'
    WHEN #.kind = 'migrate' AND JSON_EXTRACT(#.params, '{ResizeParams.path("size")}') IS NOT NULL THEN 'resize'
    WHEN #.kind = 'evacuate' THEN 'migrate' ELSE #.kind END"""
_IS_OWN = f"""o.kind IN ('evacuate', 'clean', 'sleep', 'repair_disks') OR o.step IN ('{SCHEDULED}', '{AFTER_RESTART}')
    OR EXISTS (SELECT 1 FROM task_moves m JOIN tasks t ON t.id = m.task_id
        WHERE m.operation_id = o.uuid AND t.started_by IN ('{FLEET}', '{RECOVERY}', '{TIMER}', '{MAINTENANCE}'))"""
# A clean-up concerns the files on one node, so it matters even after its instance has gone.
UNRESOLVED = Sql(f"""
    SELECT o.uuid, {_IS_OWN} AS is_own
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
    ORDER BY o.created_at DESC, o.uuid DESC
""")


@dataclass(frozen=True, slots=True, kw_only=True)
class BrokenNode:
    name: str
    state: str  # `missing` or `error`
    sample_at_us: int | None
    instances: int


class BrokenNetwork(NamedTuple):
    name: str  # of the node
    problem: str
    offline: tuple[str, ...]  # the networks that have lost their way out of the host


class UndeletablePool(NamedTuple):
    name: str
    first_node: str
    nodes: int


class NamedInstance(NamedTuple):
    uuid: str
    name: str


class Failures(NamedTuple):
    uuids: Sequence[str]  # the newest first
    own: Collection[str]  # those that fleet began by itself
    is_complete: bool  # False: there were too many to examine all


def broken_nodes(db: Database, limit: int) -> Excerpt[BrokenNode]:
    """Return those with the most instances first. A node in maintenance may be down on purpose, and is not missing."""
    return Excerpt.of(NODES.all(db, limit=limit), partial(from_row, BrokenNode))


def broken_networks(db: Database, limit: int) -> Excerpt[BrokenNetwork]:
    """Return the nodes that report a problem, by name. The last sample of a missing node does not count."""
    rows = BROKEN_NETWORKS.all(db, limit=limit)
    return Excerpt.of(rows, lambda row: _broken_network(row["name"], json.loads(row["metrics"])))


def _broken_network(node: str, metrics: Mapping[str, Any]) -> BrokenNetwork:
    return BrokenNetwork(node, network_problem(metrics) or "", offline_networks(metrics))


def undeletable_pools(db: Database, limit: int) -> Excerpt[UndeletablePool]:
    """Return the pools with such leftovers, by name. All nodes of a shared pool report the same leftover."""
    nodes = defaultdict(list)
    for row in UNDELETABLE.all(db):
        (pools,) = json.loads(row["pools"])
        for pool in pools.split(",") if pools and isinstance(pools, str) else ():
            nodes[pool].append(row["name"])
    shown = [UndeletablePool(pool, nodes[pool][0], len(nodes[pool])) for pool in sorted(nodes)[:limit]]
    return Excerpt(shown, len(nodes))


def on_missing_nodes(db: Database, reach: Reach, limit: int) -> Excerpt[NamedInstance]:
    node_ids = MISSING_IDS.scalars(db)
    rows = STRANDED.all(db, **reached.values_of(reach), nodes=node_ids, limit=limit) if node_ids else []
    return Excerpt.of(rows, lambda row: NamedInstance(row["uuid"], row["name"]))


def failures(db: Database, reach: Reach | None) -> Failures:
    """Return the failed operations of the last day, and older ones whose instance is still in error or being deleted.

    One is dealt with once it is retried, a later one has the same purpose, or its instance is deleted.
    """
    values = {**reached.values_of(reach), "limit": EXAMINED_MAX}
    age_us = FAILURE_SECONDS * 1_000_000
    recent = (RECENT if reach is None else RECENT_OF_NAMESPACE).scalars(db, **values, age_us=age_us)
    stuck = (STUCK if reach is None else STUCK_OF_NAMESPACE).scalars(db, **values)
    lasting = OF_INSTANCES.scalars(db, instances=stuck, limit=EXAMINED_MAX) if stuck else []
    candidates = {*recent, *lasting}
    rows = UNRESOLVED.all(db, uuids=candidates) if candidates else []
    return Failures(
        uuids=[row["uuid"] for row in rows],
        own={row["uuid"] for row in rows if row["is_own"]},
        is_complete=max(len(recent), len(stuck), len(lasting)) < EXAMINED_MAX,
    )
