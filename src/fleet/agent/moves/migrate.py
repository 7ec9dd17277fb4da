"""The steps of a migration: the destination prepares, the source copies, the destination settles, the source cleans.

Each worker checks only its own domains. The source knows whether the guest has left, and the destination whether it has
arrived. So the guest's location is certain even after a lost answer or a crash.
"""

import math
from base64 import b64decode
from contextlib import suppress

from fleet.agent.boot import cdroms, hardware
from fleet.agent.changes import resize, update
from fleet.agent.engine.attempt import OperationAttempt
from fleet.agent.power import sleep
from fleet.hypervisor.contract import MigrationSpec
from fleet.model.console.console_log import ConsolePart
from fleet.model.domains.cpu_features import lacking, missing_features
from fleet.model.domains.domain import DomainState, MigrationEndpoint, StopCause
from fleet.model.domains.driver_errors import Fault, HypervisorError, StorageOffline, refused
from fleet.model.errors import FleetError
from fleet.model.operations.operation import MigrationStep, WorkResult
from fleet.services.operations.moves import finish_migration, migrate
from fleet.services.operations.moves.hardware_moves import STARTED
from fleet.services.operations.moves.migrate import MigrationJob
from fleet.storage.listings import shared_listings
from fleet.telemetry import get_logger, logged_errors

_log = get_logger(__name__)


def run(attempt: OperationAttempt) -> WorkResult:
    job = attempt.begin(migrate.begin, needs_storage=False)
    if isinstance(job, WorkResult):
        result = job
    else:
        steps = {MigrationStep.PREPARE: _prepare, MigrationStep.COPY: _copy, MigrationStep.SETTLE: _settle}
        result = steps[job.step](attempt, job)
    if result in {WorkResult.FAILED, WorkResult.CANCELLED}:
        attempt.worker.remote_fault("worker_after_migration_given_up")
    return result


@shared_listings()
def _prepare(attempt: OperationAttempt, job: MigrationJob) -> WorkResult:
    assert job.definition is not None
    attempt.require_storage()
    if not job.running:  # its source starts a QEMU for the copy, and `receive` replaces the markers
        attempt.require_sole_writer(attempt.leased.pools)
    attempt.fault("worker_before_hypervisor_receive")
    try:
        spec = job.definition.require()
        _require_cpu(attempt, job)
        attempt.fetch_image(spec)
        if job.running or job.sleeping:
            cdroms.fetch_for_running_guest(attempt, spec)
        else:
            cdroms.fetch_or_eject(attempt, spec, math.inf)  # no boot waits, so a slow download costs no CD-ROM
        buffered_disks = attempt.driver.receive(spec, attempt.progress, shared_pools=job.shared_pools)
        if job.needs_variables or attempt.driver.has_local_variables(spec.uuid, spec.pool):
            variables = attempt.call(migrate.variables)
            if isinstance(variables, WorkResult):
                return variables
            attempt.driver.take_in_variables(spec.uuid, b64decode(variables.packed), spec.pool)
    except HypervisorError as error:
        if error.fault is Fault.CANCELLED:
            return attempt.call(migrate.abort, error.detail, cancelled=True)
        if error.transient and attempt.may_retry:
            return attempt.retry(error.detail)
        return attempt.call(migrate.abort, error.detail, occupied=error.fault is Fault.DOMAIN_DIFFERS)
    attempt.fault("worker_after_hypervisor_receive")
    return attempt.call(migrate.prepared, list(buffered_disks))


def _require_cpu(attempt: OperationAttempt, job: MigrationJob) -> None:
    """The guest may have been started, or this host may have changed, since the request was checked."""
    abilities = attempt.driver.abilities() if job.cpu_features else None
    if abilities is not None and (missing := missing_features(job.cpu_features, abilities.cpu_features)):
        raise refused(f"the destination {lacking(missing)}")


def _goes_on_offline(attempt: OperationAttempt, job: MigrationJob) -> bool:
    """False: the storage is online. Raises StorageOffline if the migration can wait for it."""
    try:
        attempt.require_storage()
    except StorageOffline:
        if job.is_urgent or job.may_leave_again:
            return True
        raise
    return False


class _FinishRequest:
    def __init__(self, attempt: OperationAttempt) -> None:
        self._attempt = attempt
        self._seconds = attempt.leased.max_pause_seconds
        self._asked_at = attempt.worker.monotonic()

    def pause_seconds(self) -> int | None:
        attempt = self._attempt
        if attempt.worker.monotonic() - self._asked_at >= attempt.poll_seconds():
            with suppress(FleetError):  # the copy outlives an outage of the API
                self._seconds = attempt.control.call(finish_migration.allowed_pause, attempt.leased)
            self._asked_at = attempt.worker.monotonic()
        return self._seconds


def _copy(attempt: OperationAttempt, job: MigrationJob) -> WorkResult:
    is_offline = _goes_on_offline(attempt, job)
    if job.sleeping and not is_offline:  # libvirt does not move saved memory
        return sleep.restore_first(attempt, job.boot_spec, lambda why: attempt.call(migrate.abort, why))
    attempt.worker.free_slot()  # a copy can take hours, and has its own limit
    attempt.fault("worker_before_hypervisor_migrate")
    # The driver is called even without a destination, because the guest may have left in an earlier attempt.
    spec = MigrationSpec(
        attempt.instance_uuid,
        job.landing or MigrationEndpoint(uri=""),
        running=job.running,
        pools=frozenset(attempt.leased.pools),
        shared_pools=job.shared_pools,
        progress=attempt.progress,
        cancelled=lambda: is_offline or job.landing is None or attempt.cancelled(),
        uefi_code=job.uefi_code,
        secure_code=job.secure_code,
        hardware=job.hardware,
        is_offline=is_offline,
        machine=job.machine,
        shared_cpu=job.shared_cpu,
        keeps_io_thread=job.keeps_io_thread,
        buffered_disks=job.buffered_disks,
        bandwidth_mb=job.bandwidth_mb,
        throttle_seconds=job.throttle_seconds,
        allowed_pause=_FinishRequest(attempt).pause_seconds,
    )
    try:
        if job.must_be_off and (domain := attempt.domain()) and domain.state is DomainState.RUNNING:
            return attempt.call(migrate.abort, STARTED)
        attempt.driver.migrate(spec)
    except HypervisorError as error:
        if error.transient:  # retried without limit: only this node knows whether the guest is still here
            return attempt.retry(error.detail)
        return _not_sent(attempt, job, error)
    attempt.fault("worker_after_hypervisor_migrate")
    if _arrives_held(attempt, job):
        with logged_errors(_log, "guest.not_resumed", instance_id=attempt.instance_uuid):  # `_settle` repeats it
            attempt.control.call(migrate.release_hold, attempt.leased)
    return attempt.call(migrate.sent)


def _arrives_held(attempt: OperationAttempt, job: MigrationJob) -> bool:
    return job.running and not attempt.worker.lockless_pools.isdisjoint(attempt.leased.pools)


def _resume_or_boot(attempt: OperationAttempt, job: MigrationJob) -> None:
    """A source without a receipt may have run the guest after the copy, so the held memory may not fit the disks."""
    uuid = attempt.instance_uuid
    if not job.is_urgent:
        attempt.require_storage()
        with logged_errors(_log, "guest.not_resumed", instance_id=uuid):
            attempt.driver.release_on_receipt(uuid)
    if attempt.driver.is_held(uuid):
        attempt.driver.stop(uuid, force=True)
    domain = attempt.domain()
    if job.is_urgent or domain is None or domain.state is not DomainState.SHUT_OFF:
        return
    attempt.require_sole_writer(attempt.leased.pools)
    hardware.renew_networks(attempt)
    attempt.driver.start(uuid, attempt.progress)


def _not_sent(attempt: OperationAttempt, job: MigrationJob, failure: HypervisorError) -> WorkResult:
    """The domain is still here. That proves that the guest has not left, unless this host has restarted."""
    try:
        causes = [domain.stopped_by for domain in attempt.driver.domains() if domain.uuid == attempt.instance_uuid]
    except HypervisorError as error:
        return attempt.retry(error.detail)
    if job.running and StopCause.HOST in causes:
        return attempt.call(migrate.source_restarted, failure.detail)
    if job.landing is None:
        return attempt.call(migrate.abort, "the destination takes no guests any more")
    is_cancelled = failure.fault is Fault.CANCELLED
    problem = failure.detail
    if job.running and not is_cancelled:  # libvirt reports only what it missed when QEMU had gone
        if StopCause.GUEST in causes:
            problem = "the guest powered off during the migration, so it stays on its node; migrate it again"
        elif StopCause.FORCED in causes:
            problem = "the guest was stopped during the migration, so it stays on its node; migrate it again"
        elif StopCause.CRASHED in causes:
            problem = f"the guest crashed during the migration, so it stays on its node: {failure.detail}"
    return attempt.call(migrate.abort, problem, cancelled=is_cancelled)


def _settle(attempt: OperationAttempt, job: MigrationJob) -> WorkResult:
    driver = attempt.driver
    uuid = attempt.instance_uuid
    try:
        if _arrives_held(attempt, job) and attempt.leased.unconfirmed_source_id is not None:
            _resume_or_boot(attempt, job)
        elif job.running:
            driver.release_hold(uuid)
        if job.running:
            driver.renew_leases(uuid)
    except HypervisorError as error:
        if attempt.may_retry and not job.is_urgent:
            return attempt.retry(error.detail)
        _log.warning("guest.not_resumed", instance_id=uuid, reason=error.detail)  # the watcher reports its state
    is_offline = _goes_on_offline(attempt, job)
    try:
        state = next((domain.state for domain in driver.domains() if domain.uuid == uuid), None)
        if state is DomainState.PAUSED and not job.running:
            driver.stop(uuid, force=True)
    except HypervisorError as error:
        return attempt.retry(error.detail)
    if state is None:
        return attempt.call(migrate.missing)
    if job.boot_spec is not None and not is_offline:
        with logged_errors(_log, "hardware.not_assigned", instance_id=uuid):  # its start tries again
            driver.assign(job.boot_spec.spec)
    with logged_errors(_log, "guests.not_confined", instance_id=uuid):  # the source may not know this node's CPUs
        driver.confine_guests()
    if is_offline:
        return attempt.settle(migrate.arrived, attempt.guest(), is_offline=True)
    with logged_errors(_log, "guest.variables_not_saved", instance_id=uuid):  # before the source removes its own
        driver.save_variables(uuid)
    with logged_errors(_log, "console.left_behind", instance_id=uuid):
        # A simulated guest has no log, and on shared storage the log is here already.
        if driver.abilities() is not None and driver.has_own_copy(uuid):
            log = attempt.call(migrate.console)
            driver.keep_console(uuid, ConsolePart(b64decode(log.content), log.next_offset))
    result = attempt.settle(migrate.arrived, attempt.guest())
    if result is WorkResult.DONE:
        resize.follow_domain(attempt.control, driver, uuid, attempt.leased.node_id)
        update.write_record(attempt.control, attempt.worker.hypervisor_of, uuid)
    return result
