"""Booting a guest from a temporary disk (`services/operations/power/rescue.py`)."""

from functools import partial

from fleet.agent.boot import hardware
from fleet.agent.changes import update
from fleet.agent.engine.attempt import OperationAttempt
from fleet.agent.power import end_rescue
from fleet.model.domains.driver_errors import Fault, HypervisorError
from fleet.model.operations.operation import WorkResult
from fleet.services.operations.engine import disk_waits
from fleet.services.operations.power import rescue


def run(attempt: OperationAttempt) -> WorkResult:
    job = attempt.begin(rescue.begin)
    if isinstance(job, WorkResult):
        return job
    spec = job.definition.spec
    if spec is None or spec.boot is None:
        return attempt.call(rescue.failed, job.definition.problem, is_removed=False)
    cancelled = partial(end_rescue.is_cancelled, attempt)
    try:
        attempt.driver.fetch_image(spec.boot, attempt.progress, cancelled)
        attempt.take_slot()
        attempt.fault("worker_before_hypervisor_rescue")
        attempt.renew_lease()
        hardware.boot(attempt, job.boot_spec, partial(attempt.driver.rescue, spec, attempt.start_progress, cancelled))
    except HypervisorError as error:
        waits = attempt.call(disk_waits.wait_for_lock, error.detail) if error.fault is Fault.DISK_LOCKED else None
        if waits is not None:
            return waits
        if error.transient and attempt.may_retry:
            return attempt.retry(error.detail)
        return attempt.call(rescue.failed, error.detail, is_removed=end_rescue.try_removal(attempt, spec.pool))
    attempt.fault("worker_after_hypervisor_rescue")
    result = attempt.settle(rescue.done, attempt.guest())
    update.write_record(attempt.control, attempt.worker.hypervisor_of, attempt.instance_uuid)
    return result
