"""Reads the live nodes that have lost a pool or a network, and the tasks that take guests off them."""

import json
from collections.abc import Collection
from typing import Final

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql
from fleet.ledger.nodes import cordons, maintenance_nodes
from fleet.ledger.nodes.offered_pools import REMOVED
from fleet.ledger.records.task_state import tasks
from fleet.model.disks import DEFAULT_POOL
from fleet.model.nodes.node import Scheduling
from fleet.model.nodes.sample import OFFLINE_NETWORKS, STORAGE_OFFLINE
from fleet.model.storage.storage_pools import pools_in
from fleet.model.tasks.broken_host import REMEMBERED_SECONDS, Departures, Lack, ReportingNode, lacks_of
from fleet.model.tasks.task import TaskKind, TaskState

# The last sample of a missing node says nothing about the present.
_REPORTING: Final = "nodes n JOIN node_metrics m ON m.node_id = n.id WHERE n.state IN ('active', 'error')"
# No sample is parsed while all are healthy. In the search text, a colon would begin a parameter.
TROUBLED = Sql(f"""
    SELECT n.name, m.metrics FROM {_REPORTING} [AND n.name IN :names]
        AND (INSTR(m.metrics, '{OFFLINE_NETWORKS}') > 0 OR INSTR(m.metrics, '{STORAGE_OFFLINE}') > 0
            OR INSTR(REPLACE(REPLACE(m.metrics, ':', '='), '"offline"=""', ''), '"offline"=') > 0)
""")
REPORTING = Sql(f"""
    SELECT n.name, m.metrics, JSON_EXTRACT(n.worker, '$.networks') AS networks, {cordons.CHOSEN_SCHEDULING},
        (SELECT c.storage FROM scheduler_node_capacity c WHERE c.node_id = n.id) AS storage
    FROM {_REPORTING} AND m.is_hypervisor = 1 AND m.sample_at > {{now}} - :age_us ORDER BY n.name
""")
DEPARTURES = Sql(f"""
    SELECT m.instance_uuid, t.state, {{now}} - COALESCE(t.finished_at, {{now}}) AS age_us
    FROM tasks t JOIN task_moves m ON m.task_id = t.id
    WHERE t.created_at > {{now}} - {REMEMBERED_SECONDS} * 1000000 AND {tasks.IS_OF_BROKEN_HOST} ORDER BY t.created_at
""")
AWAITED = Sql(f"""
    SELECT m.instance_uuid FROM tasks t JOIN task_moves m ON m.task_id = t.id
    WHERE t.state = 'running' AND t.kind = :kind AND {tasks.IS_OF_BROKEN_HOST}
        AND m.state IN ('planned', 'waiting', 'moving')
""")


def lacks(db: Database, among: Collection[str] | None = None) -> dict[str, frozenset[Lack]]:
    """Return what each node lacks, by name. Healthy nodes are left out."""
    found = {row["name"]: lacks_of(json.loads(row["metrics"])) for row in TROUBLED.all(db, names=among)}
    return {name: of_node for name, of_node in found.items() if of_node}


def reporting(db: Database, max_age_seconds: int) -> list[ReportingNode]:
    in_maintenance = maintenance_nodes.in_maintenance(db)
    nodes = []
    for row in REPORTING.all(db, age_us=max_age_seconds * 1_000_000):
        metrics = json.loads(row["metrics"])
        # The guests of a pool that is only no longer configured still reach their disks.
        storages = {name: pool.storage for name, pool in pools_in(metrics).items() if pool.offline != REMOVED}
        storages[DEFAULT_POOL] = row["storage"]
        node = ReportingNode(
            name=row["name"],
            lacks=lacks_of(metrics),
            storages={pool: storage for pool, storage in storages.items() if storage},
            networks=frozenset(json.loads(row["networks"] or "[]")),
            is_closed=row["scheduling"] != Scheduling.ENABLED or row["name"] in in_maintenance,
        )
        nodes.append(node)
    return nodes


def departures(db: Database) -> dict[str, Departures]:
    """By uuid."""
    found: dict[str, Departures] = {}
    for row in DEPARTURES.all(db):
        earlier = found.get(row["instance_uuid"])
        found[row["instance_uuid"]] = Departures(
            tasks=earlier.tasks + 1 if earlier else 1,
            age_seconds=max(0, int(row["age_us"])) / 1_000_000,
            was_cancelled=row["state"] == TaskState.CANCELLED,
        )
    return found


def awaited(db: Database, kind: TaskKind) -> set[str]:
    """Return the uuids of the instances that a running task of this kind is taking off a broken host."""
    return set(AWAITED.scalars(db, kind=str(kind)))
