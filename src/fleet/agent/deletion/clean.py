"""Removing what a move left on a node without the guest."""

from collections.abc import Sequence
from typing import Final

from fleet.agent.engine import safeguard
from fleet.agent.engine.attempt import OperationAttempt
from fleet.model.disks import DEFAULT_POOL
from fleet.model.domains.driver_errors import HypervisorError, StorageOffline
from fleet.model.lifecycle import OperationKind
from fleet.model.operations.operation import MigrationStep, WorkResult
from fleet.model.operations.operation_params import CleanParams, Displacement
from fleet.model.storage.leftovers import AsideReason
from fleet.services.operations.deletion import clean

MOVE_POLL_SECONDS: Final = 0.05
MOVE_POLLS_MAX: Final = 20  # enough for an attempt that has aborted its own move, and only has to return


def run(attempt: OperationAttempt) -> WorkResult:
    """Remove what a migration left on the node without the guest. A disk that the guest may use stays."""
    job = attempt.begin(clean.begin, needs_storage=False)
    if isinstance(job, WorkResult):
        return job
    if not _await_moves(attempt):
        return attempt.retry("the node still works on the move that has ended")
    try:
        kept_paths = put_back(attempt, job) if isinstance(job, Displacement) else _remove(attempt, job)
    except HypervisorError as error:
        return attempt.retry(error.detail)
    attempt.fault("worker_after_hypervisor_clean")
    return attempt.call(clean.done, ", ".join(kept_paths) or None)


def _await_moves(attempt: OperationAttempt) -> bool:
    """A fence ends a move while its destination may still prepare it, and so create files after the clean-up.

    False: such an attempt still runs in this worker.
    """
    for _ in range(MOVE_POLLS_MAX):
        held = [leased for leased in attempt.worker.heartbeat.held.copy() if leased.node_id == attempt.leased.node_id]
        kinds = {leased.kind for leased in held if leased.instance_uuid == attempt.instance_uuid}
        if kinds.isdisjoint({OperationKind.MIGRATE, OperationKind.EVACUATE}):
            return True
        attempt.worker.sleep(MOVE_POLL_SECONDS)
    return False


def put_back(attempt: OperationAttempt, displacement: Displacement, *, may_have_run: bool = True) -> Sequence[str]:
    """Undo an evacuation on shared storage. Return the paths of the disks to which its guest may have written."""
    attempt.worker.require_storage()
    pools = {disk.pool for disk in (*displacement.set_aside, *displacement.added)}
    has_domain = safeguard.require_current(attempt)
    safeguard.require_sole_user(attempt, pools, has_domain=has_domain)
    attempt.renew_lease()  # without it, another evacuation may have started the guest
    kept_paths: Sequence[str] = ()
    if may_have_run:
        suffix = AsideReason.OUTDATED.suffix(displacement.suffix)  # the same on each node that may repeat this
        kept_paths = attempt.driver.set_aside_replacements(attempt.instance_uuid, displacement, suffix)
    attempt.driver.put_back_disks(attempt.instance_uuid, displacement.set_aside, displacement.suffix)
    for disk in displacement.added:
        attempt.driver.delete_disk(attempt.instance_uuid, disk)
    return kept_paths


def _remove(attempt: OperationAttempt, leftover: clean.Leftover) -> list[str]:
    """Return the folders that were set aside."""
    leased = attempt.leased
    driver = attempt.driver
    uuid = attempt.instance_uuid
    unused = leftover.unused(clean.pools_of(leased))
    kept_paths = []
    has_domain = safeguard.require_current(attempt)
    _require_storage(attempt)
    # The domain goes with the first call, so that it does not wait for a further pool that is offline.
    for pool in dict.fromkeys([DEFAULT_POOL, *unused]):
        stays = pool not in unused or leased.keeps_disks
        may_be_shared = leased.step == MigrationStep.LEFTOVER and not driver.has_own_copy(uuid, pool)
        deletes = not stays and not may_be_shared
        sets_aside = pool in unused and CleanParams.of(leased.params).set_aside
        if deletes or sets_aside:
            safeguard.require_sole_user(attempt, [pool], has_domain=has_domain)
        if deletes and leftover.data_disks is not None:
            safeguard.keep_unlisted(attempt, [pool], leftover.data_disks)
        driver.delete(uuid, keep_disks=not deletes, pools=(pool,))
        if sets_aside:
            attempt.require_writable([pool])
            kept_paths.append(driver.set_aside(uuid, AsideReason.EVACUATED.suffix(leased.uuid), pool))
        elif pool in unused and leased.keeps_disks:
            driver.disown_copy(uuid, pool)
    return [path for path in kept_paths if path]


def _require_storage(attempt: OperationAttempt) -> None:
    try:
        attempt.worker.require_storage()
    except StorageOffline:
        attempt.driver.stop(attempt.instance_uuid, force=True)  # a stale guest must not be there when its disk returns
        raise
