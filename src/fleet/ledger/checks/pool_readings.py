"""Reads what the nodes have measured of their pools, with `default` in the form of a further pool."""

import json
from collections.abc import Iterator
from dataclasses import dataclass

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql
from fleet.model.disks import DEFAULT_POOL
from fleet.model.nodes.node import NodeState
from fleet.model.nodes.sample import BORROWS_DISKS, STORAGE_OFFLINE, storage_problem
from fleet.model.storage.fullness import FILLING_ENDS_PERCENT
from fleet.model.storage.storage_pools import METRIC, PoolSample, pools_in

# The database parses no sample. That work stays in this process, where the prober measures and limits it.
NOTABLE = Sql(f"""
    SELECT n.name, n.state, c.storage, m.metrics, m.disk_total_gb, m.disk_free_gb
    FROM nodes n JOIN node_metrics m ON m.node_id = n.id JOIN scheduler_node_capacity c ON c.node_id = n.id
    WHERE n.state <> 'deleted' AND m.is_hypervisor = 1
        AND (m.disk_total_gb IS NULL OR 100 * m.disk_free_gb < {FILLING_ENDS_PERCENT} * m.disk_total_gb
            OR INSTR(m.metrics, '{STORAGE_OFFLINE}') > 0 OR INSTR(m.metrics, '{METRIC}') > 0)
    ORDER BY n.name
""")


@dataclass(frozen=True, slots=True, kw_only=True)
class PoolReading:
    pool: str
    node: str
    sample: PoolSample
    is_node_missing: bool
    is_borrowed: bool  # it is a folder on a file system that others fill


def notable(db: Database) -> Iterator[PoolReading]:
    """Leave out the nodes that have only `default`, with enough room."""
    for row in NOTABLE.all(db):
        metrics = json.loads(row["metrics"])
        default = PoolSample(
            storage=row["storage"],
            offline=storage_problem(metrics) or "",
            total_gb=row["disk_total_gb"],
            free_gb=row["disk_free_gb"],
        )
        for pool, sample in {DEFAULT_POOL: default, **pools_in(metrics)}.items():
            yield PoolReading(
                pool=pool,
                node=row["name"],
                sample=sample,
                is_node_missing=row["state"] == NodeState.MISSING,
                is_borrowed=metrics.get(BORROWS_DISKS) is True and not sample.identity,
            )
