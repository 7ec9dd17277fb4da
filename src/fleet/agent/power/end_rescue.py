"""Shutting a rescue system down, and removing its disk (`services/operations/power/end_rescue.py`)."""

from contextlib import suppress
from functools import partial

from fleet.agent.engine.attempt import OperationAttempt
from fleet.hypervisor.contract import Grace, Hypervisor
from fleet.model.domains.driver_errors import Fault, HypervisorError, StorageOffline, still_running
from fleet.model.guest import Guest
from fleet.model.operations.operation import WorkResult
from fleet.model.shutdown import CutCause
from fleet.services.base.calls import ControlPlane
from fleet.services.operations.power import end_rescue


def request_if_needed(control: ControlPlane, driver: Hypervisor, guest: Guest) -> bool:
    """False: the guest has no rescue, or its rescue goes on."""
    if guest.rescue is None or (not guest.rescue.is_over and driver.is_in_rescue(guest.uuid)):
        return False
    control.call(end_rescue.report_ended, guest.node_id, guest.uuid, guest.updated_at_us)
    return True


def run(attempt: OperationAttempt) -> WorkResult:
    uuid = attempt.instance_uuid
    job = attempt.begin(end_rescue.begin)
    if isinstance(job, WorkResult):
        return job
    is_off = False
    try:
        if attempt.driver.is_in_rescue(uuid):  # it may have the guest's file systems mounted
            attempt.driver.resume(uuid)
            grace = Grace(job.shutdown_seconds, partial(_require_consent, job))
            attempt.driver.stop(uuid, cancelled=partial(is_cancelled, attempt), grace=grace)
        domain = attempt.domain()
        is_off = domain is not None and not domain.state.holds_capacity
        attempt.fault("worker_before_hypervisor_end_rescue")
        attempt.renew_lease()  # without it, the disk may be that of a later rescue
        attempt.driver.remove_rescue(uuid, job.pool)
    except HypervisorError as error:
        if error.fault is Fault.STILL_RUNNING:
            return attempt.call(end_rescue.timed_out)
        if error.transient and attempt.may_retry:
            return attempt.retry(error.detail)
        return attempt.call(end_rescue.failed, error.detail, is_off=is_off)
    attempt.fault("worker_after_hypervisor_end_rescue")
    return attempt.settle(end_rescue.done, attempt.guest(), is_off=is_off)


def _require_consent(job: end_rescue.EndJob, cause: CutCause) -> None:
    if cause is CutCause.TIMEOUT and not job.may_cut:
        raise still_running()


def try_removal(attempt: OperationAttempt, pool: str) -> bool:
    """For an operation that must end either way. False: an `end_rescue` has to follow."""
    with suppress(HypervisorError, StorageOffline):
        attempt.require_storage()
        attempt.renew_lease()
        attempt.driver.remove_rescue(attempt.instance_uuid, pool)
        return True
    return False


def is_cancelled(attempt: OperationAttempt) -> bool:
    """A driver asks only while it waits, and a guest can take minutes."""
    attempt.worker.free_slot()
    attempt.worker.progressed(attempt.leased.uuid)
    attempt.require_unstalled()  # the guest stands still, so its time must not run out
    return attempt.cancelled()
