"""The cluster's snapshot policy as a minimum for tenants.

A schedule that runs more often may keep fewer snapshots, because the rotation spares one of them for each period of the
cluster's policy. `ledger/records/snapshots/snapshot_policies.py` has the rules for guests in SQL too.
"""

from dataclasses import dataclass
from typing import Self

from fleet.model.access.permissions import Permission
from fleet.model.base.timestamps import format_duration
from fleet.model.errors import Forbidden
from fleet.model.instances.stored_request import StoredRequest
from fleet.model.snapshots.disk_snapshot import KEEP_DEFAULT
from fleet.model.snapshots.snapshot_coverage import PolicyUse
from fleet.model.snapshots.snapshot_policy import SnapshotPolicy


@dataclass(frozen=True, slots=True, kw_only=True)
class GuestChoices:
    """What a guest's request says about its snapshots."""

    every_seconds: int = 0  # 0: it has no schedule of its own
    keep: int = KEEP_DEFAULT
    is_off: bool = False
    left_out: frozenset[str] = frozenset()  # the names of disks
    has_root: bool = True  # without a root disk, no snapshot can be taken

    @classmethod
    def of(cls, request: StoredRequest, *, has_root: bool = True) -> Self:
        disks = request.get("data_disks") or ()
        return cls(
            every_seconds=request.get("snapshot_every_seconds", 0),
            keep=request.get("snapshot_keep") or KEEP_DEFAULT,
            is_off=request.get("snapshot_policy") == PolicyUse.OFF,
            left_out=frozenset(disk["name"] for disk in disks if not (has_root and disk.get("snapshot", True))),
            has_root=has_root,
        )


@dataclass(frozen=True, slots=True)
class Minimum:
    """What the guests of one tenant must have."""

    cluster: SnapshotPolicy
    accepted: SnapshotPolicy | None = None  # the namespace's weaker policy, if the admin has accepted it

    def schedule_shortfall(self, guest: GuestChoices) -> str | None:
        if not guest.every_seconds:
            return "takes the guest out of the snapshot policy" if guest.is_off else None
        if self.accepted is not None and _pace_shortfall(guest, self.accepted) is None:
            return None
        return _pace_shortfall(guest, self.cluster)

    def lowering(self, before: GuestChoices, after: GuestChoices) -> str | None:
        """Say how a change goes below the minimum. A guest that is below it already may stay so, or come nearer."""
        if newly_left_out := after.left_out - before.left_out:
            cause = "" if after.has_root else ", which need a root disk"
            return f"leaves the disk {min(newly_left_out)} out of snapshots{cause}"
        had_none = before.is_off and not before.every_seconds
        is_no_weaker = had_none or (0 < after.every_seconds <= before.every_seconds and after.keep >= before.keep)
        if is_no_weaker and self.schedule_shortfall(before):
            return None
        return self.schedule_shortfall(after)

    def kept(self, guest: GuestChoices, *, is_accepted: bool) -> int:
        """Return how many of the guest's snapshots the cluster keeps."""
        counts = [self.cluster.keep]
        if self.accepted is not None:
            counts.append(self.accepted.keep)
        if is_accepted and self.schedule_shortfall(guest):
            counts.append(guest.keep)
        return min(counts)


def refusal(shortfall: str, cluster: SnapshotPolicy) -> Forbidden:
    minimum = f"the cluster's snapshot policy ({cluster.in_words}) is a minimum"
    detail = f"this {shortfall}, but {minimum}; only the admin can make an exception"
    return Forbidden(detail, permission=Permission.WAIVE_SAFEGUARDS)


def policy_shortfall(policy: SnapshotPolicy, cluster: SnapshotPolicy) -> str | None:
    """Say how a namespace's policy is weaker than the cluster's."""
    if not _window_includes(policy, cluster):
        return f"lets snapshots begin only at {policy.window} {policy.zone}"
    return _pace_shortfall(policy, cluster)


def is_no_weaker(after: SnapshotPolicy, before: SnapshotPolicy) -> bool:
    return after.every_seconds <= before.every_seconds and after.keep >= before.keep and _window_includes(after, before)


def _pace_shortfall(wanted: SnapshotPolicy | GuestChoices, minimum: SnapshotPolicy) -> str | None:
    if wanted.every_seconds > minimum.every_seconds:
        return f"takes a snapshot only every {format_duration(wanted.every_seconds)}"
    if wanted.every_seconds == minimum.every_seconds and wanted.keep < minimum.keep:
        return f"keeps only {wanted.keep} of each guest's snapshots"
    return None


def _window_includes(policy: SnapshotPolicy, other: SnapshotPolicy) -> bool:
    """Another window of the same length does not do: a tenant could keep moving it, so that it never opens."""
    window = policy.daily_window
    other_window = other.daily_window
    if window is None:
        return True
    return other_window is not None and window.includes(other_window)
