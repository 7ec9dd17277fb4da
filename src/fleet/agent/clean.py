"""Removing what a move left on a node without the guest."""

from fleet.agent.attempt import OperationAttempt
from fleet.hypervisor.contract import HypervisorError
from fleet.model.operation import KEEP_DISKS, MigrationStep, WorkResult
from fleet.services.operations import clean
from fleet.storage_folder import StorageOffline


def run(attempt: OperationAttempt) -> WorkResult:
    """Remove what a migration left on the node without the guest. A disk that the guest may use stays."""
    leased = attempt.leased
    driver = attempt.driver
    uuid = attempt.instance_uuid
    leftover = attempt.begin(clean.begin, needs_storage=False)
    if isinstance(leftover, WorkResult):
        return leftover
    try:
        _require_storage(attempt)
        may_be_shared = leased.step == MigrationStep.LEFTOVER and not driver.has_own_copy(uuid)
        driver.delete(uuid, keep_disks=may_be_shared or leased.step == KEEP_DISKS or leftover.disk_in_use)
        path = None
        if leased.params.get("set_aside") and not leftover.disk_in_use:
            path = driver.set_aside(uuid, f"evacuated-{leased.uuid[-8:]}")
    except HypervisorError as error:
        return attempt.retry(error.detail)
    attempt.fault("worker_after_hypervisor_clean")
    return attempt.call(clean.done, path)


def _require_storage(attempt: OperationAttempt) -> None:
    try:
        attempt.worker.require_storage()
    except StorageOffline:
        attempt.driver.stop(attempt.instance_uuid, force=True)  # a stale guest must not be there when its disk returns
        raise
