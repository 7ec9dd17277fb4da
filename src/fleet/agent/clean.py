"""Removing what a move left on a node without the guest."""

from fleet.agent.attempt import OperationAttempt
from fleet.hypervisor.contract import HypervisorError
from fleet.model.operation import KEEP_DISKS, MigrationStep, WorkResult
from fleet.services.operations import clean


def run(attempt: OperationAttempt) -> WorkResult:
    """Remove what a migration left on the node without the guest. A disk that the guest may use stays."""
    leased = attempt.leased
    driver = attempt.driver
    uuid = attempt.instance_uuid
    leftover = attempt.begin(clean.begin)
    if isinstance(leftover, WorkResult):
        return leftover
    try:
        may_be_shared = leased.step == MigrationStep.LEFTOVER and not driver.has_own_copy(uuid)
        driver.delete(uuid, keep_disks=may_be_shared or leased.step == KEEP_DISKS or leftover.disk_in_use)
        path = None
        if leased.params.get("set_aside") and not leftover.disk_in_use:
            path = driver.set_aside(uuid, f"evacuated-{leased.uuid[-8:]}")
    except HypervisorError as error:
        return attempt.retry(error.detail)
    attempt.fault("worker_after_hypervisor_clean")
    return attempt.call(clean.done, path)
