"""Keeps a node's memory limit in step with its locked memory, which the overcommit ratio must not multiply.

Each sample computes the limit anew. Between samples, the transaction that locks or unlocks memory shifts it.
"""

from collections.abc import Iterable

from sqlalchemy import Connection

from fleet.ledger.capacity.totals import TotalsChange
from fleet.ledger.nodes import node_rows, supplies
from fleet.ledger.records.control_plane import cluster_config
from fleet.model.capacity import capacity
from fleet.model.capacity.supply import Holding
from fleet.model.hardware.hardware import locked_mb_of

SET_LIMIT = node_rows.update_of(["limit_memory_mb"])


def loss_mb(conn: Connection, node_id: int, added_mb: int) -> int:
    """Return how far a node's limit falls if it locks this much more than its counter has now. Both may be negative."""
    if added_mb == 0:
        return 0
    locked_mb = supplies.locked_mb(conn, [node_id]).get(node_id, 0)
    return capacity.limit_loss_mb(locked_mb, added_mb, cluster_config.load(conn).ram_overcommit_ratio)


def lower_limit(conn: Connection, node_id: int, by_mb: int, totals: TotalsChange) -> None:
    row = node_rows.lock(conn, node_id) if by_mb else None
    if row is None or row["limit_memory_mb"] is None:
        return
    lowered = {**row, "limit_memory_mb": capacity.lowered_limit_mb(row["limit_memory_mb"], by_mb)}
    SET_LIMIT.run(conn, lowered)
    totals.replace(row, lowered)


def restore_limit(conn: Connection, node_id: int, leaving: Iterable[Holding], totals: TotalsChange) -> None:
    """Call this before the holdings are given back."""
    lower_limit(conn, node_id, loss_mb(conn, node_id, -locked_mb_of(leaving)), totals)
