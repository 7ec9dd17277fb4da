"""Resizes a charge on its node (docs/adr/0008).

A plan names the new size, so repeating it charges nothing. The guards check the increase over the size that was read
before the transaction. The charge must still have that size when it is locked.
"""

from collections.abc import Sequence
from dataclasses import replace

from sqlalchemy import Connection

from fleet.ledger.capacity import charges, pending
from fleet.ledger.capacity.release import Credits
from fleet.ledger.db.statements import Sql, columns_of, each
from fleet.ledger.nodes import node_rows
from fleet.ledger.plan import ResizeCharge, Rollback
from fleet.model.capacity import capacity
from fleet.model.capacity.admission import AlreadyPlaced, Charge, Refused, Stage
from fleet.model.capacity.resources import CELL_VCPUS, Amounts
from fleet.model.capacity.supply import Holding, Need, totals_of

REWRITE = Sql(f"""
    UPDATE charges SET {each("# = :#, grown_# = :grown_#")}, holdings = :holdings,
        [spare_disk_gb = :spare_disk_gb,]
        grown_at = CASE WHEN :grows = 1 THEN {{now}} ELSE grown_at END
    WHERE id = :id
""")


def based_on(growth: ResizeCharge, held: Sequence[Charge]) -> ResizeCharge:
    """Complete a resize from the current charge. Slots and GPUs stay, and only added vCPUs bring demand."""
    charge = next((charge for charge in held if charge.role == "primary"), None)
    if charge is None:
        return growth
    target = replace(growth.amounts, instances=charge.amounts.instances)
    demand = capacity.demand_at_admission(max(0, target.cpus - charge.amounts.cpus), growth.demand_per_vcpu)
    return replace(growth, amounts=target, held=charge.amounts, demand=demand, gpus=charge.gpus, sleepy=charge.sleepy)


def early_result(growth: ResizeCharge, held: Sequence[Charge]) -> AlreadyPlaced | Refused | None:
    """Return a result if the charge has the new size already or cannot be resized as planned, else None."""
    primary = next((charge for charge in held if charge.role == "primary"), None)
    if primary is None:
        reason = "no_charge"
    elif primary.node_id != growth.node_id:
        reason = "charge_elsewhere"
    elif _is_unchanged(growth, primary):
        return AlreadyPlaced(growth.node_id)
    elif len(held) > 1:
        reason = "charge_moving"  # settling the move would undo the resize
    elif primary.amounts != growth.held:
        reason = "charge_changed"
    else:
        return None
    return Refused(growth.node_id, Stage.NODE, ineligible=reason)


def _is_unchanged(growth: ResizeCharge, charge: Charge) -> bool:
    keeps_spare = growth.spare_disk_gb in {None, charge.spare_disk_gb}
    return keeps_spare and charge.amounts == growth.amounts and not changes_holdings(growth, charge)


def changes_holdings(growth: ResizeCharge, charge: Charge) -> bool:
    if not growth.sets_resources:
        return False
    needs = list(growth.resources)
    names = {holding.name for holding in charge.holdings}
    shared_vcpus = sum(need.shared_vcpus for need in needs)
    if shared_vcpus and CELL_VCPUS in names:
        needs.append(Need(CELL_VCPUS, shared_vcpus))
    needs = [need for need in needs if not need.only_with or need.name in names]
    is_same = {need.name for need in needs} == names and totals_of(needs) == totals_of(charge.holdings)
    is_bound = all(
        set(need.parts) == {holding.part for holding in charge.holdings if holding.name == need.name}
        for need in needs
        if need.parts
    )
    return growth.chooses_anew or not is_same or not is_bound


def rewrite(conn: Connection, growth: ResizeCharge, holdings: Sequence[Holding], refunds: Credits) -> Charge:
    """Store the new size, credit the node with what shrinks, and return the old charge."""
    # Lock only the primary charge: a move that begins holds its incoming one while it waits for the primary.
    uuid = growth.instance_uuid
    held = charges.lock(conn, uuid, "primary") + charges.of_instance(conn, uuid, "incoming")
    if outcome := early_result(growth, held):
        raise Rollback(outcome)
    before = held[0]
    node = node_rows.lock(conn, growth.node_id)
    sample_at = node["sample_at"] if node else 0
    # Growth that the sample includes is dropped. Shrinking reduces the rest.
    grown = (pending.grown_since(before, sample_at) + growth.amounts - before.amounts).floored()
    values = {**growth.amounts.as_dict(), **columns_of(grown=grown)}
    column = charges.holdings_column(holdings if growth.sets_resources else before.holdings)
    REWRITE.run(
        conn,
        values,
        holdings=column,
        spare_disk_gb=growth.spare_disk_gb,
        grows=growth.added != Amounts(),
        id=before.charge_id,
    )
    if node and growth.shrunk != Amounts():
        after = replace(before, amounts=growth.amounts, grown=grown, grown_at_us=sample_at)
        # The guard has added the increase to the pending amounts already.
        surplus = pending.amounts(before, sample_at) + growth.added - pending.amounts(after, sample_at)
        refunds.to_node(conn, node, growth.shrunk, surplus, sleepy=before.sleepy)
    return before
