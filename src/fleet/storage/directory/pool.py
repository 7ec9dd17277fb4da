"""A pool that is a folder."""

import errno
import os
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from uuid import UUID

from fleet.model.base.units import GIB
from fleet.model.disks import DEFAULT_POOL
from fleet.model.domains.driver_errors import StorageOffline
from fleet.model.nodes.findings import Finding
from fleet.model.storage.leftovers import PoolPage
from fleet.model.storage.storage_pools import PoolSample
from fleet.storage.directory import entries
from fleet.storage.directory.aside import bases_of_aside_disks
from fleet.storage.directory.checks import check_further_pool, check_storage
from fleet.storage.directory.folders import PoolFolders, PoolMarker
from fleet.storage.directory.marking import mark_pool
from fleet.storage.directory.volumes import DirectoryVolumes
from fleet.storage.file_locks import possible_use
from fleet.storage.footprints import files_below, guests_occupied_mb, has_undeletable, require_unchanged
from fleet.storage.mounted_folder import ANSWER_SECONDS
from fleet.storage.pool import NO_ANSWER, GuestVolumes, OpenInQemu, Pool, PoolSpace, QemuUser
from fleet.storage.write_probe import write_and_read_back
from fleet.time_limit import TimeLimit


class DirectoryPool(Pool):
    def __init__(self, name: str, folders: PoolFolders) -> None:
        self.name = name
        self.storage = folders.locations[name].storage
        self.folder = folders.path_of(name)
        self._folders = folders  # of all such pools, because no two may be on one file system
        self._write_limit = TimeLimit(ANSWER_SECONDS)

    def require_online(self) -> None:
        self._folders.require_online(self.name)

    def offline(self, cause: str) -> StorageOffline:
        return self._folders.offline(self.name, cause)

    def probe(self) -> PoolSample:
        try:
            self.require_online()
            self._write_limit.run(lambda: write_and_read_back(str(self.folder)))
        except StorageOffline as offline:
            return PoolSample(offline=str(offline))
        except TimeoutError:
            return PoolSample(offline=str(self.offline(NO_ANSWER)))
        except OSError as error:
            if error.errno not in {errno.ENOSPC, errno.EDQUOT}:  # the figures show a full pool
                return PoolSample(offline=str(self.offline(f"cannot be written: {error.strerror or error}")))
        return PoolSample()

    def space(self) -> PoolSpace:
        usage = os.statvfs(self.folder)
        # The marker is read last. After an unmount, the figures would be those of another file system.
        size_gb = None if self.name == DEFAULT_POOL else PoolMarker.read(self.folder).fixed_size_gb
        if size_gb is None:
            return PoolSpace(usage.f_blocks * usage.f_frsize, usage.f_bavail * usage.f_frsize)
        used_bytes = 0
        for parent, _, names in os.walk(self.folder):
            for name in names:
                with suppress(FileNotFoundError):
                    used_bytes += Path(parent, name).lstat().st_blocks * 512
        free_gb = max(0, size_gb - used_bytes // GIB)
        return PoolSpace(size_gb * GIB, free_gb * GIB, is_declared=True)

    def guests_mb(self) -> int:
        return guests_occupied_mb(str(self.folder))

    def has_undeletable(self) -> bool:
        return has_undeletable(str(self.folder))

    def prepare(self, *, any_file_system: bool = False, again: bool = False) -> bool:
        return mark_pool(self._folders, self.name, any_file_system=any_file_system, again=again)

    def check(
        self, qemu: QemuUser | None, *, has_libvirt: bool, open_in_qemu: OpenInQemu | None = None
    ) -> Iterator[Finding]:
        if self.name == DEFAULT_POOL:
            return check_storage(self.folder, qemu, is_shared=bool(self.storage), has_libvirt=has_libvirt)
        return check_further_pool(self, qemu)

    def volumes(self, uuid: str) -> GuestVolumes:
        return DirectoryVolumes(self.folder / str(UUID(uuid)), self.name)

    def images_of_aside_disks(self) -> set[Path] | None:
        return bases_of_aside_disks(self.folder)

    def entries(self, start: str = "") -> PoolPage:
        return entries.read_page(self.folder, start)

    def locations_in(self, entry: str) -> list[str]:
        return [str(file) for file in files_below(self.folder / entry)]

    def possible_use(self, locations: Sequence[str]) -> str | None:
        # A power cut leaves a local disk with QEMU's user. Only this node's domains could use that unreadable file.
        return possible_use(Path(file) for file in locations if self.storage or os.access(file, os.R_OK))

    def require_unchanged(self, entry: str, stamp: str) -> None:
        require_unchanged(self.folder / entry, stamp)

    def withdraw(self, entry: str, stamp: str, leftover_id: str) -> str:
        return entries.withdraw(self.folder, entry, stamp, leftover_id).name

    def erase(self, entry: str) -> None:
        entries.erase(self.folder / entry)
