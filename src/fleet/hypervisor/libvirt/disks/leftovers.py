"""The part of the libvirt driver that lists and purges leftovers. The control plane decides what is a leftover."""

import os
from collections.abc import Callable
from functools import cached_property, partial
from pathlib import Path
from typing import Any, Final, TypeVar

from fleet.hypervisor import kept_disks
from fleet.hypervisor.libvirt import adoption
from fleet.hypervisor.libvirt.connection import Lane
from fleet.hypervisor.libvirt.disks import changes as disk_changes
from fleet.hypervisor.libvirt.disks.data_disks import GuestDisks
from fleet.hypervisor.libvirt.disks.file_users import FileUsers
from fleet.hypervisor.libvirt.disks.swaps import GuestSwaps
from fleet.model.disks import DEFAULT_POOL, Disk
from fleet.model.driver_errors import StorageOffline, file_errors, refused
from fleet.model.leftovers import ENTRY_NAME, UUID_CHARACTERS, PoolPage, is_note
from fleet.storage.directory import entries as pool_entries
from fleet.storage.directory import locks
from fleet.storage.directory.aside import AsideFolder
from fleet.storage.directory.disk_files import data_path, files_of
from fleet.storage.directory.folders import NO_ANSWER
from fleet.storage.footprints import files_below
from fleet.storage.mounted_folder import ANSWER_SECONDS
from fleet.storage.swap import STAGING_PREFIX
from fleet.telemetry import get_logger
from fleet.time_limit import TimeLimit

T = TypeVar("T")

ERASE_SECONDS: Final = 2.0  # a large file takes longer to unlink than the control plane waits for an answer

_log = get_logger(__name__)


class GuestLeftovers(GuestDisks):
    """A base of `LibvirtHypervisor`."""

    def pool_entries(self, pool: str, start: str = "") -> PoolPage:
        return self._read_pool(pool, partial(pool_entries.read_page, self._folders.pools.path_of(pool), start))

    def entry_user(self, pool: str, name: str) -> str | None:
        path = self._path_of_entry(pool, name)
        files = self._read_pool(pool, partial(files_below, path))
        return self._link.call(partial(self._user_of, pool=pool, files=list(files)), lane=Lane.GUEST)

    def purge_entry(self, pool: str, name: str, stamp: str, leftover_id: str) -> bool:
        path = self._path_of_entry(pool, name)
        uuid = name[:UUID_CHARACTERS]

        def withdraw(connection: Any) -> Path:
            self._require_unused(connection, pool, path)
            return pool_entries.withdraw(self._folders.pools.path_of(pool), name, stamp, leftover_id)

        self._folders.pools.require_online(pool)
        with file_errors(f"{name} cannot be removed"):
            if is_note(name):
                self._link.call(partial(self._purge_kept, note=path, stamp=stamp), lane=Lane.JOB, uuid=uuid)
                return True
            if path.name.startswith(STAGING_PREFIX):
                pool_entries.require_unchanged(path, stamp)
                GuestSwaps(self._link, self._folders, uuid).give_up(path.name)
                return True
            # The lane keeps out an `add_disk`, which takes over a file that has the name of its disk.
            withdrawn = self._link.call(withdraw, lane=Lane.JOB, uuid=uuid)
            try:
                TimeLimit(ERASE_SECONDS).run(partial(pool_entries.erase, withdrawn))
            except TimeoutError:
                return False
        return True

    def set_aside_dropped(self, uuid: str, disk: Disk, suffix: str) -> str | None:
        if disk.pool not in self._folders.pools.names:  # the guest has come from a node with that pool
            return None
        aside = AsideFolder(self._folders.of(uuid, disk.pool), suffix)
        has_file = bool(self._read_pool(disk.pool, partial(files_of, aside.guest_folder, disk.name)))

        def take(domain: Any) -> None:
            self._require_unused(domain.connect(), disk.pool, data_path(aside.guest_folder, disk.name))
            disk_changes.undefine(self._link.libvirt, domain, disk.name)  # the metadata may still list it
            if has_file:
                aside.take(disk.name)

        with file_errors(f"disk {disk.name} cannot be set aside"):
            self._change_disks(uuid, take)
            return next(map(str, files_of(aside.path, disk.name)), None)

    def disown_copy(self, uuid: str, pool: str) -> None:
        if self.has_own_copy(uuid, pool) and not self._folders.pools.is_shared(pool):
            self._folders.marks(uuid, pool).disown()

    def _note_kept_disks(self, domain: Any) -> None:
        """Call this before the domain is undefined: only its definition has the paths."""
        definition = self._link.definition(domain)
        if not definition.domain.adopted:
            return
        for disk in set(map(Path, definition.disk_sources)).intersection(definition.files):
            try:
                self._folders.pools.require_online(DEFAULT_POOL)
                if disk.is_file():
                    kept_disks.write_note(self._folders.pools.path_of(DEFAULT_POOL), domain.UUIDString(), disk)
            except (OSError, StorageOffline) as error:  # a full pool must not prevent a delete
                _log.warning("disk.not_noted", instance_id=domain.UUIDString(), path=str(disk), error=str(error))

    def _purge_kept(self, connection: Any, note: Path, stamp: str) -> None:
        lib = self._link.libvirt
        disk = kept_disks.disk_of(note)
        if disk is None:
            raise refused(pool_entries.CHANGED)
        if reason := FileUsers(lib, connection).reason_to_keep(str(disk)):
            raise refused(reason)
        locks.require_unlocked([disk])
        pool_entries.require_unchanged(disk, stamp)
        failure = adoption.delete_file(lib, connection, str(disk))
        if failure:
            raise refused(f"{failure}; make its folder a storage pool of libvirt, and repeat the purge")
        note.unlink(missing_ok=True)

    def _path_of_entry(self, pool: str, name: str) -> Path:
        if not ENTRY_NAME.fullmatch(name):
            raise refused(f"fleet has not made {name!r}")
        return self._folders.pools.path_of(pool) / name

    def _user_of(self, connection: Any, pool: str, files: list[Path]) -> str | None:
        users = FileUsers(self._link.libvirt, connection)
        for file in files:
            if user := users.user_of(str(file)):
                return f"{user} uses {file.name}"
        # A power cut leaves a local disk with QEMU's user. Only this node's domains could use that unreadable file.
        probed = [file for file in files if self._folders.pools.is_shared(pool) or os.access(file, os.R_OK)]
        with file_errors("the locks cannot be read"):
            return locks.possible_use(probed)

    def _require_unused(self, connection: Any, pool: str, path: Path) -> None:
        if use := self._user_of(connection, pool, list(files_below(path))):
            raise refused(use)

    def _read_pool(self, pool: str, action: Callable[[], T]) -> T:
        self._folders.pools.require_online(pool)
        with file_errors(f"pool {pool} cannot be read"):
            try:
                return self._read_limits[pool].run(action)
            except TimeoutError as error:
                raise self._folders.pools.offline(pool, NO_ANSWER) from error

    @cached_property
    def _read_limits(self) -> dict[str, TimeLimit]:
        return {pool: TimeLimit(ANSWER_SECONDS) for pool in self._folders.pools.names}
