"""Deleting a guest and its disks."""

from fleet.agent.attempt import OperationAttempt
from fleet.hypervisor.contract import HypervisorError
from fleet.model.disks import DEFAULT_POOL
from fleet.model.operation import DELETE_DISKS, KEEP_DISKS, WorkResult
from fleet.services.operations import delete


def run(attempt: OperationAttempt) -> WorkResult:
    leased = attempt.leased
    uuid = attempt.instance_uuid
    job = attempt.begin(delete.begin)
    if isinstance(job, WorkResult):
        return job
    pools = job.pools if job else [DEFAULT_POOL]
    attempt.fault("worker_before_hypervisor_delete")
    try:
        kept = attempt.driver.delete_adopted_disks(uuid) if leased.step == DELETE_DISKS else {}
        attempt.driver.delete(uuid, keep_disks=leased.step == KEEP_DISKS or bool(kept), pools=pools)
    except HypervisorError as error:
        if error.transient or attempt.may_retry:
            return attempt.retry(error.detail)
        return attempt.call(delete.failed, error.detail)
    attempt.fault("worker_after_hypervisor_delete")
    return attempt.settle(delete.done, kept)
