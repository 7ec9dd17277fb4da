"""Where a node keeps its guests' files. A guest has the folder POOL/UUID in each storage pool that it uses."""

from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from uuid import UUID

from fleet.hypervisor.disk_marks import DiskMarks
from fleet.model.disks import DEFAULT_POOL
from fleet.pool_folders import PoolFolders


@dataclass(frozen=True, slots=True)
class GuestFolders:
    pools: PoolFolders
    node: str  # its migration URI

    def of(self, uuid: str, pool: str = DEFAULT_POOL) -> Path:
        """The folder in the default pool also has the seed, the console log and the UEFI variables."""
        return self.pools.path_of(pool) / str(UUID(uuid))

    def online(self, uuid: str, pools: Iterable[str]) -> dict[str, Path]:
        """Return the folders by pool, or raise StorageOffline. The worker has checked the default pool already."""
        folders = {pool: self.of(uuid, pool) for pool in pools}
        for pool in folders.keys() - {DEFAULT_POOL}:
            self.pools.require_online(pool)
        return folders

    def online_pools(self) -> list[str]:
        return [DEFAULT_POOL, *filter(self.pools.is_online, self.pools.further)]

    def marks(self, uuid: str, pool: str = DEFAULT_POOL) -> DiskMarks:
        return DiskMarks(self.of(uuid, pool), self.node)

    def begin_create(self, uuid: str, pools: Iterable[str]) -> None:
        for pool in filter(self.pools.is_shared, pools):
            self.marks(uuid, pool).creating()
