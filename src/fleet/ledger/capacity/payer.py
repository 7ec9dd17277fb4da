"""Who pays for what an admission charges: the claim that covers the namespace, or the cluster's unclaimed side.

The claim's own row has the last word on covering. One that ended leaves its charge to the cluster, whose row is the
last that any transaction touches.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final

from sqlalchemy import Connection

from fleet.ledger.capacity import release
from fleet.ledger.claims import claim_charges
from fleet.ledger.db.statements import Sql
from fleet.ledger.nodes import node_rows
from fleet.ledger.plan import Growth
from fleet.ledger.records import events
from fleet.model.admission import Stage
from fleet.model.resources import DimensionFigure

# Where a claim pays, the condition is false before any row is looked up: such a transaction neither locks the cluster's
# row, nor waits for those that do.
_UNCLAIMED_USE = """
    UPDATE cluster_capacity SET
        unclaimed_used_cpus = unclaimed_used_cpus + :cpus,
        unclaimed_used_memory_mb = unclaimed_used_memory_mb + :memory_mb,
        unclaimed_used_disk_gb = unclaimed_used_disk_gb + :disk_gb,
        updated_at = {now}
    WHERE id = 1 AND EXISTS (
        SELECT 1 FROM charges WHERE instance_uuid = :instance_uuid AND role = 'primary' AND payer IS NULL)
"""

CLUSTER_FORCED = Sql(_UNCLAIMED_USE)

CLUSTER_GUARD = Sql(
    _UNCLAIMED_USE
    + """
      AND (:cpus <= :unjudged OR unlimited_cpus > 0
           OR unclaimed_used_cpus + overage_cpus + :cpus <= total_cpus - claimed_cpus)
      AND (:memory_mb <= :unjudged OR unlimited_memory_mb > 0
           OR unclaimed_used_memory_mb + overage_memory_mb + :memory_mb <= total_memory_mb - claimed_memory_mb)
      AND (:disk_gb <= :unjudged OR unlimited_disk_gb > 0
           OR unclaimed_used_disk_gb + overage_disk_gb + :disk_gb <= total_disk_gb - claimed_disk_gb)
"""
)

OVER_CLAIM: Final = "placement admitted over namespace capacity claim"


@dataclass(frozen=True, slots=True)
class Paid:
    """Who paid: a claim's uuid, with the dimensions in which it is over its limit now, or None for the cluster."""

    payer: str | None
    over_claim: tuple[DimensionFigure, ...] = ()


def charge(
    conn: Connection, growth: Growth, params: dict[str, Any], named: str | None, cluster_guard: Sql, *, hard: bool
) -> Paid | Stage:
    """Charge the claim that the charge names, or the cluster. A stage is the guard that refused.

    A charge that grows after its claim ended is the cluster's as a whole: an unfolded claim gives back what it paid.
    """
    given_back: list[tuple[str, int]] | None = None
    params = {**params, **growth.paid.as_dict(), "unjudged": growth.unjudged_by_payer}
    if named is not None:
        charged = claim_charges.charge(
            conn,
            named,
            growth.paid,
            hard=hard,
            unjudged=growth.unjudged_by_payer,
            on_over=lambda over: _record_over(conn, growth, over),
        )
        if isinstance(charged, claim_charges.Charged):
            return Paid(named, charged.over)
        if isinstance(charged, claim_charges.Exceeded):
            return Stage.CLAIM
        given_back = None if growth.held is None else claim_charges.credit(conn, named, growth.held)
        release.record_clamps(conn, growth.instance_uuid, given_back or ())
        claim_charges.pay_from_cluster(conn, growth.instance_uuid)
    if cluster_guard.run(conn, params).rowcount == 0 and cluster_guard is CLUSTER_GUARD:
        return Stage.CLUSTER
    if given_back is not None and growth.held is not None:
        # Unguarded: the promise that covered it has ended, and leaves `claimed_*` with the fold.
        CLUSTER_FORCED.run(conn, params, **growth.held.as_dict())
    return Paid(None)


def _record_over(conn: Connection, growth: Growth, over: tuple[DimensionFigure, ...]) -> None:
    """Record that a placement took its claim over its limits, for the instance and for who answers for the claim."""
    payload = {
        "node": node_rows.name_of(conn, growth.node_id),
        "namespace": growth.namespace,
        "claim_dimensions": [figure.as_dict() for figure in over],
    }
    events.record(conn, "instance", growth.instance_uuid, OVER_CLAIM, payload, level="warning")
    about = {**payload, "instance": growth.instance_uuid}
    events.record(conn, "namespace", growth.namespace, OVER_CLAIM, about, level="warning")
