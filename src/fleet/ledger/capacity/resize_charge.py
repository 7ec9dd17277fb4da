"""Another size for a charge where it is: judged by the increase alone, dimension by dimension.

What shrinks or stays is never refused, and the slot is held already. A cordoned node may still grow what it holds; a
draining, stale or failed one may not. The demand clause asks about the node and not the request, so it stands wherever
vCPUs are added. A plan names the amounts it wants, never a difference: a repeated one finds them, and charges
nothing. The difference is against what was read before the transaction; under the charge's lock that must still be so.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

from sqlalchemy import Connection

from fleet.ledger.capacity import pending, release, totals
from fleet.ledger.db.statements import Sql
from fleet.ledger.plan import ResizeCharge, Undone
from fleet.model import capacity
from fleet.model.admission import AlreadyPlaced, Charge, Refused, Stage
from fleet.model.resources import Amounts

NO_CHARGE = "no_charge"
CHARGE_ELSEWHERE = "charge_elsewhere"
CHARGE_MOVING = "charge_moving"
CHARGE_CHANGED = "charge_changed"

# The primary charge only: the beginning of a move holds its own new row while it waits for this one.
LOCK_PRIMARY = Sql("SELECT * FROM charges WHERE instance_uuid = :instance_uuid AND role = 'primary' {for_update}")
INCOMING = Sql("SELECT * FROM charges WHERE instance_uuid = :instance_uuid AND role = 'incoming'")
REWRITE = Sql("""
    UPDATE charges SET cpus = :cpus, memory_mb = :memory_mb, disk_gb = :disk_gb,
        grown_cpus = :grown_cpus, grown_memory_mb = :grown_memory_mb, grown_disk_gb = :grown_disk_gb,
        grown_at = CASE WHEN :grows = 1 THEN {now} ELSE grown_at END
    WHERE id = :charge_id
""")


@dataclass(frozen=True, slots=True)
class Rewritten:
    """The charge as it was before, and what crediting its node with what shrank changed."""

    before: Charge
    shrunk: Amounts
    change: totals.Change
    clamped: tuple[tuple[str, int], ...]


def based_on(growth: ResizeCharge, charges: Sequence[Charge]) -> ResizeCharge:
    """Return the growth with the difference it makes: slots and GPUs stay, and only added vCPUs bring demand."""
    charge = next((charge for charge in charges if charge.role == "primary"), None)
    if charge is None:
        return replace(growth, held=Amounts())
    target = replace(growth.amounts, instances=charge.amounts.instances)
    demand = capacity.demand_at_admission(max(0, target.cpus - charge.amounts.cpus), growth.demand_per_vcpu)
    return replace(growth, amounts=target, held=charge.amounts, demand=demand, gpus=charge.gpus, sleepy=charge.sleepy)


def standing(growth: ResizeCharge, charges: Sequence[Charge]) -> AlreadyPlaced | Refused | None:
    """Return what the instance's charges already answer to a growth; None: they are what the ask is based on."""
    primary = next((charge for charge in charges if charge.role == "primary"), None)
    if primary is None:
        return Refused(growth.node_id, Stage.NODE, ineligible=NO_CHARGE)
    if primary.node_id != growth.node_id:
        return Refused(growth.node_id, Stage.NODE, ineligible=CHARGE_ELSEWHERE)
    if primary.amounts == growth.amounts:
        return AlreadyPlaced(growth.node_id)
    if len(charges) > 1:
        # The destination holds the old size, and would be all that is left of the charge.
        return Refused(growth.node_id, Stage.NODE, ineligible=CHARGE_MOVING)
    return None if primary.amounts == growth.held else Refused(growth.node_id, Stage.NODE, ineligible=CHARGE_CHANGED)


def read(conn: Connection, instance_uuid: str) -> list[Charge]:
    """Return the instance's charges, the primary one locked; a move that is only beginning is not waited for."""
    rows = [statement.run(conn, instance_uuid=instance_uuid).mappings().all() for statement in (LOCK_PRIMARY, INCOMING)]
    return [release.charge_of(row) for found in rows for row in found]


def rewrite(conn: Connection, growth: ResizeCharge) -> Rewritten:
    """Give the charge its new size, and its node, whose row the caller holds, what shrank.

    Raises:
        Undone: the charge was released, moved or rewritten since the caller read it.
    """
    charges = read(conn, growth.instance_uuid)
    outcome = standing(growth, charges)
    if outcome is not None:
        raise Undone(outcome)
    before = charges[0]
    node = release.lock_node(conn, growth.node_id)
    sample_at = node["sample_at"] if node is not None else 0
    after = _after(before, growth.amounts, sample_at)
    grows = after.grown_at_us is not None and after.grown_at_us != before.grown_at_us
    grown = {f"grown_{name}": getattr(after.grown, name) for name in ("cpus", "memory_mb", "disk_gb")}
    REWRITE.run(conn, {**after.amounts.as_dict(), **grown}, grows=int(grows), charge_id=before.charge_id)
    shrunk = (before.amounts - after.amounts).floored()
    if node is None or shrunk == Amounts():
        return Rewritten(before, shrunk, totals.Change(), ())
    # The guard has charged what grew, to what is used and to what is pending.
    added = (growth.added.memory_mb, growth.added.disk_gb)
    was, is_now = pending.amounts(before, sample_at), pending.amounts(after, sample_at)
    memory, disk = (more + old - new for more, old, new in zip(added, was, is_now, strict=True))
    clamped: list[tuple[str, int]] = []
    change = release.credit(conn, node, shrunk, (memory, disk), clamped, sleepy=before.sleepy)
    return Rewritten(before, shrunk, change, tuple(clamped))


def _after(before: Charge, target: Amounts, sample_at_us: int) -> Charge:
    """Return the charge in its new size. Growth that the sample includes is forgotten, what shrank counts against it.

    The stamp of a growth is the database's; here any time that is not before the sample stands for it.
    """
    increase = target - before.amounts
    grown = (pending.grown_since(before, sample_at_us) + increase).floored()
    grows = increase.floored() != Amounts()
    stamp = max(sample_at_us, (before.grown_at_us or 0) + 1) if grows else before.grown_at_us
    return replace(before, amounts=target, grown=grown, grown_at_us=stamp)
