"""Giving a guest the disks of a snapshot: all of them or none.

Such a root disk has a name of its own, so that a node which takes the folder over knows it without opening the file.

The operation of a killed worker may never be repeated. So each call that uses the guest's disks first settles what that
worker has left, also on another node that shares the pools (`swaps.py`).

| step | after a kill, the next call | the guest then has |
|---|---|---|
| stream each new disk into its pool, and check it | removes them, if it is a discard | the old disks |
| remove the TPM's working state | puts it back, if it is a start | the old disks |
| stage the intent and the new disks in each pool | removes them | the old disks |
| remove the saved memory | likewise | the old disks |
| commit the intent in the first pool, then in the others | takes the remaining steps | the new disks |
| rename each disk, the UEFI variables, and the copy of the TPM | likewise | the new disks |
| define the domain | likewise | the new disks |
| remove the image's disk | likewise | the new disks |
| remove the intent | likewise | the new disks |
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import nullcontext
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

from fleet.hypervisor.contract import DiskSource
from fleet.hypervisor.images.cache import CachedFiles
from fleet.hypervisor.libvirt.boot.firmware import prepare_uefi, read_variables, write_variables
from fleet.hypervisor.libvirt.boot.guest_tpm import GuestTpm
from fleet.hypervisor.libvirt.boot.state_files import (
    SECRET_MODE,
    read_tpm_copy,
    unpack_state,
    write_tpm_copy,
)
from fleet.hypervisor.libvirt.connection import DISK_CALL_SECONDS, LibvirtConnection, LibvirtLane
from fleet.hypervisor.libvirt.disks.swaps import GuestSwaps
from fleet.hypervisor.libvirt.xml.disks import DATA_TARGETS, ROOT_TARGET, DefinedDisk
from fleet.hypervisor.libvirt.xml.domain import GuestFiles, domain_xml
from fleet.hypervisor.libvirt.xml.firmware import UefiFiles
from fleet.model.disks import DEFAULT_POOL, ROOT, Disk
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.domains.driver_errors import Fault, HypervisorError, file_errors, raise_if_cancelled, refused
from fleet.model.operations.progress import Cancelled, Progress, ProgressReport
from fleet.storage.firmware_state import FirmwareState, has_header
from fleet.storage.guests import GuestStorage
from fleet.storage.home import TPM_STATE, VARIABLES
from fleet.storage.incoming import receive_file
from fleet.storage.incoming_disk import IncomingDisk
from fleet.storage.pool import GuestVolumes
from fleet.storage.swap import DiskSwap, Intent
from fleet.storage.transit import TransitFolders
from fleet.storage.volume import PendingVolume
from fleet.telemetry import get_logger, logged_errors

_log = get_logger(__name__)


@dataclass(frozen=True, slots=True)
class _Received:
    volumes: Mapping[str, PendingVolume]  # by the disk's name
    uefi: UefiFiles | None  # with the temporary path of the variables


@dataclass(frozen=True, slots=True, kw_only=True)
class DiskInstall:
    link: LibvirtConnection
    storage: GuestStorage
    spec: DomainSpec
    source: DiskSource
    reserved_bytes: int
    firmware_descriptors: Sequence[Path]
    tpm: GuestTpm

    def run(self, image: CachedFiles | None, progress: Progress, cancelled: Cancelled) -> None:
        """`image` is that of the stopped domain. None: there is no domain yet."""
        if image is None and ROOT not in self.source.disks and not self.spec.reused_disks:
            raise refused("the snapshot has no root disk")
        if unknown := sorted(self.source.disks.keys() - {disk.name for disk in self.spec.disks}):
            raise refused(f"the snapshot has disks that are not listed for {self.spec.name}: {', '.join(unknown)}")
        if image is not None:
            self.link.call(self._stopped_domain)
        superseded = self._settle_earlier()
        self._require_unlocked()  # before the download, which can take hours
        try:
            received = self._receive(progress, cancelled)
            # A pool may have gone offline meanwhile. The default pool always takes part: it leads to the others.
            swap = self._swaps.new({DEFAULT_POOL, *(disk.pool for disk in self._disks)})

            def put_in_place(connection: Any) -> None:
                # During the swap, a copy of the TPM would bring the former state back from the pool, or into it.
                with self.tpm.lock(self.spec.uuid) if self._involves_tpm else nullcontext():
                    self._put_in_place(connection, swap, received, image)

            with file_errors("the snapshot cannot be put in place"):
                # The lane keeps a start of the guest out until the call has ended.
                self.link.call(put_in_place, DISK_CALL_SECONDS, lane=LibvirtLane.GUEST, uuid=self.spec.uuid)
            with file_errors("an earlier restore cannot be removed", Fault.UNFINISHED, transient=True):
                for earlier in superseded:
                    earlier.remove()
            if self._involves_tpm:
                with logged_errors(_log, "guest.tpm_not_installed", instance_id=self.spec.uuid):  # a start does it too
                    self.tpm.follow_restore(self.spec.uuid)
        finally:
            self.link.changed(self.spec.uuid)
            with logged_errors(_log, "snapshot.not_cleaned_up", instance_id=self.spec.uuid):  # the outcome stands
                self._transit.remove()

    def _settle_earlier(self) -> list[DiskSwap]:
        """Return the swaps that cannot be completed, and need not be, because this one replaces all their disks."""
        superseded = []
        for swap in self._swaps.unfinished(disk.pool for disk in self._disks):
            try:
                self._swaps.settle(swap, self.tpm.lock(self.spec.uuid))
            except HypervisorError as error:
                if error.fault is not Fault.UNFINISHED or not self._covers(swap):
                    raise
                superseded.append(swap)
        return superseded

    def _covers(self, swap: DiskSwap) -> bool:
        with file_errors("an earlier restore cannot be read", Fault.UNFINISHED, transient=True):
            intent = swap.intent()
        return intent is None or all(disk.name in self.source.disks for disk in intent.disks)

    def _receive(self, progress: Progress, cancelled: Cancelled) -> _Received:
        def report(finished_disks: int, of_disk: ProgressReport) -> None:
            percent = None if of_disk.percent is None else (finished_disks * 100 + of_disk.percent) // len(self._disks)
            disks_left = len(self._disks) - finished_disks
            progress(replace(of_disk, percent=percent, remainder=(disks_left, *of_disk.remainder)))

        incoming = {
            disk.name: IncomingDisk(self.source.disks[disk.name], disk, partial(report, number), cancelled)
            for number, disk in enumerate(self._disks)
        }
        bytes_by_pool: Counter[str] = Counter()
        for disk in self._disks:
            bytes_by_pool[disk.pool] += incoming[disk.name].needed_bytes
        with file_errors("the snapshot cannot be written"):
            self._transit.begin(bytes_by_pool)
            for pool, needed_bytes in bytes_by_pool.items():
                volumes = self.storage.volumes(self.spec.uuid, pool)
                volumes.require_room(needed_bytes, self.reserved_bytes, f"the snapshot in pool {pool}")
        uefi = self._receive_variables(cancelled) if ROOT in self.source.disks else None

        pending = {}
        for disk in self._disks:
            with file_errors("the snapshot cannot be written"):
                pending[disk.name] = self.storage.volumes(self.spec.uuid, disk.pool).take_in(
                    disk,
                    self._transit.folder(disk.pool),
                    incoming[disk.name].blocks(),
                    needed_bytes=incoming[disk.name].needed_bytes,
                    reserved_bytes=self.reserved_bytes,
                )
        self.source.before_swap()
        raise_if_cancelled(cancelled)
        return _Received(pending, uefi)

    def _receive_variables(self, cancelled: Cancelled) -> UefiFiles | None:
        folder = self._transit.folder(self._root_volumes.pool)
        if self.source.variables is not None:
            packed = self._secret_file()
            receive_file(self.source.variables, packed, cancelled)
            with file_errors("the snapshot cannot be read"):
                state = unpack_state(packed.read_bytes())
            if state.variables is not None:
                write_variables(folder, state.variables)
            if state.tpm is not None:
                write_tpm_copy(folder, state.tpm)
        host = self.link.call(self.link.host, DISK_CALL_SECONDS)
        return prepare_uefi(folder, self.spec, host, self.firmware_descriptors)

    def _put_in_place(self, connection: Any, swap: DiskSwap, received: _Received, image: CachedFiles | None) -> None:
        domain = None
        definition = None
        if image is not None:
            domain = self._stopped_domain(connection)
            definition = domain_xml(self.spec, self.link.host(connection), self._files(received, image), networks=())
        elif self.link.find(connection, self.spec.uuid) is not None:  # an earlier attempt was slow, not dead
            return
        locations: dict[str, dict[str, str]] = {pool: {} for pool in swap.volumes}
        for disk in self._disks:
            pending = received.volumes[disk.name]
            locations[disk.pool][pending.final.basename] = pending.temporary.location
        root = self._root_volumes
        obsolete: list[str] = []
        if ROOT in self.source.disks:
            obsolete += root.obsolete_after_restore
            locations[root.pool] |= self._firmware_parts(received)
            if VARIABLES not in locations[root.pool]:
                obsolete.append(VARIABLES)
        intent = Intent(
            disks=self._disks,
            definition=definition,
            replaced={pool: swap.versions(pool, parts) for pool, parts in locations.items()},
            obsolete=swap.versions(root.pool, obsolete),
        )
        self._require_unlocked()
        swap.stage(intent, locations)
        if domain is not None and domain.hasManagedSaveImage():
            domain.managedSaveRemove()
        self._swaps.carry_out(swap, intent, domain)

    def _firmware_parts(self, received: _Received) -> dict[str, str]:
        """Return their locations. A snapshot from before the guest had a TPM leaves it its present state."""
        root = self._root_volumes
        folder = self._transit.folder(root.pool)
        parts = {} if received.uefi is None else {VARIABLES: str(received.uefi.variables)}
        tpm = None
        if self._involves_tpm:
            self.tpm.give_way(self.spec.uuid, root)
            tpm = read_tpm_copy(folder) or read_tpm_copy(root.folder)
        if tpm is not None:
            write_tpm_copy(folder, tpm)
            parts[TPM_STATE] = str(folder / TPM_STATE)
        if root.folder_is_in_pool or not parts:
            return parts
        # Also without a TPM: a guest can write variables that the pool's reader would take for a packed state.
        content = FirmwareState(variables=read_variables(folder), tpm=tpm).packed() or b""
        if not has_header(content):
            return parts
        packed = self._secret_file()
        packed.write_bytes(content)
        return {VARIABLES: str(packed)}

    def _secret_file(self) -> Path:
        path = self._transit.new_path(".state", self._root_volumes.pool)
        with file_errors("the snapshot cannot be written"):
            path.touch(mode=SECRET_MODE)
        return path

    @property
    def _involves_tpm(self) -> bool:
        return self.spec.had_tpm and ROOT in self.source.disks

    def _require_unlocked(self) -> None:
        for disk in self._disks:
            self.storage.require_unlocked(self.spec.uuid, [disk.pool], disk.name)

    def _stopped_domain(self, connection: Any) -> Any:
        domain = self.link.find(connection, self.spec.uuid)
        if domain is None:
            raise HypervisorError(Fault.NO_SUCH_DOMAIN, f"there is no domain {self.spec.uuid}")
        if self.link.definition(domain).domain.adopted:
            raise refused(f"{self.spec.name} has no disk that fleet created")
        if domain.isActive():
            raise refused(f"{self.spec.name} is running; stop it first")
        return domain

    def _files(self, received: _Received, image: CachedFiles) -> GuestFiles:
        disks = []
        for disk, target in zip(self.spec.disks, (ROOT_TARGET, *DATA_TARGETS), strict=False):
            if disk.name in self.source.disks:
                volume = received.volumes[disk.name].final
                disks.append(DefinedDisk(name=disk.name, pool=disk.pool, volume=volume, target=target))
        home = self.storage.home(self.spec.uuid)
        uefi = received.uefi
        if uefi is not None:
            uefi = replace(uefi, variables=self._root_volumes.folder / VARIABLES)
        return GuestFiles(
            disks=tuple(disks),
            seed=home.seed,
            console=home.console,
            kernel=image.kernel,
            initrd=image.initrd,
            uefi=uefi,
        )

    @property
    def _disks(self) -> tuple[Disk, ...]:
        """Those of the snapshot, in the order of their download."""
        by_name = {disk.name: disk for disk in self.spec.disks}
        return tuple(by_name[name] for name in self.source.disks)

    @property
    def _root_volumes(self) -> GuestVolumes:
        return self.storage.volumes(self.spec.uuid, self.spec.disks[0].pool)

    @property
    def _transit(self) -> TransitFolders:
        return TransitFolders(self.storage, self.spec.uuid)

    @property
    def _swaps(self) -> GuestSwaps:
        return GuestSwaps(self.link, self.storage, self.spec.uuid)
