"""A stored operation, as the control plane and the nodes both see it."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any, Final, NamedTuple

from fleet.model.lifecycle import OperationKind, OperationState
from fleet.model.migration import MAX_PAUSE_SECONDS, PEAK_THROTTLE_PERCENT
from fleet.model.progress import ProgressReport
from fleet.model.shutdown import SHUTDOWN_SECONDS_DEFAULT, CutCause, cut_warning

# Values of `step`.
KEEP_DISKS = "keep_disks"  # a delete of an adopted guest, or a clean-up
DELETE_DISKS = "delete_disks"  # a delete of an adopted guest
FORCED = "force"  # a stop or a reboot that does not ask the guest
SCHEDULED = "scheduled"  # a snapshot that no user asked for
REPLACING_STEP = "replace"  # of a restore: from now on, the guest may have the new disk
RESTORE_IN_DOUBT: Final = "an earlier attempt may have replaced the disk, so restore it again"
CHANGING_STEP = "change"  # of an operation on a data disk: from now on, its file may have changed
NEXT_START = "next_start"  # of a finished add of a disk: the running guest had no free port
AFTER_RESTART = "after_restart"  # a start after a failure, when the guest's resources may not be ready

DISKS_BEFORE = "disks_before"  # a parameter of a restore during which data disks are unconfirmed
AWAITED_COPIES: Final = "awaited_copies"  # a parameter: the snapshot and fork operations that must succeed first
RECOVERY: Final = "recovery"  # a parameter of a disk move that only ends what an earlier move has left
RESTART = "restart"  # a parameter of the start after a crash: its number among the restarts in a row
SHUTDOWN_SECONDS = "shutdown_seconds"  # a parameter of a graceful stop or reboot
POWER_CUT = "power_cut"  # likewise, added when its worker gives up on the guest: the `CutCause`

# A value of `lost_from`, and a parameter of the start that follows: the guest should run, but another node may have
# changed its disk. Resuming from the memory on its own node would corrupt its file systems.
STALE_MEMORY = "stale_memory"
KEEPS_PIN = "keeps_pin"  # a parameter of a move: the guest is away from its pin only for a maintenance
KEEPS_ROOT: Final = "keeps_root"  # a parameter of an evacuation that rebuilds only data disks
ONLY_DISKS: Final = "only_disks"  # a parameter of a restore or an evacuation that installs a part of its snapshot
RECEIVING_STEP: Final = "receive"  # of an evacuation: from now on, its destination may have files of the guest
CREATING_STEP: Final = "hypervisor_create"  # from now on, the domain may exist
# How the `error` of an operation begins while it waits for its disk.
WAITS_FOR_LOCK: Final = "waits for the lock on its disk"
WAITS_FOR_STORAGE: Final = "waits for its node's storage"


class DiskWait(StrEnum):
    LOCK = "lock"
    STORAGE = "storage"


def disk_wait(error: str | None) -> str:
    """Return an operation's error if it says that the operation waits for its disk."""
    return error if error and error.startswith((WAITS_FOR_LOCK, WAITS_FOR_STORAGE)) else ""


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
    params: Mapping[str, Any] = field(hash=False)
    cancel_requested_at: int | None = None

    @property
    def resizes(self) -> bool:
        return self.kind in {OperationKind.RESIZE, OperationKind.MIGRATE} and "size" in self.params

    @property
    def requested_kind(self) -> OperationKind:
        """A resize that moves its guest is stored as a migration."""
        return OperationKind.RESIZE if self.resizes else self.kind

    @property
    def refits(self) -> bool:
        """Whether it is a resize that changes cores, huge pages or devices."""
        return "hardware_options" in self.params

    @property
    def forced(self) -> bool:
        return self.kind in {OperationKind.STOP, OperationKind.REBOOT} and self.step == FORCED

    @property
    def is_forced_stop(self) -> bool:
        return self.kind is OperationKind.STOP and self.forced

    @property
    def is_delete_behind_copy(self) -> bool:
        """Its instance becomes `deleting` only when the copies have succeeded."""
        return self.kind is OperationKind.DELETE and AWAITED_COPIES in self.params

    @property
    def shutdown_seconds(self) -> int:
        """How long it may wait for the guest to shut down. compat(0.3.0): its API stores no timeout."""
        if self.forced or self.kind not in {OperationKind.STOP, OperationKind.REBOOT}:
            return 0
        return int(self.params.get(SHUTDOWN_SECONDS, SHUTDOWN_SECONDS_DEFAULT))

    @property
    def power_cut(self) -> bool:
        return POWER_CUT in self.params

    @property
    def max_pause_seconds(self) -> int | None:
        return self.params.get(MAX_PAUSE_SECONDS)

    @property
    def warnings(self) -> list[str]:
        if percent := self.params.get(PEAK_THROTTLE_PERCENT):
            return [f"the migration has throttled the guest's vCPUs by up to {percent} %"]
        return [cut_warning(CutCause(self.params[POWER_CUT]), self.shutdown_seconds)] if self.power_cut else []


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
    waits_for: str | None = None  # the `DiskWait` with which its last attempt ended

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
    revision: int | None = None  # of the instance; compat(0.3.0): its API sends none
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
