"""Moves: an instance is charged on both nodes until one step settles or aborts; a failure leaves it at its source.

It begins as a growth (`ReserveCharge`): an *incoming* charge, which has no payer, holds the destination. A move may
change the size: the destination is guarded and charged with all of the new size, the payer with what grows, at once;
the primary charge keeps both what it holds and what is paid ahead, so that an instance has one payer at every moment.
Settling turns incoming into primary, credits the source, and the payer what shrank; aborting credits the destination,
and the payer what was paid ahead. Both lock the node rows by id before the charges; repeated, both are outdated.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any

from sqlalchemy import Connection

from fleet.ledger import plan_rows
from fleet.ledger.capacity import release, totals
from fleet.ledger.capacity.resize_charge import CHARGE_CHANGED, LOCK_PRIMARY
from fleet.ledger.db.statements import Record, Sql
from fleet.ledger.plan import AbortMove, Outdated, Plan, ReserveCharge, SettleMove, Undone, Written
from fleet.ledger.records.events import Event
from fleet.model.admission import Charge, Refused, Stage
from fleet.model.resources import CLUSTER_DIMENSIONS, Amounts

PAY_AHEAD = Sql("""
    UPDATE charges SET ahead_cpus = :cpus, ahead_memory_mb = :memory_mb, ahead_disk_gb = :disk_gb WHERE id = :charge_id
""")
ARRIVE = Sql("""
    UPDATE charges SET role = 'primary', payer = :payer, settled_at = {now}
    WHERE id = :charge_id AND role = 'incoming' AND node_id = :node_id
""")
# Whoever watches the instances of a namespace reads those whose stamp moved: a move changes where one counts.
STAMP = Sql("UPDATE instances SET updated_at = {now} WHERE uuid = :instance_uuid")

NOTHING_TO_MOVE = "nothing_to_move"
ALREADY_THERE = "already_there"


@dataclass(frozen=True, slots=True)
class _Move:
    """Both charges of a move, and the rows of their nodes, all locked."""

    primary: Charge
    incoming: Charge
    nodes: Mapping[int, Record | None]


def reserved(conn: Connection, growth: ReserveCharge) -> Charge:
    """Return the primary charge, whose row is held, once the destination holds its own. It pays ahead for what grows.

    Raises:
        Undone: it was released ("nothing_to_move": the destination would never be given back), is on this very node
            ("already_there": two charges could not be told apart when one gives its GPUs back), or is not what the move
            was decided on ("charge_changed": the destination would be all that is left of it).
    """
    # A release that is under way has deleted the charge (then it is waited for), or finds this one after us.
    row = LOCK_PRIMARY.run(conn, instance_uuid=growth.instance_uuid).mappings().first()
    charge = None if row is None else release.charge_of(row)
    ineligible = ""
    if charge is None:
        ineligible = NOTHING_TO_MOVE
    elif charge.node_id == growth.node_id:
        ineligible = ALREADY_THERE
    elif (charge.amounts, charge.gpus, charge.sleepy) != (growth.held, growth.gpus, growth.sleepy):
        ineligible = CHARGE_CHANGED
    if charge is None or ineligible:
        raise Undone(Refused(growth.node_id, Stage.NODE, ineligible=ineligible))
    if growth.paid != Amounts():
        _pay_ahead(conn, charge, growth.paid)
    STAMP.run(conn, instance_uuid=growth.instance_uuid)
    return charge


def end(conn: Connection, plan: Plan, wanted: SettleMove | AbortMove) -> Written:
    """Delete the charge of the node that the instance leaves, and credit the payer what it paid for nothing."""
    move = _locked(conn, wanted.instance_uuid)
    primary, incoming = move.primary, move.incoming
    payload: dict[str, Any]
    if isinstance(wanted, SettleMove):
        leaves, unpaid = primary, (primary.paid - incoming.amounts).floored()
        payload = {"from_node_id": primary.node_id, "to_node_id": incoming.node_id}
        event = Event("instance", wanted.instance_uuid, "instance move settled", payload)
    else:
        leaves, unpaid = incoming, primary.ahead
        payload = {"node_id": primary.node_id, "refused_node_id": incoming.node_id, "reason": wanted.reason}
        event = Event("instance", wanted.instance_uuid, "instance move aborted", payload, "warning")
    release.delete_charge(conn, leaves)
    if leaves is primary:
        ARRIVE.run(conn, charge_id=incoming.charge_id, node_id=incoming.node_id, payer=primary.payer)
    elif primary.ahead != Amounts():
        _pay_ahead(conn, primary, Amounts())
    credited = release.credit_recorded(conn, leaves, move.nodes[leaves.node_id])
    STAMP.run(conn, instance_uuid=wanted.instance_uuid)
    plan_rows.write(conn, replace(plan, events=(*plan.events, event)))
    # Claims and cluster come last.
    if unpaid != Amounts():
        release.record_clamps(conn, wanted.instance_uuid, release.give_back(conn, primary.payer, unpaid))
    totals.apply(conn, credited)
    return Written()


def _pay_ahead(conn: Connection, primary: Charge, amounts: Amounts) -> None:
    binds = {name: getattr(amounts, name) for name in CLUSTER_DIMENSIONS}
    PAY_AHEAD.run(conn, binds, charge_id=primary.charge_id)


def _locked(conn: Connection, instance_uuid: str) -> _Move:
    """Lock both nodes by id and return the move as it stands under the locks.

    Raises:
        Undone: there is no move.
        ChargeMovedError: another move took its place while nodes were waited for.
    """
    nodes = release.lock_nodes(conn, instance_uuid)
    charges = {charge.role: charge for charge in release.locked_charges_of(conn, instance_uuid)}
    if "incoming" not in charges or "primary" not in charges:
        raise Undone(Outdated("move"))
    if not {charge.node_id for charge in charges.values()} <= nodes.keys():
        raise release.ChargeMovedError(instance_uuid)
    return _Move(charges["primary"], charges["incoming"], nodes)
