"""Turns the storage pools of a node's sample into its supplies."""

from collections.abc import Mapping
from decimal import Decimal
from typing import Final

from sqlalchemy import Connection

from fleet.ledger.capacity import charges, holdings
from fleet.ledger.nodes import supplies
from fleet.ledger.records import events
from fleet.model.access.actor import FLEET
from fleet.model.capacity.supply import Declarer, Supply
from fleet.model.storage.storage_pools import PoolSample, pool_of, resource_name, storage_of

REMOVED: Final = "it is no longer in the node's NODE_STORAGE_POOLS"
# For the SELECT that locks the node, so that a node without pools costs no further statement.
COLUMN: Final = f"""
    EXISTS (SELECT 1 FROM node_resources r WHERE r.node_id = nodes.id AND r.declared_by = '{Declarer.POOLS}')
    AS had_pools"""


def declare(
    conn: Connection, node_id: int, reported: Mapping[str, PoolSample], ratio: Decimal, why_absent: str = REMOVED
) -> dict[str, PoolSample]:
    """Return the pools of a locked node. One that it no longer reports stays, offline, while it holds disks."""
    present = supplies.of_nodes(conn, [node_id]).get(node_id, ())
    known = {supply.name: supply for supply in present if pool_of(supply.name)}
    pools = dict(reported)
    if known.keys() - set(map(resource_name, reported)):
        pools = holding_disks(conn, node_id, why_absent) | pools
    offered = []
    recounted = []
    for name, pool in pools.items():
        before = known.get(resource_name(name))
        supply = _supply_of(name, pool, before, ratio)
        offered.append(supply)
        if not pool.offline and (before is None or before.shared != supply.shared):
            recounted.append(supply)
    supplies.declare(conn, node_id, offered, Declarer.POOLS, present=present)
    if recounted:
        holdings.follow_sharing(conn, node_id, recounted)
    return pools


def holding_disks(conn: Connection, node_id: int, why_absent: str = REMOVED) -> dict[str, PoolSample]:
    pools = {}
    for charge in charges.with_holdings(conn, node_id):
        for holding in charge.holdings:
            name = pool_of(holding.name)
            if name is not None:
                pools[name] = PoolSample(storage=storage_of(holding), offline=why_absent)
    return pools


def _supply_of(name: str, pool: PoolSample, before: Supply | None, ratio: Decimal) -> Supply:
    """Like a node's limit, the total stays if the sample lacks a figure. Only an online pool can change its storage."""
    before = before or Supply(resource_name(name), total=0, shared=pool.counter)
    limit_gb = pool.limit_gb(ratio, before.used)
    return Supply(
        before.name,
        total=before.total if limit_gb is None else limit_gb,
        shared=before.shared if pool.offline else pool.counter,
    )


def record_changes(conn: Connection, node: str, old: Mapping[str, PoolSample], new: Mapping[str, PoolSample]) -> None:
    for name in sorted({*old, *new}):
        earlier_cause = old[name].offline if name in old else ""
        cause = new[name].offline if name in new else REMOVED
        if cause and cause != earlier_cause:
            level = "error" if name in new else "info"
            events.record(conn, "node", node, "storage pool offline", {"pool": name, "reason": cause}, level, by=FLEET)
        elif earlier_cause and not cause:
            events.record(conn, "node", node, "storage pool online", {"pool": name}, by=FLEET)
