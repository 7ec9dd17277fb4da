"""Giving a guest the disks of a snapshot: in place of its own, or before it is created or evacuated."""

from collections.abc import Callable
from functools import partial

from fleet.agent.changes import update
from fleet.agent.engine import safeguard
from fleet.agent.engine.attempt import OperationAttempt
from fleet.agent.snapshots.stored_disks import disk_source
from fleet.hypervisor.contract import DiskSource
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.domains.driver_errors import Fault, HypervisorError, refused
from fleet.model.operations.operation import REPLACING_STEP, WorkResult
from fleet.model.operations.progress import never
from fleet.services.operations.engine.definition import Definition
from fleet.services.operations.snapshots import restore
from fleet.telemetry import get_logger, logged_errors

_log = get_logger(__name__)


def run(attempt: OperationAttempt) -> WorkResult:
    job = attempt.begin(restore.begin)
    if isinstance(job, WorkResult):
        return job
    result = _replace_disks(attempt, job)
    update.write_record(attempt.control, attempt.worker.hypervisor_of, attempt.instance_uuid)
    return result


def _replace_disks(attempt: OperationAttempt, job: restore.RestoreJob) -> WorkResult:
    is_in_doubt = attempt.leased.step == REPLACING_STEP
    try:
        has_domain = safeguard.require_current(attempt)
        spec = job.definition.require()
        safeguard.require_sole_user(attempt, spec.pools, has_domain=has_domain)
        cancelled = never if is_in_doubt else attempt.cancelled
        with disk_source(attempt, job.definition, partial(_mark_replacing, attempt)) as source:
            if not is_in_doubt:
                _require_added_disks_absent(attempt, source)
            attempt.fault("worker_before_hypervisor_replace_disk")
            attempt.worker.free_slot()
            attempt.driver.install_disk(spec, source, attempt.progress, cancelled, replaces=True)
    except HypervisorError as error:
        if error.transient and attempt.may_retry:
            return attempt.retry(error.detail)
        with logged_errors(_log, "snapshot.copy_left", instance_id=attempt.instance_uuid, node=attempt.leased.node):
            attempt.driver.discard_copy(attempt.instance_uuid)
        if error.fault in {Fault.TIMED_OUT, Fault.UNREACHABLE} and not error.by_request:  # it may have taken effect
            is_in_doubt = True
        if error.fault is Fault.UNFINISHED:  # the node completes it later
            is_in_doubt = True
        return attempt.call(restore.failed, error.detail, attempt.guest(), is_in_doubt=is_in_doubt)
    attempt.fault("worker_after_hypervisor_replace_disk")
    # A snapshot before the next start saves what the domain has; that start repeats this.
    if job.changes_virtual_hardware:
        with logged_errors(_log, "guest.hardware_not_restored", instance_id=attempt.instance_uuid):
            attempt.driver.put_virtual_hardware(spec)
    return attempt.settle(restore.done, attempt.guest())


def _require_added_disks_absent(attempt: OperationAttempt, source: DiskSource) -> None:
    """A restored ledger can lack a disk of the domain. The restore would overwrite it, and announce it as added."""
    before = attempt.leased.disks_before
    if before is None:
        return
    domain = attempt.domain()
    for disk in domain.data_disks if domain else ():
        if disk.name in source.disks and disk.name not in before.sizes_gb:
            raise refused(f"the domain has a disk {disk.name} that the ledger lacks; see `fleet ctl audit-domains`")


def _mark_replacing(attempt: OperationAttempt) -> None:
    attempt.call(restore.replacing, attempt.lease_seconds)
    attempt.fault("worker_after_restore_mark")


def install_for_create(
    attempt: OperationAttempt, spec: DomainSpec, definition: Definition, before_swap: Callable[[], None] | None = None
) -> None:
    """Download the disks of a future domain, if it has a snapshot. The operation has no slot meanwhile."""
    if definition.snapshot is None:
        return
    attempt.worker.free_slot()
    with disk_source(attempt, definition, before_swap or attempt.renew_lease) as source:
        attempt.driver.install_disk(spec, source, attempt.progress, attempt.cancelled)
    attempt.fault("worker_after_hypervisor_install_disk")
    attempt.take_slot()
    attempt.renew_lease()
