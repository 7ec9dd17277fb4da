"""The move of a disk to another storage pool, as its instance stores it (ADR 48)."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Any, Self

from fleet.model.disks import Disk
from fleet.model.storage.leftovers import AsideReason


class MovePhase(StrEnum):
    REQUESTED = "requested"  # the node has written nothing
    COPYING = "copying"  # the source is current, and the target may have a part of the data
    SWITCHING = "switching"  # only the guest's domain and the pools say which copy is current
    SWITCHED = "switched"  # the target is current, and the source is stale
    REVERTED = "reverted"  # the domain names the source after all, but the guest may have written to the target


@dataclass(frozen=True, slots=True, kw_only=True)
class DiskMove:
    """It outlasts its operation, until the node has removed the copy that is not current: the *spare*."""

    disk: str
    from_pool: str
    to_pool: str
    phase: MovePhase = MovePhase.REQUESTED
    fenced_in_switch: bool = False  # of a lost instance: the pools are as the switch has left them

    @classmethod
    def from_json(cls, stored: Mapping[str, Any]) -> Self:
        return cls(**{**stored, "phase": MovePhase(stored["phase"])})

    @property
    def is_in_doubt(self) -> bool:
        return self.phase is MovePhase.SWITCHING

    @property
    def is_spare_redundant(self) -> bool:
        """Whether the spare certainly has no data that the disk lacks."""
        return self.phase in {MovePhase.COPYING, MovePhase.SWITCHED}

    @property
    def pools(self) -> tuple[str, str]:
        return (self.from_pool, self.to_pool)

    @property
    def listed_pool(self) -> str:
        return self.to_pool if self.phase is MovePhase.SWITCHED else self.from_pool

    @property
    def spare_pool(self) -> str:
        return self.from_pool if self.phase is MovePhase.SWITCHED else self.to_pool

    def found_in(self, pool: str) -> Self:
        """Return the move once it is known that the current copy is in this one of its two pools."""
        if pool == self.to_pool:
            return replace(self, phase=MovePhase.SWITCHED)
        may_have_switched = self.phase in {MovePhase.SWITCHING, MovePhase.SWITCHED}
        return replace(self, phase=MovePhase.REVERTED) if may_have_switched else self

    def listed(self, disks: Iterable[Disk]) -> tuple[Disk, ...]:
        return tuple(replace(disk, pool=self.listed_pool) if disk.name == self.disk else disk for disk in disks)

    def with_spare(self, disks: Iterable[Disk]) -> tuple[Disk, ...]:
        listed = self.listed(disks)
        return (*listed, *(replace(disk, pool=self.spare_pool) for disk in listed if disk.name == self.disk))

    def as_payload(self) -> dict[str, str]:
        return {"disk": self.disk, "pool": self.to_pool, "previous_pool": self.from_pool}


@dataclass(frozen=True, slots=True, kw_only=True)
class SwitchSigns:
    """What one pool shows of a disk that moves."""

    has_disk: bool
    has_stale_copy: bool = False
    is_marked: bool = False  # the guest has switched to the disk in this pool


def stale_suffix(disk: str) -> str:
    """The switch sets the source aside under this suffix."""
    return f"{AsideReason.MOVED}-stale-{disk}"
