"""Carrying one operation out: lease, look, act on the hypervisor, settle. Every step may be repeated by anybody.

    lease ─ preflight ─ hypervisor.create ─ settle.created         a create
    lease ─ hypervisor.delete ─ settle.deleted                     a delete
    lease ─ hypervisor.start, stop or reboot ─ settle.powered      a start, a stop, a reboot

Dies between two steps: the lease runs out, the sweeper wakes the operation, the next attempt repeats what was done (the
driver's verbs and the settling are idempotent by uuid) and goes on. A worker that lost its lease finds out at its next
write and stops. A create whose outcome is unknown keeps its charge, and its node, until that node proves presence or
absence.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final, Protocol

from fleet.hypervisor.contract import Fault, HypervisorError
from fleet.ledger.apply import apply
from fleet.ledger.capacity import charges
from fleet.ledger.plan import Plan
from fleet.ledger.records import instances, migration, operations
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.ledger.records.operations import Cancelling, Ending, LeasedOperation, OperationChange, OperationView
from fleet.model.lifecycle import InstanceState, OperationKind, OperationState
from fleet.queue.jobs import WakeUp
from fleet.services.scheduling.redirect import redirect
from fleet.services.worker import migration_work, settle
from fleet.services.worker.preflight import preflight
from fleet.services.worker.worker_context import (
    RETRY_SECONDS_MAX,
    LeaseLost,
    Outcome,
    Presence,
    WorkerContext,
    driver_of,
    end,
    guest_facts,
    must,
    presence_of,
    retry,
    retry_seconds,
    spec_of,
    teller,
    wait_for_others,
    write,
)
from fleet.telemetry import get_logger

# A node that stays away for days must not need an operator afterwards: its deletes wait, with long pauses.
DELETE_RETRY_SECONDS_MAX: Final = 300.0
CREATING_STEP: Final = "hypervisor_create"

_log = get_logger(__name__)


_ENDS: Final = frozenset({Outcome.DONE, Outcome.FAILED, Outcome.CANCELLED})


class _Handler(Protocol):
    def __call__(self, shop: WorkerContext, leased: LeasedOperation) -> Outcome: ...


def carry_out(shop: WorkerContext, operation_uuid: str) -> Outcome:
    """Take the operation, if nobody has it, and carry it out.

    Raises:
        DatabaseUnavailable: the lease runs out by itself; the operation is woken again.
    """
    shop.context.fault("worker_after_take")
    leased = operations.lease(shop.database, operation_uuid, shop.owner, shop.heartbeat.seconds, node=shop.node)
    if leased is None:
        return Outcome.NOT_TAKEN
    shop.context.fault("worker_after_lease")
    with shop.heartbeat.keeping(leased):
        try:
            outcome = _HANDLERS.get(leased.kind, _unknown_kind)(shop, leased)
        except LeaseLost:
            outcome = Outcome.LEASE_LOST
    # No operation waits behind a delete: it ends the others first.
    if outcome in _ENDS and leased.kind is not OperationKind.DELETE:
        for following in operations.next_of(shop.database, leased.instance_uuid):
            shop.context.wake(WakeUp(**following))
    _log.info(
        "operation.attempted",
        operation_id=leased.uuid,
        kind=str(leased.kind),
        instance_id=leased.instance_uuid,
        node=leased.node,
        attempt=leased.attempts,
        outcome=str(outcome),
    )
    return outcome


def _create(shop: WorkerContext, leased: LeasedOperation) -> Outcome:
    instance = instances.get(shop.database, leased.instance_uuid)
    if instance is None or instance.state in {InstanceState.DELETING, InstanceState.DELETED}:
        return end(shop, leased, OperationState.CANCELLED, "its instance is being deleted")
    if instance.state is InstanceState.ERROR and not _revive(shop, leased):
        return end(shop, leased, OperationState.FAILED, "its charge was given back; create a new instance")
    if leased.attempts > leased.attempts_max:
        return _give_up(shop, leased, f"{leased.attempts_max} attempts ended without an answer")
    try:
        spec = spec_of(shop, leased, instance)
    except HypervisorError as error:
        return _give_up(shop, leased, error.detail)
    # A pinned instance stays on its node, and so does one whose domain an earlier attempt may have made.
    stays = leased.step.startswith(CREATING_STEP) or (instance.request.get("placement") or {}).get("node")
    unfit = None if stays else preflight(shop, leased, spec)
    shop.context.fault("worker_after_preflight")
    if unfit and redirect(shop.context, leased, unfit.reason, unfit.figures) is not None:
        if error_text := unfit.figures.get("error"):
            _count_failure(shop, leased, error_text)
        return Outcome.REDIRECTED
    # Under this number nobody else acts; from here on the domain may exist.
    must(operations.step(shop.database, leased, f"{CREATING_STEP}:{leased.number}", shop.heartbeat.seconds))
    shop.context.fault("worker_before_hypervisor_create")
    try:
        driver_of(shop, leased).create(spec, teller(shop, leased))
    except HypervisorError as error:
        return _create_failed(shop, leased, instance, error)
    shop.context.fault("worker_after_hypervisor_create")
    try:
        outcome = _settle_create(shop, leased)
    except LeaseLost:
        _take_back(shop, leased)
        raise
    shop.context.failing.worked(leased.node_id)
    return outcome


def _take_back(shop: WorkerContext, leased: LeasedOperation) -> None:
    """Delete what this worker made too late: meanwhile its instance went to another node, or was given up."""
    if any(charge.node_id == leased.node_id for charge in charges.of_instance(shop.database, leased.instance_uuid)):
        return
    shared = migration.sees_disk(shop.database, leased.instance_uuid, leased.node_id)
    try:
        driver_of(shop, leased).delete(leased.instance_uuid, keep_disks=shared)
    except HypervisorError as error:
        _log.warning("domain.left_over", instance_id=leased.instance_uuid, node=leased.node, reason=error.detail)


def _count_failure(shop: WorkerContext, leased: LeasedOperation, error: str) -> None:
    cordon_after = shop.context.configuration().node_failures_cordon
    shop.context.failing.failed(leased.node_id, leased.node or "", error, cordon_after)


def _create_failed(
    shop: WorkerContext, leased: LeasedOperation, instance: InstanceView, error: HypervisorError
) -> Outcome:
    """The driver did not make it: go elsewhere if the node proves that nothing is there, else try again or give up."""
    _count_failure(shop, leased, error.detail)
    pinned = (instance.request.get("placement") or {}).get("node")
    # What timed out may still be made, a moment after the node said that nothing is there.
    may_leave = not pinned and error.fault is not Fault.TIMED_OUT and presence_of(shop, leased) is Presence.ABSENT
    if may_leave and redirect(shop.context, leased, f"hypervisor_{error.fault}") is not None:
        return Outcome.REDIRECTED
    if error.transient and leased.attempts < leased.attempts_max:
        return retry(shop, leased, error.detail, retry_seconds(leased.attempts))
    return _give_up(shop, leased, error.detail)


def _settle_create(shop: WorkerContext, leased: LeasedOperation) -> Outcome:
    plan = settle.created(leased, guest_facts(shop, leased))
    if not settle.write(shop.database, leased, plan):
        # Its instance is being deleted already: only the operation ends.
        write(shop, leased, replace(plan, changes=plan.changes[-1:], events=()))
    shop.context.fault("worker_after_settle")
    return Outcome.DONE


def _give_up(shop: WorkerContext, leased: LeasedOperation, error: str) -> Outcome:
    """End a create that is not tried again. Its charge goes back only when the node proves that nothing is there."""
    presence = presence_of(shop, leased)
    if presence is Presence.PRESENT:
        return _settle_create(shop, leased)
    write(shop, leased, settle.not_created(leased, error, is_absent=presence is Presence.ABSENT))
    return Outcome.FAILED


def _revive(shop: WorkerContext, leased: LeasedOperation) -> bool:
    """An operator's retry of a failed create: only while its charge still stands on the node."""
    with shop.database.read() as conn:
        if operations.charged_node(conn, leased.instance_uuid) != leased.node_id:
            return False
    again = InstanceChange(
        uuid=leased.instance_uuid, states={InstanceState.ERROR}, to_state=InstanceState.CREATING, optional=True
    )
    apply(shop.database, [Plan(changes=(again,))])
    return True


def _delete(shop: WorkerContext, leased: LeasedOperation) -> Outcome:
    charged = leased.charged_node_id
    if leased.others:
        if not _stop_others(shop, leased):
            return wait_for_others(shop, leased)
        must(operations.heartbeat(shop.database, leased, shop.heartbeat.seconds))
        with shop.database.read() as conn:
            charged = operations.charged_node(conn, leased.instance_uuid)
    if charged not in {None, leased.node_id}:
        return _follow(shop, leased, charged)
    shop.context.fault("worker_before_hypervisor_delete")
    try:
        driver = driver_of(shop, leased)
        kept = driver.delete_adopted_disks(leased.instance_uuid) if leased.step == operations.DELETE_DISKS else {}
        driver.delete(leased.instance_uuid, keep_disks=leased.step == operations.KEEP_DISKS or bool(kept))
    except HypervisorError as error:
        if error.transient or leased.attempts < leased.attempts_max:
            return retry(shop, leased, error.detail, retry_seconds(leased.attempts, DELETE_RETRY_SECONDS_MAX))
        return end(shop, leased, OperationState.FAILED, error.detail)
    shop.context.fault("worker_after_hypervisor_delete")
    told = Event("instance", leased.instance_uuid, "disks were not deleted", {"disks": kept}, "warning")
    write(shop, leased, replace(settle.deleted(leased), events=(told,) if kept else ()))
    shop.context.fault("worker_after_settle_delete")
    return Outcome.DONE


def _stop_others(shop: WorkerContext, leased: LeasedOperation) -> bool:
    """End what else is planned for the instance; False while a worker has it in hand and could still make a domain."""
    others = _others(shop, leased)
    apply(shop.database, [Plan(changes=(_end_of(other),)) for other in others])
    return not (others and _others(shop, leased))


def _others(shop: WorkerContext, leased: LeasedOperation) -> list[OperationView]:
    with shop.database.read() as conn:
        planned = operations.unfinished(conn, leased.instance_uuid)
    return [other for other in planned if other.kind is not OperationKind.DELETE]


def _follow(shop: WorkerContext, leased: LeasedOperation, node_id: int) -> Outcome:
    """Hand the operation to where the instance is by now: it was asked for while a node was chosen, or it moved."""
    followed = OperationChange(leased=leased, state=OperationState.PENDING, node_id=node_id)
    write(shop, leased, Plan(changes=(followed,)))
    shop.context.wake(WakeUp(leased.uuid, node_id, leased.number))
    return Outcome.REDIRECTED


def _end_of(other: OperationView) -> Ending | Cancelling:
    """Return the end of what a delete makes pointless."""
    if other.kind is OperationKind.MIGRATE:
        return Cancelling(other.uuid)  # its workers know where the guest is
    # A stop may wait a minute for its guest; it does no harm to a domain that is being deleted.
    return Ending(other.uuid, "its instance is being deleted", overtakes=other.kind is OperationKind.STOP)


def _power(shop: WorkerContext, leased: LeasedOperation) -> Outcome:
    """Start, stop or restart the guest."""
    with shop.database.read() as conn:
        first = operations.unfinished(conn, leased.instance_uuid)[:1]
    # Read after its operations: a create that has ended left its state behind.
    instance = instances.get(shop.database, leased.instance_uuid)
    if instance is None or instance.state in {InstanceState.DELETING, InstanceState.DELETED}:
        return end(shop, leased, OperationState.CANCELLED, "its instance is being deleted")
    if first and first[0].uuid != leased.uuid:
        return wait_for_others(shop, leased)
    if instance.state not in {InstanceState.RUNNING, InstanceState.STOPPED} or instance.node_id is None:
        return end(shop, leased, OperationState.FAILED, f"its instance is in state {instance.state}")
    if instance.node_id != leased.node_id:
        return _follow(shop, leased, instance.node_id)
    must(operations.heartbeat(shop.database, leased, shop.heartbeat.seconds))
    shop.context.fault(f"worker_before_hypervisor_{leased.kind}")
    try:
        driver = driver_of(shop, leased)
        if leased.kind is OperationKind.START:
            driver.start(leased.instance_uuid)
        elif leased.kind is OperationKind.STOP:
            driver.stop(leased.instance_uuid, force=leased.step == operations.FORCED)
        else:
            driver.reboot(leased.instance_uuid)
    except HypervisorError as error:
        may_pass = error.transient or leased.step == operations.AFTER_RESTART
        if may_pass and leased.attempts < leased.attempts_max:
            return retry(shop, leased, error.detail, retry_seconds(leased.attempts))
        return end(
            shop, leased, OperationState.FAILED, error.detail, of_instance=leased.kind is not OperationKind.REBOOT
        )
    shop.context.fault(f"worker_after_hypervisor_{leased.kind}")
    write(shop, leased, settle.powered(leased, guest_facts(shop, leased)))
    shop.context.fault(f"worker_after_settle_{leased.kind}")
    return Outcome.DONE


def _unknown_kind(shop: WorkerContext, leased: LeasedOperation) -> Outcome:
    """An operation of a newer version: it waits for a worker that knows it."""
    retry(shop, leased, f"this worker does not know operations of kind {leased.kind}", RETRY_SECONDS_MAX)
    return Outcome.WAITS


_HANDLERS: Final[dict[OperationKind, _Handler]] = {
    OperationKind.CREATE: _create,
    OperationKind.DELETE: _delete,
    OperationKind.START: _power,
    OperationKind.STOP: _power,
    OperationKind.REBOOT: _power,
    OperationKind.MIGRATE: migration_work.migrate,
    OperationKind.CLEAN: migration_work.clean,
}
