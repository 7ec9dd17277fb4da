"""What an evacuation does with each disk. A disk is *reachable* if another node has the storage of its pool."""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import asdict, fields
from enum import StrEnum
from typing import Any, Final

from fleet.model.disks import ROOT, Disk
from fleet.model.snapshots.disk_snapshot import DiskSnapshot


class DiskAction(StrEnum):
    KEPT = "kept"  # reachable, and used as it is
    SET_ASIDE = "set_aside"  # reachable, but the operator wants the snapshot's disk in its place
    RESTORED = "restored"  # unreachable, and comes from the snapshot
    ADDED = "added"  # removed since the snapshot, and comes from it
    REBUILT = "rebuilt"  # an unreachable root disk that comes from the image
    BLANK = "blank"  # an unreachable data disk that comes empty
    STRANDED = "stranded"  # unreachable, and nothing replaces it, so the instance stays lost


FROM_SNAPSHOT: Final = (DiskAction.SET_ASIDE, DiskAction.RESTORED, DiskAction.ADDED)

DiskActions = Mapping[Disk, DiskAction]
"""The disks as they are afterwards, the root disk first."""


def decide(
    disks: Sequence[Disk],
    reachable: Collection[str],
    snapshot: DiskSnapshot | None,
    *,
    rebuild: bool,
    roll_back: bool = False,
    namesakes: Collection[str] = (),
) -> DiskActions:
    """`reachable` are pools. `snapshot` is the one to restore. Raises Conflict if that would give too many disks.

    A reachable disk is kept, unless the operator asks to `roll_back`. Even then, fleet keeps the reachable ones among
    the `namesakes`, which only share a name with a disk of the snapshot.
    """
    if all(disk.pool in reachable for disk in disks):
        return dict.fromkeys(disks, DiskAction.KEPT)
    root, *data_disks = disks
    present = {disk.name for disk in disks}
    survivors = {disk.name for disk in disks if disk.pool in reachable}
    spared = survivors.intersection(namesakes) if roll_back else survivors
    installed = snapshot.disk_contents.keys() - spared if snapshot else set()
    if ROOT in spared:  # only the snapshot's system could miss a disk that was removed since
        installed &= present
    afterwards = (root, *snapshot.merged_with(data_disks, installed)) if snapshot else disks
    actions = {}
    for disk in afterwards:
        if disk.name not in present:
            actions[disk] = DiskAction.ADDED
        elif disk.name in installed:
            actions[disk] = DiskAction.SET_ASIDE if disk.pool in reachable else DiskAction.RESTORED
        elif disk.pool in reachable:
            actions[disk] = DiskAction.KEPT
        elif snapshot or rebuild:
            actions[disk] = DiskAction.REBUILT if disk.name == ROOT else DiskAction.BLANK
        else:
            actions[disk] = DiskAction.STRANDED
    return actions


def having(actions: DiskActions, *wanted: DiskAction) -> tuple[Disk, ...]:
    return tuple(disk for disk, action in actions.items() if action in wanted)


def names(actions: DiskActions, *wanted: DiskAction) -> tuple[str, ...]:
    return tuple(disk.name for disk in having(actions, *wanted))


def data_disks_of(actions: DiskActions) -> tuple[Disk, ...]:
    return tuple(disk for disk in actions if disk.name != ROOT)


def shared_pools(actions: DiskActions) -> frozenset[str]:
    """Return the pools in which the destination must see the guest's files."""
    return frozenset(disk.pool for disk in having(actions, DiskAction.KEPT, DiskAction.SET_ASIDE))


def to_json(actions: DiskActions) -> list[dict[str, Any]]:
    return [{**asdict(disk), "fate": str(action)} for disk, action in actions.items()]


def from_json(entries: Iterable[Mapping[str, Any]]) -> DiskActions:
    return {Disk(*(entry[field.name] for field in fields(Disk))): DiskAction(entry["fate"]) for entry in entries}
