"""Reads the guests that have halted without a request to stop, or that wait for a pool."""

import json
from dataclasses import dataclass
from typing import Literal

from fleet.ledger.capacity.charges import holdings_of
from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql, each
from fleet.ledger.records import reached
from fleet.model.access.reach import Reach
from fleet.model.disks import DEFAULT_POOL
from fleet.model.nodes.sample import STORAGE_OFFLINE, storage_problem
from fleet.model.storage.storage_pools import METRIC, pool_of, pools_in

HaltCause = Literal["panicked", "paused", "failed", "pool_offline", "pool_full"]

_WITHIN_REACH = reached.within("i.namespace", "i.uuid")
# No index has `panicked` or `error`, so this reads each instance that has a guest.
HALTED = Sql(f"""
    SELECT i.uuid, i.name, i.namespace,
        CASE WHEN i.state = 'stopped' THEN 'failed' WHEN i.pause_reason IS NULL THEN 'panicked' ELSE 'paused' END
            AS cause,
        CASE WHEN i.state = 'stopped' THEN SUBSTR(i.error, 1, 200) ELSE i.pause_reason END AS detail
    FROM instances i
    WHERE ((i.state = 'running' AND (i.panicked = 1 OR i.pause_reason IS NOT NULL))
            OR (i.state = 'stopped' AND i.sleeping = 0 AND i.error IS NOT NULL))
        AND NOT EXISTS (SELECT 1 FROM operations o FORCE INDEX (ix_operations_instance_uuid)
            WHERE o.instance_uuid = i.uuid AND o.state IN ('pending', 'running')
                AND o.kind IN ('start', 'stop', 'reboot', 'rescue'))
        {_WITHIN_REACH}
    ORDER BY i.updated_at DESC, i.uuid
""")
# The last sample of a missing node says nothing about the present.
POOL_STATES = Sql(f"""
    SELECT n.id, JSON_OBJECT({each("'#', JSON_EXTRACT(m.metrics, '$.#')", (METRIC, STORAGE_OFFLINE))}) AS metrics
    FROM nodes n JOIN node_metrics m ON m.node_id = n.id WHERE n.state IN ('active', 'error')
""")
RUNNING = Sql(f"""
    SELECT i.uuid, i.name, i.namespace, c.node_id, c.disk_gb, c.holdings
    FROM charges c JOIN instances i ON i.uuid = c.instance_uuid
    WHERE c.node_id IN :nodes AND c.role = 'primary' AND i.state = 'running' {_WITHIN_REACH} ORDER BY i.name, i.uuid
""")


@dataclass(frozen=True, slots=True, kw_only=True)
class HaltedGuest:
    uuid: str
    name: str
    namespace: str
    cause: HaltCause
    detail: str | None


def listing(db: Database, reach: Reach | None = None) -> list[HaltedGuest]:
    """Return the halted guests, the latest first, and then the waiting guests.

    A halted guest whose start, stop or reboot is under way is being dealt with.
    """
    halted = HALTED.load(HaltedGuest, db, **reached.values_of(reach))
    listed = {guest.uuid for guest in halted}
    return [*halted, *(guest for guest in _waiting(db, reach) if guest.uuid not in listed)]


def _waiting(db: Database, reach: Reach | None) -> list[HaltedGuest]:
    """libvirt calls a guest running while its I/O blocks, so only its node's sample shows the wait."""
    troubled = _troubled_pools(db)
    guests = []
    for row in RUNNING.all(db, nodes=list(troubled), **reached.values_of(reach)) if troubled else ():
        used = {pool_of(holding.name) for holding in holdings_of(row["holdings"])}
        if row["disk_gb"]:
            used.add(DEFAULT_POOL)
        for pool, cause in troubled[row["node_id"]].items():
            if pool in used:
                guests.append(
                    HaltedGuest(
                        uuid=row["uuid"], name=row["name"], namespace=row["namespace"], cause=cause, detail=pool
                    )
                )
                break
    return guests


def _troubled_pools(db: Database) -> dict[int, dict[str, HaltCause]]:
    """Return the causes by node id and pool."""
    by_node = {}
    for row in POOL_STATES.all(db):
        metrics = json.loads(row["metrics"])
        causes: dict[str, HaltCause] = {DEFAULT_POOL: "pool_offline"} if storage_problem(metrics) else {}
        for name, pool in pools_in(metrics).items():
            if pool.offline:
                causes[name] = "pool_offline"
            elif pool.is_full:
                causes[name] = "pool_full"
        if causes:
            by_node[row["id"]] = causes
    return by_node
