"""The steps of a fork: copy the source's disks, then start a guest on the copy. A fork never changes its node."""

from fleet.agent.boot import cdroms
from fleet.agent.changes import update
from fleet.agent.engine import safeguard
from fleet.agent.engine.attempt import OperationAttempt
from fleet.model.disks import DEFAULT_POOL
from fleet.model.domains.driver_errors import HypervisorError
from fleet.model.operations.operation import WorkResult
from fleet.model.operations.operation_params import ForkParams
from fleet.services.operations.creation import fork


def run(attempt: OperationAttempt) -> WorkResult:
    definition = attempt.begin(fork.begin)
    if isinstance(definition, WorkResult):
        return definition
    try:
        spec = definition.require()
        spec = cdroms.fetch_or_eject(attempt, spec)
        safeguard.require_safe(attempt)
        attempt.fault("worker_before_hypervisor_copy_disk")
        attempt.worker.free_slot()
        # Every attempt makes this call: a failed create removes the disk, and the next one would write an empty disk.
        attempt.driver.copy_disk(ForkParams.of(attempt.leased.params).source, spec, attempt.progress, attempt.cancelled)
        attempt.fault("worker_after_hypervisor_copy_disk")
        attempt.take_slot()
        if attempt.is_interrupted():  # a short copy ends before the driver asks
            return _undo(attempt, "the fork was interrupted")
        attempt.renew_lease()
        attempt.driver.create(spec, attempt.progress)
    except HypervisorError as error:
        if error.transient and attempt.may_retry:
            return attempt.retry(error.detail)
        return _undo(attempt, error.detail)
    attempt.fault("worker_after_hypervisor_fork")
    result = attempt.settle(fork.done, attempt.guest())
    update.write_record(attempt.control, attempt.worker.hypervisor_of, attempt.instance_uuid)
    return result


def _undo(attempt: OperationAttempt, why: str) -> WorkResult:
    """Remove the copy. The charge stays until the node has done that."""
    try:
        safeguard.require_safe(attempt)
        attempt.renew_lease()
        attempt.driver.delete(attempt.instance_uuid, pools=(DEFAULT_POOL, *attempt.leased.pools))
    except HypervisorError as error:
        return attempt.retry(f"{why}; the copy is not removed yet: {error.detail}")
    attempt.fault("worker_after_fork_undone")
    return attempt.call(fork.undone, why)
