"""Decays expected demand. The change is written as a difference, so a concurrent admission keeps its demand."""

from collections.abc import Sequence
from decimal import Decimal

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.row_by_row import work_in_chunks
from fleet.ledger.db.statements import Batch, Sql, decimal_of
from fleet.ledger.records.control_plane import leases
from fleet.model.capacity import capacity
from fleet.model.config.cluster_config import ClusterConfig

CHUNK = 100
# One statement, so that counters and charges are consistent.
READ = Sql("""
    SELECT c.node_id, c.expected_demand, ch.cpus - ch.grown_cpus AS cpus, {now} - ch.placed_at AS age_us,
        ch.grown_cpus, {now} - ch.grown_at AS grown_age_us
    FROM scheduler_node_capacity c LEFT JOIN charges ch ON ch.node_id = c.node_id
        AND (ch.placed_at > {now} - :window_us OR ch.grown_at > {now} - :window_us)
    ORDER BY c.node_id
""")
ADD = Sql("""
    UPDATE scheduler_node_capacity SET expected_demand = {greatest}(0, ROUND(expected_demand + :delta, 3)),
        generation = generation + 1, updated_at = {now}
    WHERE node_id = :node_id
""")


def refresh(db: Database, lease: leases.LeaderLease, config: ClusterConfig) -> int:
    """Recompute the demand from the ages of charges. Skip locked nodes, and return the number of changed ones."""
    per_vcpu = config.scheduler_demand_per_vcpu
    window = config.scheduler_demand_decay_seconds
    deltas: dict[int, Decimal] = {}
    for row in READ.all(db, window_us=max(0, window) * 1_000_000):
        deltas.setdefault(row["node_id"], -decimal_of(row["expected_demand"]))
        for cpus, age_us in ((row["cpus"], row["age_us"]), (row["grown_cpus"], row["grown_age_us"] or 0)):
            if cpus:
                deltas[row["node_id"]] += capacity.expected_demand(cpus, per_vcpu, Decimal(age_us) / 1_000_000, window)

    def write(conn: Connection, node_ids: Sequence[int]) -> None:
        batch = Batch(conn)
        for node_id in node_ids:
            ADD.into(batch, node_id=node_id, delta=deltas[node_id])
        batch.send()

    changed = [node_id for node_id, delta in deltas.items() if delta]
    return work_in_chunks(changed, CHUNK, lambda node_ids: leases.under_lease(db, lease, write, node_ids))
