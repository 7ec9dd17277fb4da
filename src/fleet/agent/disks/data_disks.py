"""Adding, growing and removing a data disk on its node. `operations/disks/data_disks.py` has the table of steps."""

from contextlib import suppress

from fleet.agent.changes import resize, update
from fleet.agent.engine import safeguard
from fleet.agent.engine.attempt import OperationAttempt
from fleet.agent.power import sleep
from fleet.model.disks import Disk
from fleet.model.domains.driver_errors import Fault, HypervisorError, refused
from fleet.model.lifecycle import OperationKind
from fleet.model.operations.operation import CHANGING_STEP, WorkResult
from fleet.model.operations.progress import ProgressReport, never
from fleet.model.storage.disk_change import DiskChange
from fleet.services.operations.disks import data_disks
from fleet.services.operations.disks.data_disks import DiskJob


def run(attempt: OperationAttempt) -> WorkResult:
    job = attempt.begin(data_disks.begin, needs_storage=False)
    if isinstance(job, WorkResult):
        return job
    needs_qemu = job.running or job.sleeping
    attempt.require_storage(only_deletes=attempt.leased.kind is OperationKind.REMOVE_DISK and not needs_qemu)
    if job.sleeping:  # its saved memory has the old devices
        return sleep.restore_first(attempt, job.boot_spec, lambda why: attempt.call(data_disks.failed, why))
    result = _carry_out(attempt, job, DiskChange.of(attempt.leased.params))
    update.write_record(attempt.control, attempt.worker.hypervisor_of, attempt.instance_uuid)
    return result


def _carry_out(attempt: OperationAttempt, job: DiskJob, change: DiskChange) -> WorkResult:
    kind = attempt.leased.kind
    has_begun = attempt.leased.step == CHANGING_STEP
    try:
        safeguard.require_safe(attempt)
        _prepare(attempt, job, change.disk)
        ended = attempt.call(data_disks.changing, attempt.lease_seconds)
        if ended is not None:
            return ended
        has_begun = True
        attempt.fault(f"worker_before_hypervisor_{kind}")
        attempt.renew_lease()
        needs_restart = _change_file(attempt, change.disk)
    except HypervisorError as error:
        if error.transient and attempt.may_retry:
            return attempt.retry(error.detail)
        # A call that has timed out may still take effect.
        is_unchanged = has_begun and error.fault is not Fault.TIMED_OUT and _take_back(attempt, change)
        return attempt.call(data_disks.failed, error.detail, is_unchanged=is_unchanged)
    attempt.fault(f"worker_after_hypervisor_{kind}")
    return attempt.settle(data_disks.done, attempt.guest(), needs_restart=needs_restart)


def _prepare(attempt: OperationAttempt, job: DiskJob, disk: Disk) -> None:
    """Do what changes no file."""
    kind = attempt.leased.kind
    is_repeat = attempt.leased.step == CHANGING_STEP
    if kind is OperationKind.REMOVE_DISK:
        attempt.progress(ProgressReport("waiting for the guest to release the disk"))
        attempt.worker.free_slot()
        attempt.driver.release_disk(attempt.instance_uuid, disk.name, never if is_repeat else attempt.cancelled)
        attempt.fault("worker_after_hypervisor_release_disk")
    elif kind is OperationKind.RESIZE_DISK and job.running:
        resize.keep_restart(attempt, job.boot_spec, [disk])
    elif kind is OperationKind.ADD_DISK and not is_repeat and _is_defined(attempt, disk):
        raise refused(f"the domain has a disk {disk.name} that the ledger lacks; see `fleet ctl audit-domains`")


def _change_file(attempt: OperationAttempt, disk: Disk) -> bool:
    """True: the running guest gets the disk only at its next start."""
    uuid = attempt.instance_uuid
    if attempt.leased.kind is OperationKind.ADD_DISK:
        return not attempt.driver.add_disk(uuid, disk)
    if attempt.leased.kind is OperationKind.RESIZE_DISK:
        attempt.driver.grow_disk(uuid, disk.name, disk.size_gb)
    else:
        attempt.driver.delete_disk(uuid, disk)
    return False


def _take_back(attempt: OperationAttempt, change: DiskChange) -> bool:
    """Remove a new disk that the guest has never had. Return whether the disk is as it was before the request."""
    uuid = attempt.instance_uuid
    with suppress(HypervisorError):
        if change.previous_size_gb is not None:
            size_gb = attempt.driver.disk_sizes().get(uuid, {}).get(change.disk.name)
            return size_gb in {0, change.previous_size_gb}  # no change takes the file of a disk that is still defined
        may_hold_data = attempt.leased.step == CHANGING_STEP and _is_defined(attempt, change.disk)
        if not may_hold_data:
            safeguard.require_safe(attempt)
            attempt.renew_lease()
            attempt.driver.delete_disk(uuid, change.disk)  # refused if the guest has it
            return True
    return False


def _is_defined(attempt: OperationAttempt, disk: Disk) -> bool:
    domain = attempt.domain()
    return domain is not None and domain.disk_named(disk.name) is not None
