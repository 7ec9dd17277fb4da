"""The part of the libvirt driver that adds, grows, removes and sets aside disks."""

import shutil
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final, TypeVar

from fleet.hypervisor.disk_rules import disk_in_use, require_data_disk
from fleet.hypervisor.libvirt.connection import CANCEL_POLL_SECONDS, Lane
from fleet.hypervisor.libvirt.disks import changes as disk_changes
from fleet.hypervisor.libvirt.disks import owners
from fleet.hypervisor.libvirt.disks.copies import GuestCopies
from fleet.hypervisor.libvirt.power import START_SECONDS
from fleet.model.disks import DEFAULT_POOL, Disk
from fleet.model.driver_errors import Fault, HypervisorError, file_errors, raise_if_cancelled, unfit_request
from fleet.model.progress import Cancelled, never
from fleet.storage.directory.aside import AsideFolder
from fleet.storage.directory.disk_files import all_disk_files, data_disk_names, data_path, files_of
from fleet.storage.files import is_present

T = TypeVar("T")

RELEASE_SECONDS: Final = 60.0
# A booting guest misses the request. But on a native PCIe port, a second one within 5 s withdraws the first.
ASK_AGAIN_SECONDS: Final = 20.0


class GuestDisks(GuestCopies):
    """A base of `LibvirtHypervisor`."""

    def add_disk(self, uuid: str, disk: Disk) -> bool:
        folder = self._folders.online(uuid, [disk.pool])[disk.pool]

        def add(domain: Any) -> bool:
            host = self._link.host(domain.connect())
            label = partial(self._folders.keep_owners, uuid=uuid, pools=[disk.pool], host=host)
            disk_changes.define(self._link.libvirt, domain, disk, data_path(folder, disk.name), label)
            return disk.name not in disk_changes.attach(self._link.libvirt, domain)

        is_attached = self._change_disks(uuid, add)
        if is_attached is None:
            raise HypervisorError(Fault.NO_SUCH_DOMAIN, f"there is no domain {uuid}")
        return is_attached

    def grow_disk(self, uuid: str, name: str, size_gb: int) -> None:
        grow = partial(disk_changes.grow, self._link.libvirt, name=name, size_gb=size_gb, shared=self._shared_cpus())
        if self._change_disks(uuid, grow) is None:
            raise HypervisorError(Fault.NO_SUCH_DOMAIN, f"there is no domain {uuid}")

    def release_disk(self, uuid: str, name: str, cancelled: Cancelled = never) -> None:
        require_data_disk(name)
        ask_at = time.monotonic()
        deadline = ask_at + RELEASE_SECONDS
        objection = None
        while self._link.on_domain(uuid, partial(disk_changes.is_attached, name=name)):
            seen = self._link.events[uuid]
            raise_if_cancelled(cancelled)
            if time.monotonic() >= deadline:
                cause = f"it did not react within {RELEASE_SECONDS:g} s; unmount the disk there, or stop the guest"
                raise disk_in_use(name, cause if objection is None else f"{cause} (libvirt: {objection})")
            if time.monotonic() >= ask_at:
                objection = self._change_disks(
                    uuid, partial(disk_changes.ask_to_release, self._link.libvirt, name=name)
                )
                ask_at = time.monotonic() + ASK_AGAIN_SECONDS
            self._link.wait_for_event(uuid, seen, CANCEL_POLL_SECONDS)

    def delete_disk(self, uuid: str, disk: Disk) -> None:
        require_data_disk(disk.name)
        folder = self._folders.online(uuid, [disk.pool])[disk.pool]
        self._finish_restore(uuid, [disk.pool])
        self._change_disks(uuid, partial(disk_changes.undefine, self._link.libvirt, name=disk.name))
        self._folders.require_unlocked(uuid, [disk.pool], disk.name)
        with file_errors(f"disk {disk.name} cannot be removed", transient=True):
            for path in files_of(folder, disk.name):
                path.unlink(missing_ok=True)
            if disk.pool != DEFAULT_POOL and not all_disk_files(folder):  # a later delete does not know this pool
                with suppress(FileNotFoundError):
                    shutil.rmtree(folder)

    def attach_disks(self, uuid: str) -> tuple[str, ...]:
        return self._change_disks(uuid, partial(disk_changes.attach, self._link.libvirt)) or ()

    def set_aside(self, uuid: str, suffix: str, pool: str = DEFAULT_POOL) -> str | None:
        aside = AsideFolder(self._folders.online(uuid, [pool])[pool], suffix)
        with file_errors(f"the disks of {uuid} cannot be set aside", transient=True):
            aside.take_all()
            return str(aside.path) if is_present(aside.path) else None

    def require_unlocked(self, uuid: str, pools: Collection[str]) -> None:
        self._folders.require_unlocked(uuid, pools)

    def set_aside_disks(self, uuid: str, disks: Sequence[Disk], suffix: str) -> Mapping[str, str]:
        folders = self._folders.online(uuid, {disk.pool for disk in disks})
        self._finish_restore(uuid, folders.keys())
        has_domain = self._exists(uuid)
        paths = {}
        with file_errors(f"the disks of {uuid} cannot be set aside", transient=True):
            for disk in disks:
                aside = AsideFolder(folders[disk.pool], suffix)
                if not has_domain:
                    aside.take(disk.name)
                if kept := files_of(aside.path, disk.name):
                    paths[disk.name] = str(min(kept))
        return paths

    def put_back_disks(self, uuid: str, disks: Sequence[Disk], suffix: str) -> None:
        folders = self._folders.online(uuid, {disk.pool for disk in disks})
        self._finish_restore(uuid, folders.keys())
        with file_errors(f"the disks of {uuid} cannot be put back", transient=True):
            for disk in disks:
                aside = AsideFolder(folders[disk.pool], suffix)
                if files_of(aside.path, disk.name):
                    self._folders.require_unlocked(uuid, [disk.pool], disk.name)
                    self._folders.marks(uuid, disk.pool).disown()
                aside.give_back(disk.name)

    def foreign_markers(self, uuid: str, pools: Collection[str]) -> Mapping[str, Sequence[str]]:
        by_pool = {pool: self._folders.marks(uuid, pool) for pool in self._folders.shared(uuid, pools)}
        return {pool: marks.foreign_keys() for pool, marks in by_pool.items() if marks.has_disk()}

    def stored_data_disks(self, uuid: str, pools: Collection[str]) -> Sequence[Disk]:
        disks = []
        with file_errors("the guest's folder cannot be used", transient=True):
            for pool, folder in self._folders.online(uuid, pools).items():
                disks += [Disk(name=name, size_gb=0, pool=pool) for name in data_disk_names(folder)]
        return disks

    def has_own_copy(self, uuid: str, pool: str = DEFAULT_POOL) -> bool:
        self._folders.online(uuid, [pool])
        return self._folders.marks(uuid, pool).is_own_copy()

    def _change_disks(self, uuid: str, change: Callable[[Any], T]) -> T | None:
        """None: there is no such domain. The lane keeps out the other calls that rewrite or copy the metadata."""

        def run(domain: Any) -> T:
            guest = self._link.definition(domain).domain
            if guest.adopted:
                raise unfit_request(f"{guest.name} has no disk that fleet created")
            self._prepare_files(domain)
            return change(domain)

        self._finish_restore(uuid)
        try:
            return self._link.on_domain(uuid, run, START_SECONDS, lane=Lane.JOB)
        finally:
            self._link.changed(uuid)

    def _prepare_files(self, domain: Any) -> None:
        """Call this before QEMU opens or changes the domain's disks."""
        guest = self._link.definition(domain).domain
        for pool, folder in self._folders.online(guest.uuid, guest.pools).items():
            if self._folders.pools.is_shared(pool):
                owners.renew_labels(self._link.libvirt, domain, folder, self._link.host(domain.connect()))
