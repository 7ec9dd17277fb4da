"""Charges the payer of a growth: the namespace's claim, or else the cluster's unclaimed capacity."""

from collections.abc import Mapping, Sequence

from sqlalchemy import Connection

from fleet.ledger.capacity import cluster
from fleet.ledger.capacity.one_admission import Admission, Payment
from fleet.ledger.capacity.release import Credits
from fleet.ledger.claims import claim_charges
from fleet.ledger.db.statements import Batch, Sql, each
from fleet.ledger.nodes import node_rows
from fleet.ledger.plan import Growth, GuardRefused
from fleet.ledger.records import events
from fleet.model.access.actor import FLEET
from fleet.model.capacity.admission import Stage
from fleet.model.capacity.resources import Amounts, DimensionFigure

OVER_CLAIM = "placement admitted over namespace capacity claim"

_CHARGE = f"UPDATE cluster_capacity SET {each('unclaimed_used_# = unclaimed_used_# + :#')}, updated_at = {{now}}"
_FITS = "(:# <= :unchecked OR unlimited_# > 0 OR unclaimed_used_# + overage_# + :# <= total_# - claimed_#)"
CLUSTER_GUARD = Sql(f"{_CHARGE} WHERE id = 1 AND {each(_FITS, joiner=' AND ')}")
CLUSTER_FORCED = Sql(f"{_CHARGE} WHERE id = 1")
CLEAR_PAYER = Sql("UPDATE charges SET payer = NULL WHERE instance_uuid = :instance_uuid AND role = 'primary'")


def _cluster_statement(admission: Admission) -> Sql:
    return CLUSTER_GUARD if admission.node.is_guarded else CLUSTER_FORCED


def paid_by_cluster(paid: Mapping[Admission, Payment]) -> Amounts:
    return sum((admission.growth.paid for admission, payment in paid.items() if payment.claim is None), Amounts())


def charge_sum(batch: Batch, creates: Sequence[Admission], claim: str | None) -> None:
    """Add one statement that charges a payer for all these creates. It matches no row if they do not all fit."""
    total = sum((admission.growth.paid for admission in creates), Amounts())
    if claim is None:
        unchecked = min(admission.growth.unchecked_up_to for admission in creates)
        _cluster_statement(creates[0]).into(batch, total.as_dict(), unchecked=unchecked)
    else:
        exclusive = sum((admission.exclusive for admission in creates), Amounts())
        claim_charges.charge_within_limits(batch, claim, total, exclusive)


def charge(conn: Connection, admission: Admission, claim: str | None) -> Payment:
    """If the claim has ended, the cluster takes over the whole charge. Raises `GuardRefused`."""
    growth = admission.growth
    paid = growth.paid
    unchecked = growth.payer_unchecked_up_to
    taken_over = None
    if claim is not None:
        change = admission.exclusive - admission.exclusive_before
        net = (paid + change - growth.shrunk).floored()  # vCPUs that only become dedicated add nothing
        hard_above = unchecked if admission.is_claim_hard else None
        row = claim_charges.charge(conn, claim, paid, change, net=net, unchecked=hard_above)
        if row is not None:
            figures = cluster.headroom(row, less=paid + change).figures(net)
            over = tuple(figure for figure in figures if figure.exceeded)
            if over:
                record_overage(conn, growth, over)
            claim_charges.update_overage(conn, row, before=-paid)
            return Payment(claim, over)
        refunds = Credits(conn, growth.instance_uuid)
        if growth.held is not None and refunds.to_claim(claim, growth.held, admission.exclusive_before):
            taken_over = growth.held
        refunds.finish()
        CLEAR_PAYER.run(conn, instance_uuid=growth.instance_uuid)
    # The memory that a resize unlocks raises the total later in this transaction, so that much needs no guard.
    regained = Amounts(memory_mb=max(0, min(paid.memory_mb, -admission.supplied.lost.memory_mb)))
    matched = _cluster_statement(admission).run(conn, (paid - regained).as_dict(), unchecked=unchecked).rowcount
    if not matched and admission.node.is_guarded:
        raise GuardRefused(Stage.CLUSTER)
    if regained.memory_mb:
        CLUSTER_FORCED.run(conn, regained.as_dict())
    if taken_over is not None:
        # No guard: this capacity is part of `claimed_*` until the ended claim is folded.
        CLUSTER_FORCED.run(conn, taken_over.as_dict())
    return Payment()


def record_overage(conn: Connection, growth: Growth, over: tuple[DimensionFigure, ...]) -> None:
    node = node_rows.name_of(conn, growth.node_id)
    uuid = growth.instance_uuid
    payload = {"node": node, "namespace": growth.namespace, "claim_dimensions": [figure.as_dict() for figure in over]}
    events.record(conn, "instance", uuid, OVER_CLAIM, payload, "warning", by=FLEET)
    events.record(conn, "namespace", growth.namespace, OVER_CLAIM, {**payload, "instance": uuid}, "warning", by=FLEET)
