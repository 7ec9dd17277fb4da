"""Starting, stopping and rebooting a guest."""

from contextlib import suppress
from functools import partial
from typing import Final

from fleet.agent.boot import hardware, stale_target
from fleet.agent.changes import resize
from fleet.agent.engine import safeguard
from fleet.agent.engine.attempt import OperationAttempt
from fleet.agent.power import end_rescue, sleep
from fleet.hypervisor.contract import Grace
from fleet.model.domains.domain import DomainState
from fleet.model.domains.driver_errors import Fault, HypervisorError, still_running
from fleet.model.lifecycle import OperationKind
from fleet.model.operations.operation import WorkResult
from fleet.model.operations.operation_params import PowerParams
from fleet.model.operations.progress import ProgressReport
from fleet.model.shutdown import CutCause
from fleet.services.operations.boot.hardware import BootSpec
from fleet.services.operations.engine import disk_waits
from fleet.services.operations.power import power, shutdown
from fleet.services.operations.power.power import PowerJob
from fleet.telemetry import get_logger

_CANNOT_RESUME: Final = frozenset({DomainState.CRASHED, DomainState.SHUTTING_DOWN, DomainState.SHUT_OFF})

_log = get_logger(__name__)


def run(attempt: OperationAttempt) -> WorkResult:
    leased = attempt.leased
    uuid = attempt.instance_uuid
    job = attempt.begin(power.begin, needs_storage=False)
    if isinstance(job, WorkResult):
        return job
    if job.sleeping and not leased.forced:  # a stop needs this too: the memory may hold unwritten data
        attempt.require_storage()
        return sleep.restore_first(
            attempt, job.boot_spec, lambda why: attempt.call(power.failed, why, still_asleep=True)
        )
    if leased.discards_memory:
        try:
            attempt.driver.stop(uuid, force=True)
            if job.redefinition:
                stale_target.redefine(attempt, job.redefinition)
        except HypervisorError as error:  # retried without limit: the next start would use that memory, or that disk
            return attempt.retry(error.detail)
    _require_ready(attempt, job)
    attempt.fault(f"worker_before_hypervisor_{leased.kind}")
    if leased.kind is not OperationKind.START and not leased.forced:
        attempt.worker.free_slot()  # the guest may take up to an hour
        if job.paused:  # only a running guest can save its data
            with suppress(HypervisorError):  # a stop then fails after its timeout, and a reboot is refused
                attempt.driver.resume(uuid)
    grace = Grace(leased.shutdown_seconds, partial(_require_consent, attempt))
    cancelled = partial(_is_cancelled, attempt)
    try:
        if leased.kind is OperationKind.START:
            _start(attempt, job)
        elif leased.kind is OperationKind.STOP:
            attempt.driver.stop(uuid, force=leased.forced, cancelled=cancelled, grace=grace)
        elif leased.forced:
            _cycle_power(attempt, job.boot_spec)
        elif _awaits_start(attempt, job):  # only a new QEMU process reads the new definition
            attempt.driver.stop(uuid, cancelled=cancelled, grace=grace)
            hardware.start(attempt, job.boot_spec)
        else:
            attempt.driver.reboot(uuid, cancelled, grace)
    except HypervisorError as error:
        if error.fault is Fault.STILL_RUNNING:
            attempt.fault("worker_after_shutdown_timeout")
            return attempt.call(shutdown.timed_out)
        # A pool counts a killed QEMU as a client for a while.
        is_after_kill = leased.kind is OperationKind.REBOOT and leased.forced and error.transient
        may_wait = error.fault is Fault.DISK_LOCKED and (leased.kind is OperationKind.START or is_after_kill)
        if may_wait and (waits := attempt.call(disk_waits.wait_for_lock, error.detail)):
            return waits
        if (error.transient or leased.is_after_failure) and attempt.may_retry:
            return attempt.retry(error.detail)
        return attempt.call(power.failed, error.detail)
    attempt.fault(f"worker_after_hypervisor_{leased.kind}")
    return _report(attempt, job)


def _start(attempt: OperationAttempt, job: PowerJob) -> None:
    """A guest that the ledger has as paused boots anew if it has panicked, or if its process has ended."""
    domain = attempt.domain() if job.paused else None
    if domain is not None and domain.state in _CANNOT_RESUME and domain.request.get("interfaces"):
        if domain.state.holds_capacity:
            attempt.driver.stop(attempt.instance_uuid, force=True)  # only a new process reads a new seed
        hardware.renew_networks(attempt)
    if PowerParams.of(attempt.leased.params).from_disc:
        hardware.start_from_cdrom(attempt, job.boot_spec)
    else:
        hardware.start(attempt, job.boot_spec)


def _require_ready(attempt: OperationAttempt, job: PowerJob) -> None:
    if not attempt.leased.is_forced_stop:  # a guest needs its disk even to shut down
        attempt.require_storage()
    if job.follows_host_boot:
        safeguard.require_only_copy(attempt)


def _report(attempt: OperationAttempt, job: PowerJob) -> WorkResult:
    leased = attempt.leased
    if job.sizes:
        resize.follow_domain(attempt.control, attempt.driver, leased.instance_uuid, leased.node_id, during=leased.uuid)
    if job.rescue_pool is not None:
        is_removed = end_rescue.try_removal(attempt, job.rescue_pool)
        return attempt.settle(power.rescue_stopped, attempt.guest(), is_removed=is_removed)
    return attempt.settle(power.done, attempt.guest())


def _is_cancelled(attempt: OperationAttempt) -> bool:
    """A guest may take longer to shut down than the worker's watchdog allows an operation without progress."""
    attempt.worker.progressed(attempt.leased.uuid)
    if not attempt.leased.forced:
        attempt.require_unstalled()  # the guest cannot save its data, so its time must not run out
    return attempt.cancelled()


def _require_consent(attempt: OperationAttempt, cause: CutCause) -> None:
    if not attempt.call(shutdown.may_cut, cause, attempt.lease_seconds):
        raise still_running()
    _log.warning("guest.power_cut", instance_id=attempt.instance_uuid, cause=str(cause))


def _awaits_start(attempt: OperationAttempt, job: PowerJob) -> bool:
    """Whether the guest has a pending resize, an outdated seed, other virtual hardware, or a disk without a port."""
    if job.sizes and job.sizes.is_pending:
        return True
    if job.boot_spec and not attempt.driver.put_virtual_hardware(job.boot_spec.spec):
        return True
    record = job.boot_spec.spec.record if job.boot_spec else None
    if (
        record
        and record.request.get("interfaces")
        and not attempt.driver.change_networks(attempt.instance_uuid, record)
    ):
        return True
    domain = attempt.domain() if job.boot_spec and job.boot_spec.spec.data_disks else None
    return domain is not None and bool(domain.detached_disks)


def _cycle_power(attempt: OperationAttempt, boot_spec: BootSpec | None) -> None:
    """A new process leads out of every state, unlike a reset, and reads the definition of a pending resize."""
    attempt.progress(ProgressReport("powering off"))
    attempt.driver.stop(attempt.instance_uuid, force=True)
    attempt.fault("worker_after_hypervisor_power_off")
    attempt.renew_lease()  # a delete or an evacuation may have come meanwhile
    attempt.progress(ProgressReport("starting"))
    hardware.start(attempt, boot_spec)
