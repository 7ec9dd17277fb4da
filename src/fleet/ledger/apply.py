"""The one way to write what a use case changes: plans in, an outcome for each out. Nothing is called back.

    grow      node, GPUs, key, charge, the plan's rows, payer     `admission.py`, which holds the guards
    settle    node, charge, the plan's rows                       `charges.py`
    release   nodes, charges, the plan's rows, payer              `release.py`
    end move  nodes, charges, the plan's rows, payer              `moves.py`
    none      key, the plan's rows                                `plan_rows.py`

Each line is in the lock order.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial

from sqlalchemy import Connection
from sqlalchemy.exc import DBAPIError

from fleet.ledger import plan_rows
from fleet.ledger.capacity import admission, charges, moves, refusal, release, resize_charge
from fleet.ledger.db.database import Database, Trouble, trouble
from fleet.ledger.db.statements import Batch
from fleet.ledger.plan import (
    AbortMove,
    Growth,
    Outdated,
    Plan,
    Postponed,
    RedirectCharge,
    ReleaseCharges,
    ReserveCharge,
    ResizeCharge,
    SettleCharge,
    SettleMove,
    Undone,
    Written,
)
from fleet.ledger.records import idempotency, operations
from fleet.model.admission import AdmissionOutcome, Admitted, AlreadyPlaced, Busy, Refused

Outcome = AdmissionOutcome | release.Released | release.NothingToRelease | Written | Outdated | Postponed

MOVES_FOLLOWED_MAX = 4
"""How often a release follows a charge that is moved to another node at the same moment."""
REWRITES_FOLLOWED_MAX = 4
"""How often a resize starts again because the charge was rewritten between its being read and its being locked."""


def apply(db: Database, plans: Sequence[Plan]) -> list[Outcome]:
    """Write plans: each is written as a whole or not at all, whatever becomes of the others.

    Returns for each plan, in order:
        Written, Released or NothingToRelease: it is committed.
        Outdated: a row is not what the plan was made for. Nothing was written; read again.
        and for a growth: Admitted (it is committed), AlreadyPlaced (the instance holds its charge, in the size asked
        for: safe to repeat), Refused (figures read after the rollback; `ineligible` also where a charge is not what it
        was read to be), Busy (a row is locked) or RuleBroken: both prove nothing about room.
        Several plans that are all plain creates share one transaction; each is then Admitted or Postponed.

    Raises:
        DatabaseUnavailable: nothing is known; the caller must not read it as "full".
    """
    if len(plans) > 1 and all(map(admission.is_plain, plans)):
        admitted = _apply_together(db, plans)
        return [admitted.get(at, Postponed()) for at in range(len(plans))]
    return [
        _resize(db, plan, plan.charge) if isinstance(plan.charge, ResizeCharge) else _apply(db, plan) for plan in plans
    ]


def _apply_together(db: Database, plans: Sequence[Plan]) -> dict[int, Admitted]:
    written: dict[int, Admitted] = {}

    def work(conn: Connection) -> dict[int, Admitted]:
        written.clear()
        try:
            written.update(admission.grow_together(conn, plans))
        except DBAPIError as error:
            if trouble(error) in {Trouble.LOST, Trouble.UNAVAILABLE}:
                raise
            # A locked row, a duplicate key or a bad value belongs to one plan, and must not fail the others.
            raise Undone(Outdated("batch")) from error
        db.fault(plans[0].fault)
        return written

    def read_back() -> dict[int, Admitted] | None:
        growths = (plans[at].charge for at in written)
        return written if any(isinstance(one, Growth) and _read_back(db, one) for one in growths) else None

    try:
        return db.unit(work, on_lost=read_back)
    except (Undone, admission.GuardRefused):
        return {}


def _apply(db: Database, plan: Plan) -> Outcome:
    growth = plan.charge if isinstance(plan.charge, Growth) else None

    def work(conn: Connection) -> Outcome:
        outcome = _write(conn, plan)
        db.fault(plan.fault)
        return outcome

    read_back: Callable[[], Outcome | None] | None = None
    if growth is not None:
        read_back = partial(_read_back, db, growth)
    elif plan.operation is not None:
        # Written again, it would be a second operation of the same uuid.
        read_back = partial(_read_back_operation, db, plan.operation.uuid)
    try:
        for _ in range(MOVES_FOLLOWED_MAX - 1):
            with suppress(release.ChargeMovedError):
                return db.unit(work, on_lost=read_back)
        return db.unit(work, on_lost=read_back)
    except Undone as undone:
        return undone.outcome
    except admission.GuardRefused as refused:
        assert growth is not None, "only growth is guarded"
        return refusal.explain(db, growth, plan.guards, refused.stage, refused.payer)
    except admission.ChargeStands:
        assert growth is not None, "only growth makes a charge"
        with db.read() as conn:
            node_id = _charged_node(conn, growth)
        # Released between the duplicate and this read: nothing of ours stands, and a new try may be made.
        return Busy(growth.node_id) if node_id is None else AlreadyPlaced(node_id)


def _write(conn: Connection, plan: Plan) -> Outcome:
    charge = plan.charge
    if isinstance(charge, Growth):
        return admission.grow(conn, plan, charge)
    if isinstance(charge, ReleaseCharges):
        return release.release(conn, plan, charge)
    if isinstance(charge, SettleMove | AbortMove):
        return moves.end(conn, plan, charge)
    batch = Batch(conn)
    if isinstance(charge, SettleCharge):
        assert plan.key is None, "a key would be locked before the node"
        charges.settle(batch, charge.instance_uuid)
    if plan.key is not None:
        idempotency.keep(conn, *plan.key)
    plan_rows.check(plan_rows.into(batch, plan), batch.send())
    return Written()


def _resize(db: Database, plan: Plan, wanted: ResizeCharge) -> Outcome:
    """Write a resize as the difference to what the charge holds, read again as often as others change that."""
    for _ in range(REWRITES_FOLLOWED_MAX):
        before = charges.of_instance(db, wanted.instance_uuid)
        growth = resize_charge.based_on(wanted, before)
        outcome = resize_charge.standing(growth, before) or _apply(db, replace(plan, charge=growth))
        if not isinstance(outcome, Refused) or charges.of_instance(db, wanted.instance_uuid) == before:
            return outcome
        # What was refused was a difference to a size that the charge has no more: that says nothing.
    return Busy(wanted.node_id)


def _read_back(db: Database, growth: Growth) -> AdmissionOutcome | None:
    """After a lost answer: does the charge stand? A locking read waits for a transaction that is still ending."""

    def stands(conn: Connection) -> AdmissionOutcome | None:
        if isinstance(growth, ResizeCharge):
            found = resize_charge.standing(growth, resize_charge.read(conn, growth.instance_uuid))
            return found if isinstance(found, AlreadyPlaced) else None
        node_id = _charged_node(conn, growth)
        if node_id is None or (isinstance(growth, RedirectCharge) and node_id != growth.node_id):
            return None
        return AlreadyPlaced(node_id)

    return db.unit(stands)


def _read_back_operation(db: Database, uuid: str) -> Written | None:
    """After a lost answer: was the new operation written, and so all of its plan?"""
    return db.unit(lambda conn: Written() if operations.is_written(conn, uuid) else None)


def _charged_node(conn: Connection, growth: Growth) -> int | None:
    role = "incoming" if isinstance(growth, ReserveCharge) else "primary"
    held = release.locked_charges_of(conn, growth.instance_uuid)
    return next((charge.node_id for charge in held if charge.role == role), None)
