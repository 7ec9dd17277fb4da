"""Moving a disk to another pool of its node. `services/operations/disks/move_disk.py` has the table of steps."""

from dataclasses import replace
from typing import Final

from fleet.agent.changes import update
from fleet.agent.engine import safeguard
from fleet.agent.engine.attempt import OperationAttempt
from fleet.agent.power import sleep
from fleet.hypervisor.contract import DiskMoveSpec
from fleet.model.disks import DEFAULT_POOL
from fleet.model.domains.driver_errors import Fault, HypervisorError, StorageOffline
from fleet.model.operations.operation import WorkResult
from fleet.model.storage.disk_move import DiskMove, MovePhase
from fleet.model.storage.leftovers import AsideReason
from fleet.services.operations.disks import move_disk
from fleet.services.operations.disks.move_disk import DiskMoveJob
from fleet.telemetry import get_logger

_REMOVAL_FAULTS: Final = frozenset({Fault.REFUSED, Fault.DISK_LOCKED})  # with DISK_IN_USE, the guest may need the spare

_log = get_logger(__name__)


def run(attempt: OperationAttempt) -> WorkResult:
    job = attempt.begin(move_disk.begin, needs_storage=False)
    if isinstance(job, WorkResult):
        return job
    if job.guest.sleeping and not job.is_interrupted:  # its saved memory names the old volume
        attempt.require_storage()
        return sleep.restore_first(attempt, job.guest.boot_spec, lambda why: attempt.call(move_disk.failed, why))
    try:
        result = _carry_out(attempt, job)
    except HypervisorError as error:
        if _may_retry(attempt, job, error):
            return attempt.retry(error.detail)
        result = attempt.call(move_disk.failed, error.detail)
    except StorageOffline:
        if not job.is_interrupted:
            raise
        result = attempt.call(move_disk.failed, "a pool is offline")
    update.write_record(attempt.control, attempt.worker.hypervisor_of, attempt.instance_uuid)
    return result


def _may_retry(attempt: OperationAttempt, job: DiskMoveJob, error: HypervisorError) -> bool:
    return error.transient and attempt.may_retry and not job.is_interrupted


def _carry_out(attempt: OperationAttempt, job: DiskMoveJob) -> WorkResult:
    safeguard.require_current(attempt)
    may_copy = not job.is_interrupted and not attempt.leased.is_disk_recovery
    problem = ""
    move = _locate(attempt, job.move.disk)
    if job.move.phase is MovePhase.SWITCHED:  # a new copy would hide that the guest may have lost writes
        problem = "the guest's definition names the old copy of the disk again, so the new copy is set aside"
    elif may_copy and move is not None and move.phase is not MovePhase.SWITCHED:
        try:
            _copy_and_switch(attempt, job, move)
        except HypervisorError as error:
            if error.transient and attempt.may_retry:
                raise
            problem = error.detail
        move = _locate(attempt, move.disk)
    if move is None:
        problem = "the guest's domain has the disk in neither pool; see `fleet ctl audit-domains`"
        return attempt.call(move_disk.done, problem, None)
    attempt.fault("worker_after_disk_located")
    try:
        kept = _discard_spare(attempt, move, "after")
    except StorageOffline:
        # A pool that the guest does not need must not keep it from starting or from leaving the node.
        if may_copy or move.spare_pool in {DEFAULT_POOL, *(disk.pool for disk in move.listed(job.disks))}:
            raise
        kept = f"{move.spare_pool}/{attempt.instance_uuid}"
    except HypervisorError as error:
        if error.fault not in _REMOVAL_FAULTS or _may_retry(attempt, job, error):
            raise
        # The guest's disk is settled, so its other copy is a leftover.
        _log.warning("disk_move.spare_stays", instance_id=attempt.instance_uuid, reason=error.detail)
        kept = f"{move.spare_pool}/{attempt.instance_uuid}"
    attempt.fault("worker_after_hypervisor_discard_spare")
    return attempt.settle(move_disk.done, problem, kept, attempt.guest())


def _locate(attempt: OperationAttempt, name: str) -> DiskMove | None:
    pool = attempt.driver.settle_disk_move(attempt.instance_uuid, name)
    move = None if pool is None else attempt.call(move_disk.located, pool)
    if move is not None and move.phase is MovePhase.SWITCHED:
        attempt.driver.confirm_disk_move(attempt.instance_uuid, name, move.to_pool)
    return move


def _copy_and_switch(attempt: OperationAttempt, job: DiskMoveJob, move: DiskMove) -> None:
    def before_switch() -> None:
        attempt.fault("worker_after_disk_copied")
        if not attempt.call(move_disk.switching):
            raise HypervisorError(Fault.CANCELLED, "cancelled")
        attempt.fault("worker_after_switch_recorded")

    attempt.require_storage()
    safeguard.require_safe(attempt)
    attempt.worker.free_slot()  # the copy can take hours
    kept = _discard_spare(attempt, move, "before")
    attempt.call(move_disk.copying, kept)
    attempt.fault("worker_before_hypervisor_move_disk")
    [disk] = [disk for disk in job.disks if disk.name == move.disk]
    spec = DiskMoveSpec(
        uuid=attempt.instance_uuid,
        disk=replace(disk, pool=move.to_pool),
        progress=attempt.progress,
        cancelled=attempt.cancelled,
        before_switch=before_switch,
        fault=attempt.fault,
    )
    attempt.driver.move_disk(spec)
    attempt.fault("worker_after_hypervisor_move_disk")


def _discard_spare(attempt: OperationAttempt, move: DiskMove, occasion: str) -> str | None:
    """Return where it was set aside."""
    if move.spare_pool == DEFAULT_POOL:
        attempt.worker.require_storage()
    safeguard.require_sole_user(attempt, [move.spare_pool], has_domain=True)
    suffix = None
    if attempt.leased.is_disk_recovery or not move.is_spare_redundant:
        # One attempt can set two volumes aside, and a suffix takes only one.
        suffix = f"{AsideReason.MOVED.suffix(attempt.leased.uuid)}-{attempt.leased.number}-{occasion}"
    return attempt.driver.discard_spare(attempt.instance_uuid, move.disk, move.spare_pool, suffix)
