"""Bringing a lost instance up on another node.

The instance stays lost and charged on both nodes until its new domain exists. The move is aborted only if that domain
is known to be absent, because the old node may start the guest again afterwards.

Shared storage keeps the dead host's locks until its lease ends. The start is repeated until QEMU gets them.
"""

from fleet.agent import resize, restore, update
from fleet.agent.attempt import OperationAttempt
from fleet.hypervisor.contract import Fault, HypervisorError
from fleet.model.operation import CREATING_STEP, EvacuationMethod, WorkResult
from fleet.services.operations import disk_waits, evacuate, held_operation


def run(attempt: OperationAttempt) -> WorkResult:
    leased = attempt.leased
    job = attempt.begin(evacuate.begin, needs_storage=False)
    if isinstance(job, WorkResult):
        return job
    has_begun = leased.step == CREATING_STEP
    if job.interruption and (not has_begun or attempt.domain_exists() is False):
        return attempt.call(evacuate.abort, job.interruption, has_begun=has_begun)
    attempt.worker.require_storage()
    try:
        spec = job.definition.require()
        if not has_begun:
            attempt.fetch_image(spec)
            # An unfinished create may or may not have left a disk.
            if not (job.shared and leased.params["method"] == EvacuationMethod.CREATE):
                attempt.driver.receive(spec, attempt.progress, shared_pools=job.shared_pools)
            attempt.call(held_operation.mark_creating, attempt.lease_seconds)
            has_begun = True
        restore.install_for_create(attempt, spec, job.definition.snapshot)
        attempt.fault("worker_before_hypervisor_evacuate")
        attempt.driver.create(spec, attempt.progress)
    except HypervisorError as error:
        is_unknown = has_begun and (error.fault is Fault.TIMED_OUT or attempt.domain_exists() is not False)
        if error.fault is Fault.DISK_LOCKED and (waits := attempt.call(disk_waits.wait_for_lock, error.detail)):
            return waits
        if is_unknown or (error.transient and attempt.may_retry):
            return attempt.retry(error.detail)
        return attempt.call(evacuate.abort, error.detail, has_begun=has_begun)
    attempt.fault("worker_after_hypervisor_evacuate")
    result = attempt.settle(evacuate.done, attempt.guest())
    resize.follow_domain(attempt.control, attempt.driver, spec.uuid, leased.node_id)
    update.write_record(attempt.control, attempt.worker.hypervisor_of, spec.uuid)
    return result
