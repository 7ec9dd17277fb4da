"""Deleting a guest and its disks."""

from fleet.agent.engine import safeguard
from fleet.agent.engine.attempt import OperationAttempt
from fleet.model.domains.driver_errors import HypervisorError, StorageOffline
from fleet.model.operations.operation import WorkResult
from fleet.services.operations.deletion import delete
from fleet.telemetry import get_logger, logged_errors

_log = get_logger(__name__)


def run(attempt: OperationAttempt) -> WorkResult:
    leased = attempt.leased
    uuid = attempt.instance_uuid
    job = attempt.begin(delete.begin, needs_storage=False)
    if isinstance(job, WorkResult):
        return job
    try:
        has_domain = safeguard.require_current(attempt)
        _require_storage(attempt)
        safeguard.require_sole_user(attempt, job.pools, has_domain=has_domain)
        attempt.fault("worker_before_hypervisor_delete")
        kept = attempt.driver.delete_adopted_disks(uuid) if leased.deletes_adopted_disks else {}
        keeps_disks = leased.keeps_disks or bool(kept)
        if not keeps_disks:
            paths = safeguard.keep_unlisted(attempt, job.pools, job.data_disks)
            kept = dict.fromkeys(paths, "the ledger does not list it")
        attempt.driver.delete(uuid, keep_disks=keeps_disks, pools=job.pools)
    except HypervisorError as error:
        if error.transient or attempt.may_retry:
            return attempt.retry(error.detail)
        return attempt.call(delete.failed, error.detail)
    attempt.fault("worker_after_hypervisor_delete")
    return attempt.settle(delete.done, kept)


def _require_storage(attempt: OperationAttempt) -> None:
    """A storage can stay offline for days. The files wait for it, but the guest must not run that long."""
    try:
        attempt.require_storage(only_deletes=True)
    except StorageOffline:
        with logged_errors(_log, "guest.not_stopped", instance_id=attempt.instance_uuid):  # the next try repeats it
            attempt.driver.stop(attempt.instance_uuid, force=True)
        raise
