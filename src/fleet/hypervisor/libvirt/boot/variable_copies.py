"""Keeps a guest's UEFI variables and the state of its TPM current in the pool of its root disk.

QEMU syncs their file only when the guest pauses or stops. So a change is synced if the file is in that pool, and copied
there if it is not.

A node can still have the domain of an evacuated guest, whose variables are outdated. So a copy needs a proof:

| the guest    | belongs here because                          | its changes are copied                         |
|--------------|-----------------------------------------------|------------------------------------------------|
| runs         | an evacuation first fences or blocks its node | by `variable_watch.py`, with no control plane  |
| does not run | the ledger has just said so                   | after the report that its stop or pause causes |

The ledger says so too while a migration is still open. So the second kind of copy yields to a newer state of the TPM.
"""

import os
import threading
from contextlib import nullcontext, suppress
from functools import partial
from pathlib import Path
from typing import Any

from fleet.hypervisor.libvirt.boot import moved_variables, saved_variables
from fleet.hypervisor.libvirt.boot.firmware import version_of
from fleet.hypervisor.libvirt.boot.guest_tpm import GuestTpm
from fleet.hypervisor.libvirt.boot.variable_watch import WatchedFile
from fleet.hypervisor.libvirt.connection import CALL_SECONDS, LibvirtConnection
from fleet.hypervisor.libvirt.power import GUEST_SECONDS
from fleet.hypervisor.libvirt.xml.domain import ParsedDomain
from fleet.model.domains.domain import Domain
from fleet.model.domains.driver_errors import HypervisorError, StorageOffline, file_errors
from fleet.storage.guests import GuestStorage
from fleet.storage.home import VARIABLES
from fleet.storage.pool import GuestVolumes
from fleet.time_limit import TimeLimit


class VariableCopies:
    def __init__(self, link: LibvirtConnection, storage: GuestStorage, tpm: GuestTpm) -> None:
        self._link = link
        self._storage = storage
        self._tpm = tpm
        self._limit = TimeLimit(GUEST_SECONDS)
        self._locks: dict[str, threading.Lock] = {}  # by uuid; an older copy must not overtake a newer one

    def files_of_running_guests(self) -> list[WatchedFile]:
        running = partial(self._link.definitions, flags=self._link.libvirt.VIR_CONNECT_LIST_DOMAINS_RUNNING)
        return [self._watched(definition) for definition in self._link.call(running) if self._has_state(definition)]

    def version_of(self, file: WatchedFile) -> str | None:
        versions = [version_of(file.path)] if file.has_variables else []
        if file.has_tpm:
            try:
                versions.append(self._tpm.files.version(file.uuid))
            except HypervisorError:  # the copy reports it
                return None
        return None if None in versions else " ".join(map(str, versions))

    def copy_if_running(self, uuid: str) -> bool:
        """False: the pool may still lack a change. This blocks for as long as a storage hangs."""
        return self._copy(uuid, must_run=True)

    def copy_own(self, uuid: str) -> bool:
        """For a guest that the ledger has on this node. Return whether a copy has run to its end."""
        definition = self._link.on_domain(uuid, self._link.definition)
        if definition is None or not self._has_state(definition):
            return False
        if definition.domain.had_tpm or not self._is_in_root_pool(definition):
            with suppress(TimeoutError):  # it goes on in the background
                return self._limit.run(partial(self._copy, uuid, must_run=False))
        return False

    def copy_before_delete(self, guest: Domain) -> bool:
        """For a guest that is off, and whose disks stay. Return whether the working state of its TPM may go."""
        if not self._storage.pools.is_shared(guest.pool):
            return self.copy_own(guest.uuid)
        # The pool may have blocked this node, whose stale domain must go all the same.
        with suppress(TimeoutError, HypervisorError, StorageOffline):
            return self._limit.run(partial(self._leave_shared_pool, guest))
        return False

    def _leave_shared_pool(self, guest: Domain) -> bool:
        pools = self._storage.pools
        if guest.pool in pools.stalled() or not pools.is_online(guest.pool):
            return False
        markers = self._storage.markers(guest.uuid, guest.pool)
        if not markers.has_disk():  # the guest was deleted or moved while this node was away
            return True
        # Another node may use the copy. The destination of a failed migration has the only marker, but no note.
        if markers.foreign_keys() or not self._tpm.shared_copy.has_note(guest.uuid, markers.volumes):
            return self._tpm.is_dispensable(guest.uuid, markers.volumes)
        return self._copy(guest.uuid, must_run=False)

    def await_last_copy(self, uuid: str) -> None:
        """For a delete, once the domain is gone: a copy that ends later would become a leftover."""
        lock = self._locks.pop(uuid, None)
        if lock is not None and lock.acquire(timeout=CALL_SECONDS):
            lock.release()

    def _copy(self, uuid: str, *, must_run: bool) -> bool:
        def read(domain: Any) -> ParsedDomain | None:
            if must_run and not self._runs(domain):
                return None
            return self._link.definition(domain)

        pools = self._storage.pools
        with self._locks.setdefault(uuid, threading.Lock()):
            definition = self._link.on_domain(uuid, read)
            if definition is None or not self._has_state(definition):
                return False
            root = self._storage.volumes(uuid, definition.domain.pool)
            if root.pool in pools.stalled() or not pools.is_online(root.pool):
                return False
            if definition.is_rescue:  # its variables are not the guest's, and it has no TPM
                return True
            with self._tpm.reporting(definition.domain):
                if definition.domain.had_tpm:
                    runs = must_run or self._link.on_domain(uuid, self._runs)
                    if not runs and self._tpm.would_undo_newer_copy(uuid, root):
                        return True
                    self._tpm.copy(uuid, root)
                return self._bring_into_pool(definition, root)

    def _runs(self, domain: Any) -> bool:
        return bool(domain.state()[0] == self._link.libvirt.VIR_DOMAIN_RUNNING)

    def _bring_into_pool(self, definition: ParsedDomain, root: GuestVolumes) -> bool:
        file = Path(definition.nvram) if definition.nvram else None
        if not root.folder_is_in_pool:
            with self._tpm.lock(definition.domain.uuid) if definition.domain.had_tpm else nullcontext():
                saved_variables.save_changes(root, file)
        elif file is not None and self._is_in_root_pool(definition):
            _sync(file)
        elif file is not None:
            return moved_variables.copy_changes(self._link, self._storage, definition)
        return True

    def _watched(self, definition: ParsedDomain) -> WatchedFile:
        guest = definition.domain
        return WatchedFile(
            uuid=guest.uuid,
            path=Path(definition.nvram or self._storage.variables_folder(guest.uuid, guest.disks) / VARIABLES),
            root_pool=guest.pool,
            has_variables=bool(definition.nvram),
            has_tpm=definition.has_tpm,
        )

    def _has_state(self, definition: ParsedDomain) -> bool:
        """The files of an adopted guest are libvirt's, and closed to the worker."""
        guest = definition.domain
        is_own = guest.owned and not guest.adopted and guest.pool in self._storage.pools.names
        return is_own and (bool(definition.nvram) or guest.had_tpm)

    def _is_in_root_pool(self, definition: ParsedDomain) -> bool:
        root = self._storage.volumes(definition.domain.uuid, definition.domain.pool)
        return root.folder_is_in_pool and Path(definition.nvram).parent == root.folder


def _sync(path: Path) -> None:
    with file_errors("the guest's UEFI variables cannot be synced", transient=True), path.open("rb") as file:
        os.fsync(file)
