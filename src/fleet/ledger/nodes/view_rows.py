"""The reads that build and refresh a cluster view. They take no locks.

`updated_at` is set before the commit, so a row can appear with a time that a reader has passed already. A quick read
therefore overlaps the previous one a little, and a thorough read by more than any transaction lasts. Each read returns
the database's time, from which the next one starts. Only a full read finds deleted nodes.
"""

import json
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import lru_cache
from typing import Any, Generic, TypeVar

from fleet.ledger.capacity import departures, gpus
from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import NOW, Sql, from_row
from fleet.ledger.nodes import node_rows, supplies
from fleet.ledger.nodes.supplies import SupplyReader
from fleet.model.capacity.departures import corrected
from fleet.model.capacity.supply import NO_NODE, Supply
from fleet.model.hardware.gpu_inventory import GpuInventory
from fleet.model.nodes.node import CapacityRow, NodeRecord, Offer
from fleet.model.tasks.task_params import MakeRoomParams
from fleet.placement.columns import StorageUse

T = TypeVar("T")

QUICK_OVERLAP_US = 50_000
THOROUGH_OVERLAP_US = 10_000_000
PAGE_NODES = 500

# In the order that `ClusterView.update_counters` expects.
COUNTERS = """
    c.node_id, c.limit_cpus, c.limit_memory_mb, c.limit_disk_gb, c.limit_instances,
    c.used_cpus, c.used_memory_mb, COALESCE(s.used_disk_gb, c.used_disk_gb), c.used_instances, c.expected_demand,
    c.pending_memory_mb, COALESCE(s.pending_disk_gb, c.pending_disk_gb), c.cpu_load_1, c.cpu_schedulable, c.state,
    c.scheduling, c.sample_at, c.counted, c.sleepy_memory_mb
"""
# This runs before nearly every decision, so each row is one JSON array (see `WideSelect`), with its kind first.
CHANGED = Sql(f"""
    SELECT JSON_ARRAY('node', {COUNTERS})
    FROM scheduler_node_capacity c LEFT JOIN storages s ON s.name = c.storage WHERE c.updated_at > :since
    UNION ALL SELECT JSON_ARRAY('storage', name, used_disk_gb, pending_disk_gb) FROM storages WHERE updated_at > :since
    UNION ALL SELECT JSON_ARRAY('hold', JSON_EXTRACT(params, '{MakeRoomParams.path("held_node_ids")}'),
        JSON_EXTRACT(params, '{MakeRoomParams.path("held_for")}'))
    FROM tasks WHERE kind = 'make_room' AND node = '' AND active = 1 AND deadline_at > {{now}}
    UNION ALL SELECT JSON_ARRAY('now', {{now}})
""")
GPUS_CHANGED = Sql(f"""
    SELECT t.now_us, g.node_id FROM (SELECT {{now}} AS now_us) t LEFT JOIN (
        SELECT node_id FROM node_gpus WHERE updated_at > :since
        UNION SELECT node_id FROM node_resources r WHERE updated_at > :since AND {supplies.IS_GPUS}) g
    ON g.node_id IS NOT NULL
""")
# All supplies of the nodes on which one has changed, and all shared counters. At least one row returns, for the time.
SUPPLIES_CHANGED = Sql(f"""
    SELECT JSON_ARRAY({supplies.COLUMNS}, t.now_us)
    FROM (SELECT {{now}} AS now_us) t
    JOIN (SELECT node_id FROM node_resources WHERE updated_at > :since UNION SELECT {NO_NODE}) c
    LEFT JOIN node_resources r ON r.node_id = c.node_id AND NOT {supplies.IS_GPUS} {supplies.WITH_SHARED}
""")
_RECORDS = f"""
    SELECT n.id AS node_id, n.name, n.labels, n.region, n.arch, n.backend, n.sleepy_pool, n.max_instances, n.worker,
        COALESCE(c.state, n.state) AS state, COALESCE(c.scheduling, n.scheduling) AS scheduling,
        COALESCE(c.sample_at, m.sample_at) AS sample_at, m.metrics, {node_rows.COUNTERS}, {departures.COLUMNS}
    FROM {node_rows.TABLES} WHERE n.state <> 'deleted'
"""
PAGE = Sql(f"{_RECORDS} AND n.id > :after ORDER BY n.id LIMIT :limit")
SAMPLED = Sql("SELECT node_id, updated_at FROM node_metrics WHERE updated_at > :since")
PUBLISHED = Sql(f"{_RECORDS} AND (n.id IN :nodes OR n.updated_at > :since)")
DECLARED = Sql(f"{_RECORDS} AND n.updated_at > :since")
SOME = Sql(f"{_RECORDS} AND n.id IN :nodes")


@dataclass(frozen=True, slots=True)
class CounterChanges:
    rows: Sequence[Sequence[Any]]
    storages: Mapping[str, StorageUse]  # by name; `rows` lacks the nodes on which nothing else has changed
    holds: Mapping[int, tuple[str, ...]]  # all that exist: `NodeRecord.held_for` by node id
    now_us: int


@dataclass(frozen=True, slots=True)
class Records:
    records: Sequence[NodeRecord]
    now_us: int


@dataclass(frozen=True, slots=True)
class Published(Records):
    sample_times: Mapping[int, int]  # by node id: when each sample of the period was stored


@dataclass(frozen=True, slots=True)
class StockChanges(Generic[T]):
    by_node_id: Mapping[int, T]
    now_us: int


def changed(db: Database, since: int) -> CounterChanges:
    with db.read() as conn:
        rows = json.loads(f"[{','.join(CHANGED.run(conn, since=since).scalars().all())}]")
    return CounterChanges(
        rows=[row[1:] for row in rows if row[0] == "node"],
        storages={row[1]: StorageUse(*row[2:]) for row in rows if row[0] == "storage"},
        holds={node_id: tuple(row[2]) for row in rows if row[0] == "hold" for node_id in row[1] or ()},
        now_us=next(int(row[1]) for row in rows if row[0] == "now"),
    )


def gpus_changed(db: Database, since: int) -> StockChanges[GpuInventory]:
    rows = GPUS_CHANGED.all(db, since=since)
    nodes = gpus.of_nodes(db, [row["node_id"] for row in rows if row["node_id"] is not None])
    return StockChanges({node_id: node.inventory() for node_id, node in nodes.items()}, rows[0]["now_us"])


def supplies_changed(db: Database, since: int) -> StockChanges[tuple[Supply, ...]]:
    rows = json.loads(f"[{','.join(SUPPLIES_CHANGED.scalars(db, since=since))}]")
    return StockChanges(supplies.by_node(row[:-1] for row in rows if row[0] is not None), int(rows[0][-1]))


def everything(db: Database, reader: SupplyReader | None = None) -> Iterator[Records]:
    """Yield all nodes, in pages to bound memory. Every page has the time of the first, so no change is missed."""
    now_us = NOW.scalar(db)
    after = 0
    while True:
        records = _records(db, PAGE, reader, after=after, limit=PAGE_NODES)
        yield Records(records, now_us)
        if len(records) < PAGE_NODES:
            return
        after = records[-1].node_id


def published_since(
    db: Database, cursor: int, known: Mapping[int, int], reader: SupplyReader | None = None
) -> Published:
    """Return the nodes with a new sample, declaration or state.

    `known` has the `sample_times` of the previous read. Without them, the overlap would return each sample three times.
    """
    now_us = NOW.scalar(db)
    since = cursor - THOROUGH_OVERLAP_US
    sample_times = {row["node_id"]: row["updated_at"] for row in SAMPLED.all(db, since=since)}
    new = [node_id for node_id, stored_us in sample_times.items() if known.get(node_id) != stored_us]
    return Published(_records(db, PUBLISHED, reader, nodes=new, since=since), now_us, sample_times)


def declared_since(db: Database, cursor: int, reader: SupplyReader | None = None) -> Sequence[NodeRecord]:
    """Return the nodes with a new declaration or state."""
    return _records(db, DECLARED, reader, since=cursor - THOROUGH_OVERLAP_US)


def some(db: Database, node_ids: Sequence[int]) -> Sequence[NodeRecord]:
    return _records(db, SOME, nodes=node_ids)


def _records(db: Database, statement: Sql, reader: SupplyReader | None = None, **values: Any) -> list[NodeRecord]:
    with db.read() as conn:
        rows = statement.all(conn, **values)
        node_ids = [row["node_id"] for row in rows]
        node_gpus = gpus.of_nodes(conn, node_ids)
        node_supplies = reader.of_nodes(conn, node_ids) if reader else supplies.of_nodes(conn, node_ids)
        departed = departures.by_node(conn, rows)
    records = [
        from_row(
            NodeRecord,
            row,
            capacity=node_rows.counters_of(CapacityRow, row),
            gpu=node_gpus[row["node_id"]].inventory(),
            supplies=node_supplies.get(row["node_id"], ()),
            offer=_offer(row["worker"]) if row["worker"] else None,
        )
        for row in rows
    ]
    return [
        replace(record, metrics=corrected(record.metrics, departed[record.node_id]))
        if record.node_id in departed
        else record
        for record in records
    ]


@lru_cache(maxsize=256)  # nodes of one kind report the same, and share the object
def _offer(worker: str) -> Offer:
    return Offer.reported(json.loads(worker))
