"""A drain's task and its node's scheduling, which change in one transaction."""

import json
from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace
from typing import Any

from sqlalchemy import Connection

from fleet.ledger.capacity.charges import holdings_of
from fleet.ledger.db.statements import Source, Sql
from fleet.ledger.nodes import node_rows, samples
from fleet.ledger.records.instances import ROOT_POOL
from fleet.ledger.records.task_state import tasks
from fleet.model.access.actor import Actor
from fleet.model.custom_resources import amounts_of
from fleet.model.disks import Disk, disks_from_json, with_root
from fleet.model.lifecycle import InstanceState
from fleet.model.nodes.node import NodeState, Scheduling
from fleet.model.tasks.task import Task, TaskState
from fleet.model.tasks.task_params import DrainDetails, DrainParams

# The largest instances come first, while the destinations still have the most room.
RESIDENTS = Sql(f"""
    SELECT i.uuid, i.name, i.namespace, i.state, i.sleeping, i.cpus, i.memory_mb, i.disk_gb, c.holdings,
        {ROOT_POOL} AS pool, JSON_EXTRACT(i.request, '$.data_disks') AS stored_disks,
        i.rescue IS NOT NULL AS has_rescue,
        EXISTS (SELECT 1 FROM charges m WHERE m.instance_uuid = i.uuid AND m.role = 'incoming') AS is_moving
    FROM charges c JOIN instances i ON i.uuid = c.instance_uuid
    WHERE c.node_id = :node_id ORDER BY i.memory_mb DESC, i.cpus DESC, i.name, i.uuid
""")
_PARTS = ("tags", "placement_rules", "affinity", "metadata.affinity")
_EXTRACTED = ", ".join(f"JSON_EXTRACT(i.request, '$.{part}')" for part in _PARTS)
LINKABLE = Sql(f"""
    SELECT i.uuid, i.namespace, JSON_ARRAY({_EXTRACTED}) AS parts, EXISTS (
        SELECT 1 FROM charges c JOIN nodes n ON n.id = c.node_id WHERE c.instance_uuid = i.uuid AND n.name <> :node
    ) AS is_elsewhere
    FROM instances i JOIN charges p ON p.instance_uuid = i.uuid AND p.role = 'primary'
    WHERE i.uuid IN :uuids AND i.state NOT IN ('deleting', 'deleted') AND COALESCE({_EXTRACTED}) IS NOT NULL
""")


@dataclass(frozen=True, slots=True)
class Linkable:
    """An instance with tags, rules or affinity, so that it may require another one or be required."""

    request: Mapping[str, Any]  # only these fields, and the namespace
    is_elsewhere: bool  # it has a charge on another node


@dataclass(frozen=True, slots=True)
class NodeResident:
    """An instance with a charge on the node. It may be arriving or leaving."""

    uuid: str
    name: str
    namespace: str
    state: str
    sleeping: bool
    cpus: int
    memory_mb: int
    disk_gb: int
    pool: str
    holdings: str | None  # as stored
    stored_disks: str | None
    is_moving: bool
    has_rescue: bool = False

    @property
    def is_at_rest(self) -> bool:
        """Whether it is stopped without saved memory, and is not being moved."""
        return self.state == InstanceState.STOPPED and not self.sleeping and not self.is_moving

    @property
    def disks(self) -> tuple[Disk, ...]:
        return with_root(self.disk_gb, disks_from_json(json.loads(self.stored_disks or "[]")), self.pool)

    @property
    def custom_resources(self) -> Mapping[str, int]:
        return amounts_of(holdings_of(self.holdings))


def residents(source: Source, node_id: int) -> list[NodeResident]:
    """Use one statement, so that a move which fails meanwhile cannot hide its instance."""
    return RESIDENTS.load(NodeResident, source, node_id=node_id)


def movable(source: Source, node_id: int, task: Task) -> list[NodeResident]:
    """Return the residents that a drain may move. That of a maintenance leaves the unmovable ones alone."""
    staying = set(DrainDetails.of(task.details).staying or ())
    return [resident for resident in residents(source, node_id) if resident.uuid not in staying]


def is_drained(source: Source, node_id: int, task: Task) -> bool:
    return all(task.is_in_wave and resident.is_at_rest for resident in movable(source, node_id, task))


def linkable(source: Source, node: str, uuids: Collection[str]) -> dict[str, Linkable]:
    found = {}
    for row in LINKABLE.all(source, node=node, uuids=uuids):
        tags, rules, affinity, affinity_in_metadata = json.loads(row["parts"])
        request = {
            "namespace": row["namespace"],
            "tags": tags or {},
            "placement_rules": rules,
            "affinity": affinity or affinity_in_metadata,
        }
        found[row["uuid"]] = Linkable(request, bool(row["is_elsewhere"]))
    return found


def begin(conn: Connection, task: Task, deadline_seconds: int) -> Task:
    was_enabled = lock_node(conn, task.node)[1] == Scheduling.ENABLED
    samples.write_scheduling(conn, task.node, Scheduling.DRAINING, task.by, is_in_wave=task.is_in_wave)
    params = replace(DrainParams.of(task.params), was_enabled=was_enabled)
    return tasks.insert(conn, replace(task, params=params.stored()), deadline_seconds)


def finish(conn: Connection, task: Task, state: TaskState, reason: str, ended_by: Actor | None = None) -> bool:
    """End the task and cordon the node. A cancelled drain restores the scheduling that it found."""
    node_id, scheduling = lock_node(conn, task.node)
    if (state is TaskState.DONE and not is_drained(conn, node_id, task)) or not tasks.finish(
        conn, task, state, reason, ended_by
    ):
        return False
    if scheduling == Scheduling.DRAINING:
        reopens = state is TaskState.CANCELLED and DrainParams.of(task.params).was_enabled
        next_scheduling = Scheduling.ENABLED if reopens else Scheduling.CORDONED
        samples.write_scheduling(conn, task.node, next_scheduling, ended_by or task.by, is_in_wave=task.is_in_wave)
    return True


def lock_node(conn: Connection, name: str) -> tuple[int, str | None]:
    """Return the node's id, and its scheduling unless it is removed."""
    node_rows.lock(conn, samples.FIND_NODE.one(conn, name=name)["id"])
    node = samples.LOCK_NODE.one(conn, name=name)
    return node["id"], None if node["state"] == NodeState.DELETED else node["scheduling"]
