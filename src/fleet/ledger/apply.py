"""Writes plans: runs their transactions, reads back after a lost reply, and turns rollbacks into outcomes."""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace

from sqlalchemy import Connection
from sqlalchemy.exc import DBAPIError

from fleet.ledger import plan_rows
from fleet.ledger.capacity import admission, charges, companion_admission, moves, refusal, release, resize_charge
from fleet.ledger.db.database import Database
from fleet.ledger.db.driver_errors import (
    LOCK_WAIT_TIMEOUT,
    STATEMENT_TIMEOUT,
    Trouble,
    classify,
    error_number,
    in_words,
    redact,
)
from fleet.ledger.db.statements import Batch
from fleet.ledger.networks import allocation
from fleet.ledger.plan import (
    AbortMove,
    ChargeConflict,
    Growth,
    GuardRefused,
    Outdated,
    Plan,
    Postponed,
    RedirectCharge,
    ReleaseCharges,
    ReserveCharge,
    ResizeCharge,
    Rollback,
    SettleCharge,
    SettleMove,
    Written,
)
from fleet.ledger.records import operations
from fleet.ledger.records.requests import idempotency
from fleet.ledger.records.task_state import tasks
from fleet.model.capacity.admission import AdmissionOutcome, Admitted, AlreadyPlaced, Busy, Refused
from fleet.telemetry import get_logger

Outcome = AdmissionOutcome | release.Released | release.NothingToRelease | Written | Outdated | Postponed

MOVES_FOLLOWED_MAX = 4  # attempts of a release whose charge moves to another node at the same time
REWRITES_FOLLOWED_MAX = 4  # attempts of a resize whose charge changes between the read and the lock
_log = get_logger(__name__)


def apply(db: Database, plans: Sequence[Plan]) -> list[Outcome]:
    """Write each plan completely or not at all, and return one outcome for each.

    `Written`, `Released`, `NothingToRelease` and `Admitted` are committed. `AlreadyPlaced` means that the instance has
    its charge, so a growth is safe to repeat. Only `Refused` can mean "full"; `Busy`, `RuleBroken` and the exception
    `DatabaseUnavailable` say nothing about capacity. If all plans are creates that `can_share` a transaction,
    each is `Admitted` or `Postponed`.
    """
    if len(plans) > 1 and all(map(_is_sharing_create, plans)):
        admitted = _apply_together(db, plans)
        return [admitted.get(index, Postponed()) for index in range(len(plans))]
    return [
        _resize(db, plan, plan.charge) if isinstance(plan.charge, ResizeCharge) else _apply(db, plan) for plan in plans
    ]


def apply_companions(db: Database, plans: Sequence[Plan], task_changes: Sequence[tasks.TaskChange] = ()) -> bool:
    """Write all of these reservations with their operations, or none (`capacity/companion_admission.py`)."""
    last = plans[-1]
    operation = last.operation
    assert operation is not None

    def work(conn: Connection) -> bool:
        companion_admission.reserve(conn, plans)
        for change in task_changes:
            if not tasks.save_moves(conn, change.task, change.moves):
                raise Rollback(Outdated("task"))
        db.fault(last.fault)
        return True

    def read_back() -> bool | None:
        return True if db.unit(lambda conn: operations.LOCK.first(conn, uuid=operation.uuid)) else None

    try:
        return db.unit(work, on_lost=read_back)
    except (Rollback, GuardRefused, ChargeConflict):
        return False


def apply_all(db: Database, plans: Sequence[Plan]) -> list[Admitted]:
    """Admit all of these creates. An empty list: nothing is written, because a guard refused or a row was locked."""

    def work(conn: Connection) -> list[Admitted]:
        try:
            admitted = admission.grow(conn, plans, is_group=True)
        except DBAPIError as error:
            if error_number(error) not in {LOCK_WAIT_TIMEOUT, STATEMENT_TIMEOUT}:
                raise
            raise Rollback(Outdated("lock")) from None
        if len(admitted) < len(plans):
            raise Rollback(Outdated("group"))
        db.fault(plans[0].fault)
        return list(admitted.values())

    try:
        return db.unit_once(work, lambda conn, _: _read_back(conn, plans[0]))
    except (Rollback, GuardRefused) as error:
        _log.info("admission.group_rolled_back", creates=len(plans), reason=in_words(error))
        return []


def _is_sharing_create(plan: Plan) -> bool:
    if plan.instance is None or plan.guards is None or plan.changes:
        return False
    return admission.can_share(plan.instance.request)


def _apply_together(db: Database, plans: Sequence[Plan]) -> dict[int, Admitted]:
    def work(conn: Connection) -> dict[int, Admitted]:
        try:
            admitted = admission.grow(conn, plans)
        except DBAPIError as error:
            if classify(error) in {Trouble.LOST, Trouble.UNAVAILABLE}:
                raise
            # A locked row, a duplicate key or a bad value concerns one plan, and must not fail the others.
            redact(error)
            raise Rollback(Outdated("batch")) from error
        db.fault(plans[0].fault)
        return admitted

    try:
        return db.unit_once(work, lambda conn, admitted: any(_read_back(conn, plans[index]) for index in admitted))
    except allocation.REFUSALS as refused:
        _log.info("admission.batch_rolled_back", creates=len(plans), reason=refused.detail)
        return {}
    except (Rollback, GuardRefused) as error:
        cause = error.__cause__ if isinstance(error.__cause__, DBAPIError) else error
        log = _log.warning if cause is not error and classify(cause) is Trouble.BUG else _log.info
        log("admission.batch_rolled_back", creates=len(plans), reason=in_words(cause))
        return {}


def _apply(db: Database, plan: Plan) -> Outcome:
    def work(conn: Connection) -> Outcome:
        outcome = _write(conn, plan)
        db.fault(plan.fault)
        return outcome

    def read_back() -> Outcome | None:
        return db.unit(lambda conn: _read_back(conn, plan))

    # Every other plan is safe to repeat.
    on_lost = read_back if isinstance(plan.charge, Growth) or plan.operation is not None else None
    try:
        for _ in range(MOVES_FOLLOWED_MAX - 1):
            with suppress(release.ChargeMovedError):
                return db.unit(work, on_lost=on_lost)
        return db.unit(work, on_lost=on_lost)
    except Rollback as rollback:
        return rollback.outcome
    except GuardRefused as refused:
        return refusal.explain(db, plan, refused)
    except ChargeConflict:
        assert isinstance(plan.charge, Growth)
        with db.read() as conn:
            # If the other charge has been released since, the caller may try again.
            return _placement(conn, plan.charge) or Busy(plan.charge.node_id)


def _write(conn: Connection, plan: Plan) -> Outcome:
    batch = Batch(conn)
    match plan.charge:
        case Growth():
            return admission.grow(conn, [plan])[0]
        case ReleaseCharges():
            return release.release(conn, plan, plan.charge)
        case SettleMove() | AbortMove():
            return moves.end(conn, plan, plan.charge)
        case SettleCharge():
            assert plan.key is None, "the key would be locked before the node"
            charges.settle(batch, plan.charge.instance_uuid)
    if plan.key is not None:
        idempotency.keep(conn, *plan.key)
    plan_rows.write(batch, plan)
    return Written()


def _resize(db: Database, plan: Plan, wanted: ResizeCharge) -> Outcome:
    for _ in range(REWRITES_FOLLOWED_MAX):
        before = charges.of_instance(db, wanted.instance_uuid)
        growth = resize_charge.based_on(wanted, before)
        outcome = resize_charge.early_result(growth, before) or _apply(db, replace(plan, charge=growth))
        # A refusal counts only if the charge still has the size from which the increase was computed.
        if not isinstance(outcome, Refused) or charges.of_instance(db, wanted.instance_uuid) == before:
            return outcome
    return Busy(wanted.node_id)


def _read_back(conn: Connection, plan: Plan) -> Outcome | None:
    """Return the outcome if the plan is committed. Locking reads wait for a COMMIT that is still running."""
    growth = plan.charge
    if not isinstance(growth, Growth):
        return Written() if plan.operation and operations.LOCK.first(conn, uuid=plan.operation.uuid) else None
    if isinstance(growth, ResizeCharge):
        found = resize_charge.early_result(growth, charges.lock(conn, growth.instance_uuid, "primary"))
        return found if isinstance(found, AlreadyPlaced) else None
    placed = _placement(conn, growth)
    return None if isinstance(growth, RedirectCharge) and placed != AlreadyPlaced(growth.node_id) else placed


def _placement(conn: Connection, growth: Growth) -> AlreadyPlaced | None:
    role = "incoming" if isinstance(growth, ReserveCharge) else "primary"
    held = charges.lock(conn, growth.instance_uuid)
    return next((AlreadyPlaced(charge.node_id) for charge in held if charge.role == role), None)
