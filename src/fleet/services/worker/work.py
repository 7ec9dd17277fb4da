"""Running one operation: lease it, call the hypervisor, commit the result.

Every step is idempotent. If the worker dies, its lease expires and the sweeper wakes the operation for another attempt.
A create with an unknown outcome keeps its charge and its node until that node proves whether the domain exists.
"""

from typing import Final

from fleet.hypervisor.contract import Fault, HypervisorError
from fleet.ledger.records import evacuation, operations
from fleet.model.errors import FencedOff
from fleet.model.lifecycle import OperationKind
from fleet.services.node_api import creates, deletes, leases, power
from fleet.services.node_api.leases import CREATING_STEP, WorkResult, current_kind
from fleet.services.worker import evacuation_work, fork_work, migration_work, resize_work, sleep_work
from fleet.services.worker.attempt import OperationAttempt, WorkerContext
from fleet.services.worker.preflight import preflight
from fleet.telemetry import get_logger, logged_errors

_log = get_logger(__name__)


def carry_out(worker: WorkerContext, operation_uuid: str) -> WorkResult:
    worker.fault("worker_after_take")
    worker.heartbeat.renew(operation_uuid)  # after an outage, an attempt may still run here with an expired lease
    seconds = worker.heartbeat.seconds
    leased = worker.control.call(leases.take, operation_uuid, worker.owner, seconds, worker.node, list(_HANDLERS))
    if leased is None:
        return WorkResult.NOT_TAKEN
    worker.fault("worker_after_lease")
    worker.heartbeat.held.add(leased)
    try:
        result = _HANDLERS[current_kind(leased)](OperationAttempt(worker, leased))
    except FencedOff:
        result = WorkResult.LEASE_LOST
    finally:
        worker.heartbeat.held.discard(leased)
    ids = {"operation_id": leased.uuid, "instance_id": leased.instance_uuid, "node": leased.node}
    _log.info("operation.attempted", **ids, kind=str(leased.kind), attempt=leased.attempts, outcome=str(result))
    return result


def _create(attempt: OperationAttempt) -> WorkResult:
    leased, job = attempt.leased, attempt.call(creates.begin)
    if isinstance(job, WorkResult):
        return job
    if leased.attempts > leased.attempts_max:
        return _give_up(attempt, f"{leased.attempts_max} attempts ended without an answer")
    if (spec := job.definition.spec) is None:
        return _give_up(attempt, job.definition.problem)
    # The instance must also stay if an earlier attempt may have created its domain.
    unfit = None if job.pinned or leased.step.startswith(CREATING_STEP) else preflight(attempt, job)
    attempt.fault("worker_after_preflight")
    if unfit and attempt.call(creates.decline, unfit.reason, unfit.figures):
        attempt.worker.remote_fault("worker_after_redirect")
        return WorkResult.REDIRECTED
    attempt.call(leases.mark_creating, attempt.lease_seconds)
    attempt.fault("worker_before_hypervisor_create")
    try:
        attempt.driver.create(spec, attempt.progress)
    except HypervisorError as error:
        attempt.call(creates.count_failure, error.detail)
        # After a timeout, the domain may still appear although the node does not list it yet.
        may_leave = not job.pinned and error.fault is not Fault.TIMED_OUT and attempt.domain_exists() is False
        if may_leave and attempt.call(creates.decline, f"hypervisor_{error.fault}"):
            attempt.worker.remote_fault("worker_after_redirect")
            return WorkResult.REDIRECTED
        return attempt.retry(error.detail) if error.transient and attempt.may_retry else _give_up(attempt, error.detail)
    attempt.fault("worker_after_hypervisor_create")
    try:
        return attempt.settle(creates.done, attempt.guest())
    except FencedOff:
        # Remove the domain if the instance was redirected or given up in the meantime.
        with logged_errors(_log, "domain.left_over", instance_id=spec.uuid, node=leased.node):
            if leftover := attempt.control.call(deletes.leftover, leased.node_id, spec.uuid):
                attempt.driver.delete(spec.uuid, keep_disks=leftover.disk_in_use)
        raise


def _give_up(attempt: OperationAttempt, error: str) -> WorkResult:
    """End a create without another attempt."""
    if exists := attempt.domain_exists():
        return attempt.settle(creates.done, attempt.guest(), after_error=True)
    return attempt.call(creates.failed, error, is_absent=exists is False)


def _delete(attempt: OperationAttempt) -> WorkResult:
    leased, uuid = attempt.leased, attempt.instance_uuid
    if result := attempt.call(deletes.begin):
        return result
    if leased.others:  # ending them took time
        attempt.renew_lease()
    attempt.fault("worker_before_hypervisor_delete")
    try:
        kept = attempt.driver.delete_adopted_disks(uuid) if leased.step == operations.DELETE_DISKS else {}
        attempt.driver.delete(uuid, keep_disks=leased.step == operations.KEEP_DISKS or bool(kept))
    except HypervisorError as error:
        if error.transient or attempt.may_retry:
            return attempt.retry(error.detail)
        return attempt.call(deletes.failed, error.detail)
    attempt.fault("worker_after_hypervisor_delete")
    return attempt.settle(deletes.done, kept)


def _power(attempt: OperationAttempt) -> WorkResult:
    leased, uuid, job = attempt.leased, attempt.instance_uuid, attempt.call(power.begin)
    if isinstance(job, WorkResult):
        return job
    if job.sleeping and not leased.forced:  # a stop needs this too: the memory may hold unwritten data
        return sleep_work.restore_first(attempt, lambda why: attempt.call(power.failed, why, still_asleep=True))
    attempt.renew_lease()
    if evacuation.STALE_MEMORY in leased.params:
        try:
            attempt.driver.stop(uuid, force=True)
        except HypervisorError as error:  # retried without limit: the next start would restore that memory
            return attempt.retry(error.detail)
    attempt.fault(f"worker_before_hypervisor_{leased.kind}")
    try:
        if leased.kind is OperationKind.START:
            attempt.driver.start(uuid)
        elif leased.kind is OperationKind.STOP:
            attempt.driver.stop(uuid, force=leased.forced)
        elif job.sizes and job.sizes.is_pending:  # only a new QEMU process reads the new definition
            attempt.driver.stop(uuid)
            attempt.driver.start(uuid)
        else:
            attempt.driver.reboot(uuid)
    except HypervisorError as error:
        if (error.transient or leased.step == operations.AFTER_RESTART) and attempt.may_retry:
            return attempt.retry(error.detail)
        return attempt.call(power.failed, error.detail)
    attempt.fault(f"worker_after_hypervisor_{leased.kind}")
    if job.sizes:
        resize_work.follow_domain(attempt.control, attempt.driver, uuid, leased.node_id, during=leased.uuid)
    return attempt.settle(power.done, attempt.guest())


_HANDLERS: Final = {
    OperationKind.CREATE: _create,
    OperationKind.FORK: fork_work.fork,
    OperationKind.SLEEP: sleep_work.sleep,
    OperationKind.DELETE: _delete,
    OperationKind.START: _power,
    OperationKind.STOP: _power,
    OperationKind.REBOOT: _power,
    OperationKind.RESIZE: resize_work.resize,
    OperationKind.EVACUATE: evacuation_work.evacuate,
    OperationKind.MIGRATE: migration_work.migrate,
    OperationKind.CLEAN: migration_work.clean,
}
