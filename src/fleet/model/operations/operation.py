"""A stored operation, as the control plane and the nodes both see it."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any, Final, NamedTuple

from fleet.model.access.actor import Actor
from fleet.model.lifecycle import OperationKind, OperationState
from fleet.model.operations.operation_params import (
    CleanParams,
    DestructiveParams,
    DiskMoveParams,
    DisksBefore,
    EvacuationParams,
    MigrationParams,
    PowerParams,
    ResizeParams,
    RestoreParams,
    RevivalParams,
)
from fleet.model.operations.progress import ProgressReport
from fleet.model.operations.waits import DiskWait
from fleet.model.shutdown import SHUTDOWN_SECONDS_DEFAULT, CutCause, cut_warning

LEASE_SECONDS: Final = 15.0  # short, so that the work of a dead process is taken over soon

# Values of `step`.
KEEP_DISKS = "keep_disks"  # a delete of an adopted guest, or a clean-up
DELETE_DISKS = "delete_disks"  # a delete of an adopted guest
FORCED = "force"  # a stop or a reboot that does not ask the guest
SCHEDULED = "scheduled"  # a snapshot that no user asked for
REPLACING_STEP = "replace"  # of a restore: from now on, the guest may have the new disk
RESTORE_IN_DOUBT: Final = "an earlier attempt may have replaced the disk, so restore it again"
CHANGING_STEP = "change"  # of an operation on a data disk: from now on, its file may have changed
NEXT_START = "next_start"  # of a finished add of a disk or a CD-ROM: the running guest had no free port, or no drives
AFTER_RESTART = "after_restart"  # a start after a failure, when the guest's resources may not be ready

# A value of `lost_from`: the instance was deleted after its node was removed, so nothing has removed its domain.
DELETED_WITHOUT_NODE: Final = "deleting"
# A value of `lost_from`: the guest should run, but another node may have changed its disk. Resuming from the memory on
# its own node would corrupt its file systems.
STALE_MEMORY = "stale_memory"
RECEIVING_STEP: Final = "receive"  # of an evacuation: from now on, its destination may have files of the guest
CREATING_STEP: Final = "hypervisor_create"  # from now on, the domain may exist


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredOperation:
    uuid: str
    kind: OperationKind
    instance_uuid: str
    namespace: str
    node_id: int
    node: str | None
    step: str  # how far the attempts have come
    attempts: int  # includes a running one
    attempts_max: int
    deadline_at: int | None
    requested_by: Actor
    params: Mapping[str, Any] = field(hash=False)
    cancel_requested_at: int | None = None

    @property
    def resizes(self) -> bool:
        return self.kind in {OperationKind.RESIZE, OperationKind.MIGRATE} and ResizeParams.are_in(self.params)

    @property
    def requested_kind(self) -> OperationKind:
        """A resize that moves its guest is stored as a migration."""
        return OperationKind.RESIZE if self.resizes else self.kind

    @property
    def refits(self) -> bool:
        """Whether it is a resize that changes cores, huge pages or devices."""
        return self.resizes and ResizeParams.of(self.params).hardware_options is not None

    @property
    def forced(self) -> bool:
        return self.kind in {OperationKind.STOP, OperationKind.REBOOT} and self.step == FORCED

    @property
    def keeps_disks(self) -> bool:
        return self.step == KEEP_DISKS

    @property
    def deletes_adopted_disks(self) -> bool:
        return self.step == DELETE_DISKS

    @property
    def is_scheduled_snapshot(self) -> bool:
        return self.kind is OperationKind.SNAPSHOT and self.step == SCHEDULED

    @property
    def is_after_failure(self) -> bool:
        """Whether it is a start after a crash, or after its host's boot."""
        return self.step == AFTER_RESTART

    @property
    def is_forced_stop(self) -> bool:
        return self.kind is OperationKind.STOP and self.forced

    @property
    def is_delete_behind_copy(self) -> bool:
        """Its instance becomes `deleting` only when the copies have succeeded."""
        return self.kind is OperationKind.DELETE and DestructiveParams.of(self.params).awaited_copies is not None

    @property
    def shutdown_seconds(self) -> int:
        """How long it may wait for the guest to shut down. A stop that a recovery has queued names no timeout."""
        if self.forced or self.kind not in {OperationKind.STOP, OperationKind.REBOOT}:
            return 0
        seconds = PowerParams.of(self.params).shutdown_seconds
        return SHUTDOWN_SECONDS_DEFAULT if seconds is None else seconds

    @property
    def is_recovery_stop(self) -> bool:
        """Whether it is a graceful stop that neither a user nor a maintenance has asked for."""
        is_graceful_stop = self.kind is OperationKind.STOP and not self.forced
        return is_graceful_stop and PowerParams.of(self.params).shutdown_seconds is None

    @property
    def power_cut(self) -> bool:
        return PowerParams.of(self.params).power_cut is not None

    @property
    def is_restart(self) -> bool:
        """Whether it is the start after a crash."""
        return PowerParams.of(self.params).restart > 0

    @property
    def discards_memory(self) -> bool:
        """See `STALE_MEMORY`."""
        return PowerParams.of(self.params).stale_memory

    @property
    def is_disk_recovery(self) -> bool:
        """Whether it is a disk move that only ends what an earlier move has left."""
        return self.kind is OperationKind.MOVE_DISK and DiskMoveParams.of(self.params).recovery

    @property
    def is_put_back(self) -> bool:
        """Whether it is a clean-up that puts back the disks which an evacuation has set aside."""
        return self.kind is OperationKind.CLEAN and CleanParams.of(self.params).put_back is not None

    @property
    def cleans_vacated_node(self) -> bool:
        """Whether it is a clean-up on an end of a move that is known not to run the guest."""
        if self.kind is not OperationKind.CLEAN:
            return False
        return self.step == MigrationStep.LEFTOVER or CleanParams.of(self.params).has_left

    @property
    def unconfirmed_source_id(self) -> int | None:
        """Of a migration: the source, if it has not reported that the guest has left."""
        return MigrationParams.of(self.params).unconfirmed if self.kind is OperationKind.MIGRATE else None

    @property
    def only_disks(self) -> list[str] | None:
        """Of a restore, a revival or an evacuation that installs only a part of its snapshot."""
        if self.kind is OperationKind.REVIVE:
            return RevivalParams.of(self.params).only_disks
        if self.kind is OperationKind.RESTORE:
            return RestoreParams.of(self.params).only_disks
        return EvacuationParams.of(self.params).only_disks if self.kind is OperationKind.EVACUATE else None

    @property
    def disks_before(self) -> DisksBefore | None:
        """Of a restore during which data disks are unconfirmed."""
        return RestoreParams.of(self.params).disks_before if self.kind is OperationKind.RESTORE else None

    @property
    def max_pause_seconds(self) -> int | None:
        return MigrationParams.of(self.params).max_pause_seconds

    @property
    def warnings(self) -> list[str]:
        if percent := MigrationParams.of(self.params).peak_throttle_percent:
            return [f"the migration has throttled the guest's vCPUs by up to {percent} %"]
        cause = PowerParams.of(self.params).power_cut
        return [] if cause is None else [cut_warning(CutCause(cause), self.shutdown_seconds)]


def deadline_behind(queue: Iterable[StoredOperation], own_seconds: float) -> float:
    """Return the deadline of a new operation. It runs from the request, so it grows by the shutdowns ahead of it."""
    return own_seconds + sum(earlier.shutdown_seconds for earlier in queue)


@dataclass(frozen=True, slots=True, kw_only=True)
class OperationView(StoredOperation):
    state: OperationState
    lease_owner: str | None
    lease_number: int
    lease_expires_at: int | None
    next_attempt_at: int
    error: str | None
    created_at: int
    updated_at: int
    finished_at: int | None
    progress: str
    waits_for: str | None = None  # the `DiskWait` with which its last attempt ended, or in which it was withdrawn

    @property
    def timed_out(self) -> bool:
        """Whether it is a stop or reboot that has failed because its guest did not shut down."""
        return self.state is OperationState.FAILED and PowerParams.of(self.params).timed_out

    @property
    def waits_for_pool(self) -> bool:
        """Whether a lock or an offline storage holds it up."""
        return self.waits_for not in {None, DiskWait.SURVEY}

    @property
    def progress_percent(self) -> int | None:
        return ProgressReport.parse(self.progress).percent

    @property
    def throttle_percent(self) -> int:
        return ProgressReport.parse(self.progress).throttle_percent

    @property
    def was_leased(self) -> bool:
        """Whether a worker may have begun it."""
        return self.lease_number > 0


@dataclass(frozen=True, slots=True, kw_only=True)
class LeasedOperation(StoredOperation):
    """An operation that a worker holds. The fields after `number` are read with the lease to save round trips."""

    owner: str
    number: int
    node_state: str | None
    node_scheduling: str | None
    charged_node_id: int | None
    others: int  # the number of the instance's other unfinished operations
    pools: tuple[str, ...] = ()  # the further storage pools in which the instance is charged on this node
    revision: int  # of the instance
    is_late_create: bool = False  # it is old enough to come from a backup, so its guest may exist elsewhere


class OperationGroup(NamedTuple):
    """A worker shares its slots among these groups."""

    namespace: str
    urgent: bool  # a delete or a forced stop


class Interruption(NamedTuple):
    """How and why an operation must end early."""

    state: OperationState
    reason: str


class MigrationStep(StrEnum):
    """What the operation's current node does next."""

    PREPARE = "prepare"
    COPY = "copy"
    SETTLE = "settle"
    CANCEL = "cancel"
    LEFTOVER = "leftover"  # of the `clean` operation


class EvacuationMethod(StrEnum):
    """How an instance gets onto another node."""

    RESTART = "restart"  # from its disks on shared storage
    REBUILD = "rebuild"  # with new disks in place of the unreachable ones
    RESTORE = "restore"  # from a snapshot
    CREATE = "create"  # its create had not finished


class WorkResult(StrEnum):
    NOT_TAKEN = "not_taken"
    DONE = "done"
    RETRY = "retry"
    WAITS = "waits"
    REDIRECTED = "redirected"
    FAILED = "failed"
    CANCELLED = "cancelled"
    LEASE_LOST = "lease_lost"
