"""Removing what a move left on a node without the guest."""

from fleet.agent.attempt import OperationAttempt
from fleet.hypervisor.contract import HypervisorError
from fleet.model.operation import KEEP_DISKS, MigrationStep, WorkResult
from fleet.services.operations import clean


def run(attempt: OperationAttempt) -> WorkResult:
    """Remove what a migration left on the node without the guest. A disk that the guest may use stays."""
    leased, driver, uuid = attempt.leased, attempt.driver, attempt.instance_uuid
    attempt.renew_lease()
    leftover = attempt.call(clean.begin)
    if isinstance(leftover, WorkResult):
        return leftover
    try:
        keep = not driver.has_own_copy(uuid) if leased.step == MigrationStep.LEFTOVER else leased.step == KEEP_DISKS
        driver.delete(uuid, keep_disks=keep or leftover.disk_in_use)
        sets_aside = leased.params.get("set_aside") and not leftover.disk_in_use
        path = driver.set_aside(uuid, f"evacuated-{leased.uuid[-8:]}") if sets_aside else None
    except HypervisorError as error:
        return attempt.retry(error.detail)
    attempt.fault("worker_after_hypervisor_clean")
    return attempt.call(clean.done, path)
