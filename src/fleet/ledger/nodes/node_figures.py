"""The figures of all nodes, for the views that show each one. They are read in pages, with few columns."""

import json
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql, each
from fleet.ledger.nodes import node_rows
from fleet.model.capacity.resources import DIMENSIONS
from fleet.model.disks import DEFAULT_POOL
from fleet.model.nodes.sample import storage_problem
from fleet.model.storage import storage_pools


class Counters(NamedTuple):
    """A capacity row. With a `storage`, used and pending disk are those of the whole storage. None is unlimited."""

    limit_cpus: int | None
    limit_memory_mb: int | None
    limit_disk_gb: int | None
    limit_instances: int | None
    used_cpus: int
    used_memory_mb: int
    used_disk_gb: int
    used_instances: int
    pending_memory_mb: int
    pending_disk_gb: int
    sleepy_memory_mb: int
    expected_demand: float
    storage: str


class SampledNode(NamedTuple):
    node_id: int
    name: str
    state: str
    scheduling: str
    sample_age_seconds: float | None
    metrics: Mapping[str, Any]
    counters: Counters | None  # None before the first sample


# Each row travels as JSON arrays, because the driver takes longer for thirty columns than the parser for one.
_COUNTERS = f"""CASE WHEN c.node_id IS NOT NULL THEN JSON_ARRAY({each("c.limit_#", DIMENSIONS)},
    c.used_cpus, c.used_memory_mb, COALESCE(s.used_disk_gb, c.used_disk_gb), c.used_instances,
    c.pending_memory_mb, COALESCE(s.pending_disk_gb, c.pending_disk_gb), c.sleepy_memory_mb, c.expected_demand,
    c.storage) END"""
_PAGE = "WHERE n.state <> 'deleted' AND n.name > :after ORDER BY n.name LIMIT :limit"
_SAMPLED = "SELECT JSON_ARRAY(n.id, n.name, n.state, n.scheduling, ROUND(({now} - m.sample_at) / 1e6, 3)), m.metrics"
SAMPLED = Sql(f"{_SAMPLED}, {_COUNTERS} FROM {node_rows.TABLES} {_PAGE}")
SAMPLED_ONLY = Sql(f"{_SAMPLED}, NULL FROM nodes n LEFT JOIN node_metrics m ON m.node_id = n.id {_PAGE}")
POOL_SAMPLES = Sql("""
    SELECT n.name, m.metrics
    FROM nodes n JOIN node_metrics m ON m.node_id = n.id WHERE n.name IN :names AND n.state <> 'deleted'
""")


def sampled(db: Database, limit: int, after: str, *, with_counters: bool = True) -> list[SampledNode]:
    """Return nodes by name. Leave the counters out if they cannot be read."""
    with db.read() as conn:
        rows: Sequence[Any] = (SAMPLED if with_counters else SAMPLED_ONLY).run(conn, limit=limit, after=after).all()
    return [
        SampledNode._make([*json.loads(node), json.loads(metrics or "{}"), _counters(counters)])
        for node, metrics, counters in rows
    ]


def offline_pools(db: Database, among: Sequence[str]) -> dict[str, set[str]]:
    """Return for each of the named nodes the pools that are offline by its last sample."""
    offline: dict[str, set[str]] = {node: set() for node in among}
    for row in POOL_SAMPLES.all(db, names=among) if among else ():
        metrics = json.loads(row["metrics"] or "{}")
        samples = storage_pools.pools_in(metrics)
        offline[row["name"]] = {pool for pool, sample in samples.items() if sample.offline}
        if storage_problem(metrics):
            offline[row["name"]].add(DEFAULT_POOL)
    return offline


def _counters(array: str | None) -> Counters | None:
    return None if array is None else Counters._make(json.loads(array))
