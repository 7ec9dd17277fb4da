"""Where a node keeps its guests' files. A guest has the folder POOL/UUID in each storage pool that it uses."""

import shutil
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from uuid import UUID, uuid4

from fleet.hypervisor.contract import DomainSpec
from fleet.hypervisor.libvirt.disks import owners
from fleet.hypervisor.libvirt.host import Host
from fleet.model.disks import DEFAULT_POOL
from fleet.model.driver_errors import file_errors, refused
from fleet.model.leftovers import AsideReason
from fleet.storage.directory import locks
from fleet.storage.directory.aside import AsideFolder
from fleet.storage.directory.disk_files import all_disk_files, disk_name_of, files_of, holds_data
from fleet.storage.directory.folders import PoolFolders
from fleet.storage.markers import Markers
from fleet.storage.swap import swaps_in


@dataclass(frozen=True, slots=True)
class GuestStorage:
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

    def shared(self, uuid: str, pools: Iterable[str]) -> dict[str, Path]:
        """Like `online`, for the pools on shared storage."""
        return self.online(uuid, filter(self.pools.is_shared, pools))

    def require_unlocked(self, uuid: str, pools: Iterable[str], name: str | None = None) -> None:
        """Raise DISK_LOCKED if a guest, on any host, uses this disk on shared storage. Without a name: any disk."""
        with file_errors("the guest's folder cannot be used", transient=True):
            for folder in self.shared(uuid, pools).values():
                locks.require_unlocked(all_disk_files(folder) if name is None else files_of(folder, name))

    def marks(self, uuid: str, pool: str = DEFAULT_POOL) -> Markers:
        return Markers(self.of(uuid, pool), self.node, pool)

    def begin_create(self, uuid: str, pools: Iterable[str]) -> None:
        for pool in filter(self.pools.is_shared, pools):
            self.marks(uuid, pool).creating()

    def require_data(self, spec: DomainSpec) -> None:
        """A blank file must never stand in for a disk that held data."""
        for disk in spec.disks_with_data:
            folder = self.of(spec.uuid, disk.pool)
            with file_errors("the guest's folder cannot be used"):
                if disk.name not in spec.unconfirmed_disks and not files_of(folder, disk.name):
                    raise refused(f"disk {disk.name} of {spec.name} is not in {folder}; check what is mounted there")

    def undo_create(self, spec: DomainSpec) -> None:
        """Remove the folders that hold no data, and that no other node may use."""
        for pool in set(spec.pools) - {disk.pool for disk in spec.disks_with_data}:
            if not self.pools.is_shared(pool) or self.marks(spec.uuid, pool).is_own_copy():
                self.require_unlocked(spec.uuid, [pool])
                shutil.rmtree(self.of(spec.uuid, pool), ignore_errors=True)

    def begin_receive(self, spec: DomainSpec, shared_pools: frozenset[str]) -> dict[str, Path]:
        """Return the folders that get a copy, by pool. No file goes before the marks of all pools agree."""
        folders = self.online(spec.uuid, spec.pools)
        confirmed = [disk for disk in spec.disks if disk.name not in spec.unconfirmed_disks]
        for pool in folders:
            names = [disk.name for disk in confirmed if disk.pool == pool]
            self.marks(spec.uuid, pool).receiving(names, shared=pool in shared_pools)
        unshared = {pool: folder for pool, folder in folders.items() if pool not in shared_pools}
        self.require_unlocked(spec.uuid, unshared)
        with file_errors("the guest's folder cannot be used"):
            for swap in swaps_in(unshared):  # from an earlier stay of the guest
                swap.remove()
            for folder in unshared.values():
                _clear_disks(folder)
        return unshared

    def keep_owners(self, xml: str, uuid: str, pools: Iterable[str], host: Host) -> str:
        for pool in filter(self.pools.is_shared, pools):
            xml = owners.keep_owners(xml, self.of(uuid, pool), host)
        return xml


def _clear_disks(folder: Path) -> None:
    """A copy skips what the source has never written, so it needs empty targets.

    The guest may have been rebuilt or restored since it left, so an old disk may be the only copy of its data.
    """
    aside = AsideFolder(folder, AsideReason.OUTDATED.suffix(str(uuid4())))
    for name in {disk_name_of(file) for file in all_disk_files(folder) if holds_data(file)}:
        aside.take(name)
    for blank in all_disk_files(folder):
        blank.unlink(missing_ok=True)
