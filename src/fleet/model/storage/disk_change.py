"""One change of an instance's data disks, as its operation stores it."""

from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from typing import Any, Final, Self

from fleet.model.disks import Disk
from fleet.model.lifecycle import OperationKind
from fleet.model.operations.operation_params import DestructiveParams

CHANGE_KINDS: Final = (OperationKind.ADD_DISK, OperationKind.RESIZE_DISK, OperationKind.REMOVE_DISK)
DISK_KINDS: Final = (*CHANGE_KINDS, OperationKind.MOVE_DISK, OperationKind.REPAIR_DISKS)


@dataclass(frozen=True, slots=True)
class DiskChange:
    disk: Disk  # as it is afterwards, or as it was before a remove
    previous_size_gb: int | None  # None: the disk is new

    @classmethod
    def of(cls, params: Mapping[str, Any]) -> Self:
        return cls(Disk(**params["disk"]), params["previous_size_gb"])

    def stored(self, awaited_copies: Sequence[str] | None) -> dict[str, Any]:
        return asdict(self) | DestructiveParams(awaited_copies=awaited_copies).stored()

    def as_payload(self) -> dict[str, Any]:
        disk = self.disk
        return {
            "disk": disk.name,
            "pool": disk.pool,
            "size_gb": disk.size_gb,
            "previous_size_gb": self.previous_size_gb,
        }

    def listed_in(self, disks: Sequence[Disk]) -> list[Disk]:
        if self.previous_size_gb is None:
            return [*disks, self.disk]
        return [self.disk if disk.name == self.disk.name else disk for disk in disks]

    def removed_from(self, disks: Sequence[Disk]) -> list[Disk]:
        return [disk for disk in disks if disk.name != self.disk.name]

    def undone_in(self, disks: Sequence[Disk]) -> list[Disk]:
        """The option `snapshot` stays, because it changes without an operation."""
        if self.previous_size_gb is None:
            return self.removed_from(disks)
        return [replace(disk, size_gb=self.previous_size_gb) if disk.name == self.disk.name else disk for disk in disks]
