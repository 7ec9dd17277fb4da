"""Inserting or ejecting a CD-ROM on its guest's node. `services/operations/changes/change_cdrom.py` has the steps."""

from fleet.agent.boot import cdroms
from fleet.agent.changes import update
from fleet.agent.engine.attempt import OperationAttempt
from fleet.agent.power import sleep
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.domains.driver_errors import HypervisorError
from fleet.model.operations.operation import CHANGING_STEP, WorkResult
from fleet.model.operations.operation_params import CdromParams
from fleet.services.operations.changes import change_cdrom


def run(attempt: OperationAttempt) -> WorkResult:
    job = attempt.begin(change_cdrom.begin)
    if isinstance(job, WorkResult):
        return job
    if job.sleeping:  # its saved memory knows the old CD-ROM
        return sleep.restore_first(attempt, job.boot_spec, lambda why: attempt.call(change_cdrom.failed, why))
    result = _change(attempt, job.spec, CdromParams.of(attempt.leased.params).drive)
    update.write_record(attempt.control, attempt.worker.hypervisor_of, attempt.instance_uuid)
    return result


def _change(attempt: OperationAttempt, spec: DomainSpec, drive: int) -> WorkResult:
    try:
        if attempt.leased.step != CHANGING_STEP:  # otherwise no cancel may end it, and the node has had the CD-ROM
            cdroms.fetch(attempt, spec.cdrom_in(drive))
        ended = attempt.call(change_cdrom.changing, attempt.lease_seconds)
        if ended is not None:
            return ended
        attempt.fault("worker_before_hypervisor_change_cdrom")
        attempt.renew_lease()
        has_drives = attempt.driver.change_cdrom(spec, drive)
    except HypervisorError as error:
        if error.transient and attempt.may_retry:
            return attempt.retry(error.detail)
        return attempt.call(change_cdrom.failed, error.detail)
    attempt.fault("worker_after_hypervisor_change_cdrom")
    return attempt.settle(change_cdrom.done, needs_restart=not has_drives)
