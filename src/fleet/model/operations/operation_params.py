"""The `params` of each kind of operation. A sleep and the end of a rescue have none.

The change of a data disk has its own module, `disk_change.py`.
"""

from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from typing import Any, Self

from fleet.model.base.stored_form import ALWAYS, StoredForm, converted
from fleet.model.disks import Disk, disks_from_json
from fleet.model.instances.sizes import GuestSizes, Size
from fleet.model.storage import disk_actions
from fleet.model.storage.disk_actions import DiskActions
from fleet.model.storage.disk_move import DiskMove


@dataclass(frozen=True, kw_only=True)
class CreateParams(StoredForm):
    stopped: bool = False  # repeats the request, so that the node's result needs no read of the instance


@dataclass(frozen=True, kw_only=True)
class PowerParams(StoredForm):
    """Of a start, a stop or a reboot."""

    shutdown_seconds: int | None = None  # of a graceful stop or reboot, unless a recovery has queued it
    power_cut: str | None = None  # the `CutCause`, once its worker has given up on the guest
    timed_out: bool = False  # it has failed because the guest did not shut down
    restart: int = 0  # of the start after a crash: its number among the restarts in a row
    stale_memory: bool = False  # it must discard the guest's memory; see `STALE_MEMORY`
    from_disc: bool = False  # of a start: this one boot tries the CD-ROM in drive 1 first
    new_tpm: bool = False  # of a start: a TPM whose state is missing may be made anew


@dataclass(frozen=True, kw_only=True)
class DestructiveParams(StoredForm):
    """Of a delete. A restore and the removal of a disk have them too."""

    awaited_copies: Sequence[str] | None = None  # the snapshot and fork operations that must succeed first


@dataclass(frozen=True, kw_only=True)
class DeadlineParams(StoredForm):
    """Of every operation or task whose deadline a user can set."""

    binding_deadline: bool = False  # a user has set it, so no progress renews it


@dataclass(frozen=True, kw_only=True)
class ForkParams(StoredForm):
    source: str  # the uuid of the instance to copy
    machine: str = field(default="", metadata=ALWAYS)


@dataclass(frozen=True, kw_only=True)
class RescueParams(StoredForm):
    image_id: str
    ssh_keys: list[str]  # empty: those of the instance


@dataclass(frozen=True, kw_only=True)
class CdromParams(StoredForm):
    drive: int  # counts from 1
    image_id: str | None = None  # None: an eject


@dataclass(frozen=True, kw_only=True)
class SnapshotParams(StoredForm):
    snapshot: str


@dataclass(frozen=True, kw_only=True)
class DisksBefore(StoredForm):
    """The data disks before a restore."""

    sizes_gb: Mapping[str, int]
    unconfirmed: Sequence[str]


@dataclass(frozen=True, kw_only=True)
class RestoreParams(DestructiveParams):
    snapshot: str
    only_disks: list[str] | None = None  # None: the whole snapshot
    # Present if data disks are unconfirmed during the restore.
    disks_before: DisksBefore | None = field(default=None, metadata=converted(DisksBefore.of, DisksBefore.stored))


@dataclass(frozen=True, kw_only=True)
class RevivalParams(StoredForm):
    """The disks that it does not name have survived."""

    snapshot: str | None = None
    only_disks: list[str] | None = None  # they come from the snapshot
    new_disks: list[str] | None = None  # they come empty, and a root disk from its image
    starts: bool = False
    removed_node: str | None = None  # the guest was there, and that node may not be blocked in Ceph yet


@dataclass(frozen=True, kw_only=True)
class RepairParams(StoredForm):
    unconfirmed: Sequence[str]  # the names of the disks


@dataclass(frozen=True, kw_only=True)
class DiskMoveParams(StoredForm):
    disk: str
    pool: str
    previous_pool: str
    recovery: bool = False  # it only ends what an earlier move has left

    @classmethod
    def for_move(cls, move: DiskMove, *, recovery: bool = False) -> Self:
        return cls(disk=move.disk, pool=move.to_pool, previous_pool=move.from_pool, recovery=recovery)


@dataclass(frozen=True, kw_only=True)
class ResizeParams(DeadlineParams):
    """Of a resize. If it moves its guest, it is stored as a migration and has `MigrationParams` too."""

    size: Size = field(metadata=converted(lambda stored: Size(**stored), Size._asdict))
    before: GuestSizes = field(metadata=converted(GuestSizes.from_json, GuestSizes.as_json))
    custom_resources: Mapping[str, int] | None = None  # None: they stay
    hardware_options: Mapping[str, Any] | None = None  # None: cores, huge pages and devices stay

    @classmethod
    def are_in(cls, stored: Mapping[str, Any]) -> bool:
        return cls.key("size") in stored


@dataclass(frozen=True, kw_only=True)
class MigrationParams(StoredForm):
    bandwidth_mb: int | None = None  # MiB/s; 0: unlimited; None: the cluster's default
    parallel: int | None = None  # the limit of its task for the copies from one node
    keeps_pin: bool = False  # the guest is away from its pin only for a maintenance
    buffered_disks: Sequence[str] | None = None
    unconfirmed: int | None = None  # the id of a source that has not reported that the guest has left
    max_pause_seconds: int | None = None  # present once an operator has told it to finish
    peak_throttle_percent: int = 0


@dataclass(frozen=True, kw_only=True)
class EvacuationParams(DeadlineParams):
    method: str  # an `EvacuationMethod`
    data_lost: str = field(default="", metadata=ALWAYS)
    # Without data disks, the method says all.
    disks: DiskActions | None = field(default=None, metadata=converted(disk_actions.from_json, disk_actions.to_json))
    keeps_root: bool = False  # it replaces only data disks
    only_disks: list[str] | None = None  # it installs only this part of its snapshot
    keeps_pin: bool = False  # the guest is away from its pin only for a maintenance
    snapshot: str | None = None

    def as_payload(self) -> dict[str, Any]:
        """Return what its event shows."""
        return replace(self, keeps_pin=False, keeps_root=False, binding_deadline=False).stored()


@dataclass(frozen=True, slots=True)
class Displacement:
    """What one evacuation changes in the folders that the source sees too."""

    suffix: str  # of the folders that hold the originals
    set_aside: tuple[Disk, ...]
    added: tuple[Disk, ...]

    @classmethod
    def from_json(cls, stored: Mapping[str, Any]) -> Self:
        return cls(stored["suffix"], disks_from_json(stored["set_aside"]), disks_from_json(stored["added"]))


@dataclass(frozen=True, kw_only=True)
class CleanParams(StoredForm):
    pools: Sequence[str] | None = None  # whose folders go; None: the default pool
    set_aside: bool | None = None  # of a clean-up that keeps the disks: whether the node has folders of its own
    has_left: bool = False  # likewise: the node is a migration's source, and has reported that the guest has left
    fork: str | None = None  # the operation that has left an unfinished copy, whose charge stays until it is gone
    audited: bool = False  # an operator has seen the domain, and asked for its removal
    # Of a clean-up in doubt: the two nodes that may have the guest.
    assumed_node_id: int | None = None
    other_node_id: int | None = None
    # What it must put back after an evacuation that did not finish.
    put_back: Displacement | None = field(default=None, metadata=converted(Displacement.from_json, asdict))
    mounts: Mapping[str, str] | None = None  # once the node of a put-back is given up: the disks' storages, by pool
