"""Where a node keeps its guests' files. A guest has the folder POOL/UUID in each storage pool that it uses."""

from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from uuid import UUID

from fleet.hypervisor.disk_marks import DiskMarks
from fleet.model.disks import DEFAULT_POOL


@dataclass(frozen=True, slots=True, kw_only=True)
class GuestFolders:
    default: Path
    shares_default: bool
    node: str  # its migration URI

    def of(self, uuid: str, pool: str = DEFAULT_POOL) -> Path:
        """The folder in the default pool also has the seed, the console log and the UEFI variables."""
        return {DEFAULT_POOL: self.default}[pool] / str(UUID(uuid))

    def online(self, uuid: str, pools: Iterable[str]) -> dict[str, Path]:
        return {pool: self.of(uuid, pool) for pool in pools}

    def is_shared(self, pool: str) -> bool:
        return pool == DEFAULT_POOL and self.shares_default

    def marks(self, uuid: str, pool: str = DEFAULT_POOL) -> DiskMarks:
        return DiskMarks(self.of(uuid, pool), self.node)

    def begin_create(self, uuid: str, pools: Iterable[str]) -> None:
        for pool in filter(self.is_shared, pools):
            self.marks(uuid, pool).creating()
