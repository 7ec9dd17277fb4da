"""The part of the libvirt driver that sets disks aside, and lists and purges what the control plane calls leftovers."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property, partial
from pathlib import Path, PurePath
from typing import Any, Final, TypeVar

from fleet.hypervisor.libvirt import adoption
from fleet.hypervisor.libvirt.connection import LibvirtConnection, LibvirtLane
from fleet.hypervisor.libvirt.disks import changes as disk_changes
from fleet.hypervisor.libvirt.disks.access import DiskAccess
from fleet.hypervisor.libvirt.disks.file_users import FileUsers
from fleet.hypervisor.libvirt.disks.swaps import GuestSwaps
from fleet.model.disks import DEFAULT_POOL, Disk
from fleet.model.domains.driver_errors import HypervisorError, StorageOffline, file_errors, refused
from fleet.model.operations.operation_params import Displacement
from fleet.model.storage.leftovers import ENTRY_NAME, UUID_CHARACTERS, PoolEntry, PoolPage, is_note
from fleet.storage import kept_disks
from fleet.storage.file_locks import require_unlocked
from fleet.storage.footprints import CHANGED, require_unchanged
from fleet.storage.guests import GuestStorage
from fleet.storage.mounted_folder import ANSWER_SECONDS
from fleet.storage.pool import NO_ANSWER, STAGING_PREFIX, Pool
from fleet.telemetry import get_logger
from fleet.time_limit import TimeLimit

T = TypeVar("T")

ERASE_SECONDS: Final = 2.0  # a large file takes longer to unlink than the control plane waits for an answer

_log = get_logger(__name__)


@dataclass(kw_only=True, eq=False)
class GuestLeftovers:
    link: LibvirtConnection
    storage: GuestStorage
    access: DiskAccess

    def set_aside(self, uuid: str, suffix: str, pool: str = DEFAULT_POOL) -> str | None:
        volumes = self.storage.online(uuid, [pool])[pool]
        aside = volumes.aside(suffix)
        with file_errors(f"the disks of {uuid} cannot be set aside", transient=True):
            volumes.delete_rescue()
            if pool == DEFAULT_POOL:
                self.storage.home(uuid).delete_rescue()
            if pool == DEFAULT_POOL and not volumes.names() and self.storage.home(uuid).is_bare():
                volumes.delete_all()
            else:
                aside.take_all()
            return aside.location()

    def set_aside_disks(self, uuid: str, disks: Sequence[Disk], suffix: str) -> Mapping[str, str]:
        volumes = self.storage.online(uuid, {disk.pool for disk in disks})
        self.access.finish_restore(uuid, volumes.keys())
        has_domain = self.link.has_domain(uuid)
        locations = {}
        with file_errors(f"the disks of {uuid} cannot be set aside", transient=True):
            for disk in disks:
                aside = volumes[disk.pool].aside(suffix)
                if not has_domain:
                    aside.take(disk.name)
                if kept := aside.location(disk.name):
                    locations[disk.name] = kept
        return locations

    def set_aside_replacements(self, uuid: str, displacement: Displacement, suffix: str) -> Sequence[str]:
        disks = (*displacement.set_aside, *displacement.added)
        volumes = self.storage.online(uuid, {disk.pool for disk in disks})
        self.access.finish_restore(uuid, volumes.keys())
        locations = []
        with file_errors(f"the disks of {uuid} cannot be set aside", transient=True):
            for disk in disks:
                in_pool = volumes[disk.pool]
                aside = in_pool.aside(suffix)
                is_installed = disk in displacement.added or in_pool.aside(displacement.suffix).has_whole(disk.name)
                if is_installed and in_pool.find(disk.name):
                    self.storage.require_unlocked(uuid, [disk.pool], disk.name)
                    aside.take(disk.name)
                if kept := aside.location(disk.name):
                    locations.append(kept)
        return locations

    def put_back_disks(self, uuid: str, disks: Sequence[Disk], suffix: str) -> None:
        volumes = self.storage.online(uuid, {disk.pool for disk in disks})
        self.access.finish_restore(uuid, volumes.keys())
        with file_errors(f"the disks of {uuid} cannot be put back", transient=True):
            for disk in disks:
                aside = volumes[disk.pool].aside(suffix)
                if aside.location(disk.name):
                    self.storage.require_unlocked(uuid, [disk.pool], disk.name)
                    self.storage.markers(uuid, disk.pool).disown()
                aside.give_back(disk.name)

    def set_aside_dropped(self, uuid: str, disk: Disk, suffix: str) -> str | None:
        if disk.pool not in self.storage.pools.names:  # the guest has come from a node with that pool
            return None
        pool = self.storage.pools[disk.pool]
        volumes = pool.volumes(uuid)
        found = self._read(pool, partial(volumes.find, disk.name))
        aside = volumes.aside(suffix)

        def take(domain: Any) -> None:
            self._require_unused(domain.connect(), pool, [volume.location for volume in found])
            disk_changes.undefine(self.link.libvirt, domain, disk.name)  # the metadata may still list it
            if found:
                aside.take(disk.name)

        with file_errors(f"disk {disk.name} cannot be set aside"):
            self.access.change(uuid, take)
            return aside.location(disk.name)

    def needed_images(self) -> set[Path] | None:
        """An overlay that was set aside cannot be read without its image. None: a pool cannot name these images."""
        images: set[Path] = set()
        for name in self.storage.pools.names:
            pool = self.storage.pools[name]
            try:
                of_pool = self._read(pool, pool.images_of_aside_disks)
            except (StorageOffline, HypervisorError):
                return None
            if of_pool is None:
                return None
            images |= of_pool
        return images

    def entries(self, pool: Pool, start: str) -> PoolPage:
        return self._read(pool, partial(pool.entries, start))

    def measure_entry(self, pool: Pool, name: str) -> PoolEntry | None:
        return self._read(pool, partial(pool.measure, name))

    def entry_user(self, pool: Pool, name: str) -> str | None:
        _require_entry_name(name)
        locations = self._read(pool, partial(pool.locations_in, name))
        return self.link.call(partial(self._user_of, pool=pool, locations=locations), lane=LibvirtLane.GUEST)

    def purge_entry(self, pool: Pool, name: str, stamp: str, leftover_id: str) -> bool:
        _require_entry_name(name)
        uuid = name[:UUID_CHARACTERS]
        _, _, nested_name = name.partition("/")

        def withdraw(connection: Any) -> str:
            self._require_unused(connection, pool, pool.locations_in(name))
            return pool.withdraw(name, stamp, leftover_id)

        pool.require_online()
        with file_errors(f"{name} cannot be removed"):
            if is_note(name):
                purge = partial(self._purge_kept, note=pool.folder / name, stamp=stamp)
                self.link.call(purge, lane=LibvirtLane.JOB, uuid=uuid)
                return True
            if nested_name.startswith(STAGING_PREFIX):
                pool.require_unchanged(name, stamp)
                GuestSwaps(self.link, self.storage, uuid).give_up(nested_name)
                return True
            # The lane keeps out an `add_disk`, which takes over a volume that has the name of its disk.
            withdrawn = self.link.call(withdraw, lane=LibvirtLane.JOB, uuid=uuid)
            try:
                TimeLimit(ERASE_SECONDS).run(partial(pool.erase, withdrawn))
            except TimeoutError:
                return False
        return True

    def note_kept_disks(self, domain: Any) -> None:
        """Call this before the domain is undefined: only its definition has the paths."""
        definition = self.link.definition(domain)
        if not definition.domain.adopted:
            return
        for disk in set(map(Path, definition.disk_sources)).intersection(definition.files):
            try:
                self.storage.pools.require_online(DEFAULT_POOL)
                if disk.is_file():
                    kept_disks.write_note(self.storage.pools[DEFAULT_POOL].folder, domain.UUIDString(), disk)
            except (OSError, StorageOffline) as error:  # a full pool must not prevent a delete
                _log.warning("disk.not_noted", instance_id=domain.UUIDString(), path=str(disk), error=str(error))

    def _purge_kept(self, connection: Any, note: Path, stamp: str) -> None:
        lib = self.link.libvirt
        disk = kept_disks.disk_of(note)
        if disk is None:
            raise refused(CHANGED)
        if reason := FileUsers(lib, connection).reason_to_keep(str(disk)):
            raise refused(reason)
        require_unlocked([disk])
        require_unchanged(disk, stamp)
        failure = adoption.delete_file(lib, connection, str(disk))
        if failure:
            raise refused(f"{failure}; make its folder a storage pool of libvirt, and repeat the purge")
        note.unlink(missing_ok=True)

    def _user_of(self, connection: Any, pool: Pool, locations: Sequence[str]) -> str | None:
        users = FileUsers(self.link.libvirt, connection)
        for location in locations:
            if user := users.user_of(location):
                return f"{user} uses {PurePath(location).name}"
        with file_errors("the locks cannot be read"):
            return pool.possible_use(locations)

    def _require_unused(self, connection: Any, pool: Pool, locations: Sequence[str]) -> None:
        if use := self._user_of(connection, pool, locations):
            raise refused(use)

    def _read(self, pool: Pool, action: Callable[[], T]) -> T:
        pool.require_online()
        with file_errors(f"pool {pool.name} cannot be read"):
            try:
                return self._read_limits[pool.name].run(action)
            except TimeoutError as error:
                raise pool.offline(NO_ANSWER) from error

    @cached_property
    def _read_limits(self) -> dict[str, TimeLimit]:
        return {pool: TimeLimit(ANSWER_SECONDS) for pool in self.storage.pools.names}


def _require_entry_name(name: str) -> None:
    if not ENTRY_NAME.fullmatch(name):
        raise refused(f"fleet has not made {name!r}")
