"""The calls of a simulated host that change single disks. They follow `fleet.hypervisor.libvirt.disks.data_disks`."""

from dataclasses import replace

from fleet.hypervisor.contract import Hypervisor
from fleet.hypervisor.disk_rules import asleep, disk_in_use, spare_in_use
from fleet.model import disks as listed
from fleet.model.disks import DEFAULT_POOL, ROOT
from fleet.model.domains.domain import DomainState, StopCause
from fleet.model.domains.driver_errors import Fault, HypervisorError, StorageOffline, raise_if_cancelled, refused
from fleet.model.operations.progress import never
from fleet.model.storage.disk_move import SwitchSigns, stale_suffix
from fleet.model.storage.leftovers import PoolPage
from fleet.storage.markers import marker_key
from tests.overlap.disks import Disk


class HostDisks(Hypervisor):
    """A base of `Host`. Here `disk` is an entry of a definition, and `file` what a pool has for it."""

    def require_online(self, *pools: str) -> None:
        """The worker checks the default pool."""
        for pool in pools:
            if pool != DEFAULT_POOL and self.pools[pool].is_offline:
                raise StorageOffline(f"pool {pool} at /{pool} does not answer")

    def root_pool(self, uuid):
        """Return the pool that its domain names for the root disk, or else the pool that has such a file."""
        if uuid in self.guests:
            return self.pools[self.guests[uuid].spec.pool]
        return next((pool for pool in self.pools.values() if ROOT in pool.files(uuid)), self.pools[DEFAULT_POOL])

    def file(self, uuid, disk) -> Disk | None:
        return self.pools[disk.pool].files(uuid).get(disk.name)

    def put_file(self, uuid, disk, file: Disk) -> None:
        self.pools[disk.pool].folder(uuid).files[disk.name] = file

    def write_blank(self, uuid, disk) -> None:
        if self.file(uuid, disk) is None:
            self.put_file(uuid, disk, Disk(disk.size_gb, (self._entry("blank"),)))

    def grow_file(self, uuid, disk, size_gb: int) -> None:
        self.put_file(uuid, disk, replace(self.file(uuid, disk), size_gb=size_gb))

    def disk_sizes(self):
        offline = {name for name, pool in self.pools.items() if pool.is_offline}
        readable = [uuid for uuid, guest in self.guests.items() if offline.isdisjoint(guest.spec.pools)]
        sizes = {uuid: {ROOT: disk_gb} for uuid in readable if (disk_gb := self.disk_gb(uuid))}
        for uuid, sizes_gb in sizes.items():
            for disk in self.guests[uuid].spec.data_disks:
                file = self.file(uuid, disk)
                sizes_gb[disk.name] = file.size_gb if file else 0
        return sizes

    def add_disk(self, uuid, disk):
        guest = self._existing(uuid)
        self.require_online(disk.pool, *guest.spec.pools)
        is_new = guest.disk_named(disk.name) is None
        if is_new and guest.is_saved:
            raise asleep()
        self.write_blank(uuid, disk)
        self.poll("defining")
        if is_new:
            guest.define(disk)
            if guest.is_active:
                guest.detached |= {disk.name}
        self.poll("plugging")
        return disk.name not in self.attach_disks(uuid)

    def grow_disk(self, uuid, name, size_gb):
        guest = self._existing(uuid)
        self.require_online(*guest.spec.pools)
        disk = guest.disk_named(name)
        if disk is None or self.file(uuid, disk) is None:
            raise refused("the guest's disk is missing")
        real_gb = self.file(uuid, disk).size_gb
        if size_gb > real_gb:
            if guest.is_saved:
                raise asleep()
            self._require_lock(uuid)
            self.grow_file(uuid, disk, size_gb)
            if not guest.is_active:
                guest.stopped_by = StopCause.FORCED  # the driver starts it paused to grow the disk
            self.poll("growing")
        guest.define(replace(disk, size_gb=max(size_gb, real_gb)))

    def release_disk(self, uuid, name, cancelled=never):
        if not self._is_attached(uuid, name):
            return
        guest = self.guests[uuid]
        raise_if_cancelled(cancelled)
        if guest.state is not DomainState.RUNNING:
            raise disk_in_use(name, "it is paused")
        guest.asked_for |= {name}
        self.poll("releasing")
        if not guest.holds_disks:
            guest.release_disks()
        if self._is_attached(uuid, name):
            raise_if_cancelled(cancelled)
            raise disk_in_use(name, "it did not react")

    def delete_disk(self, uuid, disk):
        self.require_online(disk.pool)
        if self._is_attached(uuid, disk.name):
            raise disk_in_use(disk.name, "it is still attached")
        if guest := self.guests.get(uuid):
            others = tuple(other for other in guest.spec.data_disks if other.name != disk.name)
            guest.spec = replace(guest.spec, data_disks=others)
            guest.detached -= {disk.name}
        self.poll("unlinking")
        self._require_unlocked(uuid, disk.pool, disk.name)
        pool = self.pools[disk.pool]
        pool.files(uuid).pop(disk.name, None)
        if disk.pool != DEFAULT_POOL and not pool.files(uuid):
            pool.folders.pop(uuid, None)

    def move_disk(self, spec):
        uuid = spec.uuid
        guest = self._existing(uuid)
        self.require_online(spec.disk.pool, *guest.spec.pools)
        if guest.is_saved:
            raise asleep()
        disk = guest.disk_named(spec.disk.name)
        if disk is None or self.file(uuid, disk) is None or self.file(uuid, spec.disk):
            raise refused("the disk is missing, or the pool has it already")
        if self.file(uuid, disk).size_gb > spec.disk.size_gb:
            raise refused("the disk was resized without fleet")
        self.pools[disk.pool].keep_stale_copy(uuid, disk.name)
        self.pools[spec.disk.pool].folder(uuid).switched.discard(disk.name)
        key = self._entry("partial")
        guest.mirror_key = key
        self.put_file(uuid, spec.disk, Disk(self.file(uuid, disk).size_gb, (key,)))
        self.mark_folders(uuid, [spec.disk.pool])
        self.poll("copying")
        raise_if_cancelled(spec.cancelled)
        spec.before_switch()
        self.poll("pivoting")
        is_mirrored = self.guests.get(uuid) is guest and guest.mirror_key == key and self.file(uuid, spec.disk)
        if not is_mirrored or self.pools[spec.disk.pool].is_offline:
            raise HypervisorError(Fault.REFUSED, "the copy of the disk ended early", transient=True)
        file = self.file(uuid, disk)
        is_written = guest.state is DomainState.RUNNING and disk.name not in guest.detached
        self.put_file(uuid, spec.disk, file.after(self._entry("write")) if is_written else file)
        if disk.name == ROOT:
            self.pools[spec.disk.pool].folder(uuid).own_disk = guest.spec.own_disk
        guest.define(replace(disk, pool=spec.disk.pool))
        self.pools[disk.pool].set_aside_disk(uuid, disk.name, stale_suffix(disk.name))
        self.pools[spec.disk.pool].folder(uuid).switched.add(disk.name)
        self.poll("pivoted")

    def settle_disk_move(self, uuid, name):
        guest = self._existing(uuid)
        guest.mirror_key = None
        disk = guest.disk_named(name)
        return disk and disk.pool

    def confirm_disk_move(self, uuid, name, pool):
        if uuid in self.pools[pool].folders:
            self.pools[pool].folder(uuid).switched.discard(name)

    def switch_signs(self, uuid, name, pool):
        self.require_online(pool)
        seen = self.pools[pool]
        return SwitchSigns(
            has_disk=name in seen.files(uuid),
            has_stale_copy=name in seen.files(f"{uuid}.{stale_suffix(name)}"),
            is_marked=uuid in seen.folders and name in seen.folder(uuid).switched,
        )

    def discard_spare(self, uuid, name, pool, suffix=None):
        self.require_online(pool)
        disk = self._existing(uuid).disk_named(name)
        if disk is None or disk.pool == pool:
            raise spare_in_use(name, pool)
        self._require_unlocked(uuid, pool, name)
        spares = self.pools[pool]
        if suffix is None:
            spares.files(uuid).pop(name, None)
            spares.folders.pop(f"{uuid}.{stale_suffix(name)}", None)
        elif name in spares.files(uuid):
            spares.set_aside_disk(uuid, name, suffix)
        if pool != DEFAULT_POOL and not spares.files(uuid):
            spares.folders.pop(uuid, None)
        stale = spares.keep_stale_copy(uuid, name)
        return f"{uuid}.{suffix}" if spares.files(f"{uuid}.{suffix}") else stale

    def attach_disks(self, uuid):
        guest = self.guests.get(uuid)
        if guest is None:
            return ()
        if guest.has_free_port and guest.is_active:
            guest.detached = frozenset()
        return tuple(sorted(guest.detached))

    def set_aside(self, uuid, suffix, pool=DEFAULT_POOL):
        self.require_online(pool)
        return self.pools[pool].set_aside(uuid, suffix)

    def require_unlocked(self, uuid, pools):
        for pool in pools:
            self._require_unlocked(uuid, pool)

    def set_aside_disks(self, uuid, disks, suffix):
        self.require_online(*(disk.pool for disk in disks))
        if uuid not in self.guests:
            for disk in disks:
                self.pools[disk.pool].set_aside_disk(uuid, disk.name, suffix)
        kept = f"{uuid}.{suffix}"
        return {disk.name: kept for disk in disks if self.file(kept, disk)}

    def set_aside_replacements(self, uuid, displacement, suffix):
        disks = (*displacement.set_aside, *displacement.added)
        self.require_online(*(disk.pool for disk in disks))
        for disk in disks:
            is_installed = disk in displacement.added or self.file(f"{uuid}.{displacement.suffix}", disk)
            if is_installed and self.file(uuid, disk):
                self._require_unlocked(uuid, disk.pool, disk.name)
                self.pools[disk.pool].set_aside_disk(uuid, disk.name, suffix)
        kept = f"{uuid}.{suffix}"
        return [kept for disk in disks if self.file(kept, disk)]

    def put_back_disks(self, uuid, disks, suffix):
        self.require_online(*(disk.pool for disk in disks))
        for disk in disks:
            if self.file(f"{uuid}.{suffix}", disk):
                self._require_unlocked(uuid, disk.pool, disk.name)
            self.pools[disk.pool].put_back_disk(uuid, disk.name, suffix)

    def set_aside_dropped(self, uuid, disk, suffix):
        if disk.pool not in self.pools or self.file(uuid, disk) is None:
            return None
        self.pools[disk.pool].set_aside_disk(uuid, disk.name, suffix)
        return f"{uuid}.{suffix}"

    def disown_copy(self, uuid, pool):
        if self.has_own_copy(uuid, pool) and not self.pools[pool].storage:
            self.pools[pool].folder(uuid).mark = None

    def pool_entries(self, pool, start=""):
        return PoolPage(pool, tuple(entry for name, entry in self.pools[pool].entries().items() if name >= start))

    def entry_user(self, pool, name):
        entry = self.pools[pool].entries().get(name)
        guest = self.guests.get(name.partition("/")[0])
        if entry and guest and any(disk.pool == pool and disk.name in entry.disks for disk in guest.spec.disks):
            return f"domain {guest.spec.name} uses it"
        return None

    def purge_entry(self, pool, name, stamp, leftover_id):
        if user := self.entry_user(pool, name):
            raise refused(user)
        self.pools[pool].purge(name, stamp)
        return True

    def has_own_copy(self, uuid, pool=DEFAULT_POOL):
        self.require_online(pool)
        return self.pools[pool].has_own_copy(uuid)

    def foreign_markers(self, uuid, pools):
        marks = {}
        for pool, folder in self._shared_folders(uuid, pools).items():
            names = folder.domain_marks | ({folder.mark[1]} if folder.mark else set())
            marks[pool] = [marker_key(uri) for uri, host in self.peers.items() if host.name in names - {self.name}]
        return marks

    def mark_folders(self, uuid, pools):
        for folder in self._shared_folders(uuid, pools).values():
            folder.domain_marks.add(self.name)

    def surviving_disks(self, uuid, disks):
        self.require_online(*(disk.pool for disk in disks))
        return {disk.name for disk in disks if self.file(uuid, disk)}

    def stored_data_disks(self, uuid, pools):
        self.require_online(*pools)
        files = [(pool, name) for pool in pools for name in self.pools[pool].files(uuid) if name != ROOT]
        return [listed.Disk(name=name, size_gb=0, pool=pool) for pool, name in files]

    def _shared_folders(self, uuid, pools):
        shared = [pool for pool in pools if self.pools[pool].storage and self.pools[pool].files(uuid)]
        return {pool: self.pools[pool].folders[uuid] for pool in shared}

    def _require_unlocked(self, uuid, pool, name=None) -> None:
        """Only the locks of running hosts count here."""
        folder = self._shared_folders(uuid, [pool]).get(pool)
        for host in self.peers.values():
            guest = host.guests.get(uuid)
            if folder is None or host is self or guest is None or not guest.is_active:
                continue
            used = {disk.name for disk in guest.spec.disks if host.pools[disk.pool].folders.get(uuid) is folder}
            locked = (used - guest.detached) & folder.files.keys()
            if locked and name in {None, *locked}:
                raise HypervisorError(Fault.DISK_LOCKED, "a guest uses the disk", transient=True, by_request=True)

    def _is_attached(self, uuid, name) -> bool:
        guest = self.guests.get(uuid)
        if guest is None or guest.disk_named(name) is None or name in guest.detached:
            return False
        if guest.is_saved:
            raise asleep()
        return guest.is_active
