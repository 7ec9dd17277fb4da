"""The value that each counter should have: sums over charges, claims and nodes.

One statement reads both a counter and its sum. Writers change both in one transaction, so any difference is real drift.
"""

from collections.abc import Mapping, Sequence

from fleet.ledger.capacity import pending
from fleet.ledger.capacity.cluster import require
from fleet.ledger.capacity.totals import COLUMNS as TOTAL_COLUMNS
from fleet.ledger.claims.claim_charges import PAID_BY_CLUSTER
from fleet.ledger.db.statements import Record, Source, Sql, each
from fleet.model.capacity.resources import CLUSTER_DIMENSIONS, DIMENSIONS, EXCLUSIVE_DIMENSIONS

Figures = Mapping[str, tuple[int, int]]
"""`(stored, expected)` by column."""

_USED = tuple(f"used_{name}" for name in CLUSTER_DIMENSIONS)
CLAIM_COLUMNS = (*_USED, "exclusive_cpus", "exclusive_memory_mb")
NODE_COLUMNS = (*_USED, "used_instances", "pending_memory_mb", "pending_disk_gb", "sleepy_memory_mb")
CLUSTER_COLUMNS = (
    *TOTAL_COLUMNS,
    *(f"{group}_{name}" for group in ("claimed", "unclaimed_used", "overage") for name in CLUSTER_DIMENSIONS),
)

NODES = Sql(f"""
    SELECT c.node_id, {each("c.#", NODE_COLUMNS)}, {each("SUM(ch.#) AS sum_used_#", DIMENSIONS)},
        {each(f"SUM({pending.AMOUNT}) AS sum_pending_#", pending.DIMENSIONS)},
        SUM(ch.sleepy * ch.memory_mb) AS sum_sleepy_memory_mb
    FROM scheduler_node_capacity c LEFT JOIN charges ch ON ch.node_id = c.node_id
    [WHERE c.node_id = :node_id] GROUP BY c.node_id ORDER BY c.node_id
""")
CLAIMS = Sql(f"""
    SELECT k.uuid, {each("k.used_#, SUM(ch.# + ch.ahead_#) AS sum_used_#")},
        {each("k.exclusive_#, SUM(ch.exclusive_#) AS sum_exclusive_#", EXCLUSIVE_DIMENSIONS)}
    FROM namespace_claims k LEFT JOIN charges ch ON ch.payer = k.uuid AND k.folded = 0
    [WHERE k.uuid = :uuid] GROUP BY k.uuid ORDER BY k.uuid
""")
_PART = "CASE WHEN counted = 1 THEN limit_# ELSE used_# END"
_OF_NODES = f"""(
    SELECT {each(f"SUM({_PART}) AS sum_total_#", ["cpus", "memory_mb"])},
        COALESCE(SUM(CASE WHEN storage = '' THEN {each(_PART, ["disk_gb"])} END), 0)
            + (SELECT COALESCE(SUM(total_disk_gb), 0) FROM storages) AS sum_total_disk_gb,
        {each("SUM(counted = 1 AND limit_# IS NULL) AS sum_unlimited_#")}, SUM(counted) AS sum_counted_nodes
    FROM scheduler_node_capacity) of_nodes"""
TOTALS = Sql(f"SELECT * FROM cluster_capacity, {_OF_NODES}")
CLUSTER = Sql(f"""
    SELECT * FROM cluster_capacity, {_OF_NODES},
        (SELECT {each("SUM(limit_#) AS sum_claimed_#, SUM({greatest}(0, used_# - limit_#)) AS sum_overage_#")}
            FROM namespace_claims WHERE folded = 0) of_claims,
        (SELECT {each("SUM(# + ahead_#) AS sum_unclaimed_used_#")}
            FROM charges WHERE role = 'primary' AND {PAID_BY_CLUSTER}) of_charges
""")


def nodes(source: Source, node_id: int | None = None) -> dict[int, Figures]:
    return {row["node_id"]: _figures(row, NODE_COLUMNS) for row in NODES.all(source, node_id=node_id)}


def claims(source: Source, uuid: str | None = None) -> dict[str, Figures]:
    return {row["uuid"]: _figures(row, CLAIM_COLUMNS) for row in CLAIMS.all(source, uuid=uuid)}


def cluster(source: Source) -> Figures:
    return _figures(require(CLUSTER.first(source)), CLUSTER_COLUMNS)


def totals(source: Source) -> Figures:
    """Return only what the nodes contribute to the cluster's row. This reads no charges."""
    return _figures(require(TOTALS.first(source)), TOTAL_COLUMNS)


def wrong(figures: Figures) -> Figures:
    return {name: (stored, expected) for name, (stored, expected) in figures.items() if stored != expected}


def _figures(row: Record, columns: Sequence[str]) -> Figures:
    return {name: (row[name], int(row[f"sum_{name}"] or 0)) for name in columns}
