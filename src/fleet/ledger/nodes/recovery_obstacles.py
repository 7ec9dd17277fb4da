"""The stored forecast of which nodes would not be recovered automatically, and the reads that it needs."""

from collections import defaultdict
from collections.abc import Mapping
from dataclasses import dataclass

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql, from_row
from fleet.ledger.nodes import outages
from fleet.ledger.records import cluster_config, summaries
from fleet.ledger.records.summaries import Subject
from fleet.model.fence_conditions import FenceReason, FenceRefusal
from fleet.model.node import Scheduling

NODES = Sql(f"SELECT n.name, n.scheduling, {outages.WORKER_COLUMNS} FROM nodes n WHERE n.state <> 'deleted'")
STOPPED = Sql("SELECT uuid FROM instances WHERE state IN ('stopped', 'deleting')")
EXTERNAL = Sql("""
    SELECT n.name AS node, i.name FROM instances i JOIN nodes n ON n.id = i.node_id
    WHERE i.state = 'running' AND JSON_EXTRACT(i.request, '$.external') = JSON_EXTRACT('true', '$')
""")


@dataclass(frozen=True, slots=True)
class Node:
    name: str
    scheduling: Scheduling
    has_old_worker: bool


@dataclass(frozen=True, slots=True)
class Obstacles:
    by_node: Mapping[str, FenceRefusal]
    of_all: FenceRefusal | None = None
    age_seconds: float | None = None

    def of(self, node: str) -> FenceRefusal | None:
        return self.by_node.get(node, self.of_all)


def read(db: Database) -> Obstacles:
    if not cluster_config.load(db).auto_evacuate:
        return Obstacles({}, FenceRefusal(FenceReason.DISABLED, "AUTO_EVACUATE is off"))
    stored = summaries.get(db, Subject.RECOVERY_OBSTACLES)
    if stored is None:
        return Obstacles({}, FenceRefusal(FenceReason.UNKNOWN, "no reconciler has made a forecast yet"))
    by_node = {node: FenceRefusal(*refusal) for node, refusal in stored.body.items()}
    return Obstacles(by_node, age_seconds=stored.age_seconds)


def store(conn: Connection, by_node: Mapping[str, FenceRefusal]) -> None:
    summaries.store(conn, Subject.RECOVERY_OBSTACLES, {node: list(refusal) for node, refusal in by_node.items()})


def nodes(db: Database) -> list[Node]:
    return [from_row(Node, row, has_old_worker=outages.has_old_worker(row)) for row in NODES.all(db)]


def stopped_instances(db: Database) -> set[str]:
    return set(STOPPED.scalars(db))


def external_instances(db: Database) -> dict[str, list[str]]:
    """Return their names, by node."""
    by_node = defaultdict(list)
    for row in EXTERNAL.all(db):
        by_node[row["node"]].append(row["name"])
    return by_node
