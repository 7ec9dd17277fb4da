"""The part of the libvirt driver that copies disks: for a fork, to a snapshot, and from one."""

from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

from fleet.hypervisor.contract import DiskCopyOut, DiskSource, DomainSpec, Hypervisor, SizeCheck, any_size
from fleet.hypervisor.images.cache import ImageCache
from fleet.hypervisor.libvirt.boot import firmware
from fleet.hypervisor.libvirt.connection import LibvirtConnection
from fleet.hypervisor.libvirt.disks.fork import DiskCopy
from fleet.hypervisor.libvirt.disks.restore import DiskInstall
from fleet.hypervisor.libvirt.disks.snapshot import DiskExport, discard_all, remove_stale_sockets, sockets_folder
from fleet.hypervisor.libvirt.disks.swaps import GuestSwaps
from fleet.hypervisor.libvirt.guest.pause import end_all_pauses
from fleet.hypervisor.libvirt.hardware.confinement import Confinement
from fleet.hypervisor.libvirt.xml.hardware import SharedCpus
from fleet.model.disks import ROOT
from fleet.model.driver_errors import StorageOffline, refused
from fleet.model.progress import Cancelled, Progress
from fleet.storage.guests import GuestStorage
from fleet.storage.transit import TransitFolders
from fleet.telemetry import get_logger, logged_errors

_log = get_logger(__name__)


class GuestCopies(Hypervisor):
    """A base of `LibvirtHypervisor`, which sets these attributes."""

    uri: str
    images: ImageCache
    firmware_descriptors: Sequence[Path]
    _link: LibvirtConnection
    _folders: GuestStorage
    _confinement: Confinement

    def copy_disk(self, source: str, spec: DomainSpec, progress: Progress, cancelled: Callable[[], bool]) -> None:
        if self._exists(spec.uuid):  # an earlier attempt has created it
            return
        folders = self._folders.online(spec.uuid, spec.pools)
        self._finish_restore(source)
        self._require_reserved_disks(source, spec)
        self._folders.begin_create(spec.uuid, spec.pools)
        disks = [disk for disk in spec.disks if disk.size_gb]
        copy = DiskCopy(self._link, folders, self._shared_cpus().cpus)
        copy.run(source, disks, self.images.reservation_bytes, progress, cancelled)
        variables = firmware.read_variables(self._folders.of(source))
        if variables is not None:
            firmware.write_variables(self._folders.of(spec.uuid), variables, replace=False)

    def copy_out(
        self,
        uuid: str,
        progress: Progress,
        cancelled: Cancelled,
        check_size: SizeCheck = any_size,
        *,
        names: Sequence[str] = (ROOT,),
    ) -> DiskCopyOut:
        self._finish_restore(uuid)
        export = replace(self._export(uuid), reader_cpus=self._shared_cpus().cpus)
        return export.run(names, self.images.reservation_bytes, progress, cancelled, check_size)

    def discard_copy(self, uuid: str) -> None:
        self._export(uuid).discard()
        self._finish_own_restore(uuid)

    def thaw_guests(self) -> None:
        end_all_pauses(self._link)
        uuids = self._link.call(lambda connection: [domain.UUIDString() for domain in connection.listAllDomains()])
        discard_all([self._export(uuid) for uuid in uuids])
        for uuid in uuids:
            self._finish_own_restore(uuid)
        remove_stale_sockets(self._link, self._sockets)

    def install_disk(
        self, spec: DomainSpec, source: DiskSource, progress: Progress, cancelled: Cancelled, *, replaces: bool = False
    ) -> None:
        install = DiskInstall(
            link=self._link,
            folders=self._folders,
            spec=spec,
            source=source,
            reserved_bytes=self.images.reservation_bytes,
            firmware_descriptors=self.firmware_descriptors,
        )
        if replaces:
            self._export(spec.uuid).discard()
            with self.images.holding(spec.needed_image, progress, cancelled) as image:
                install.run(image, progress, cancelled)
        elif not self._exists(spec.uuid):
            self._folders.online(spec.uuid, spec.pools)
            self._folders.begin_create(spec.uuid, spec.pools)
            install.run(None, progress, cancelled)

    def _finish_restore(self, uuid: str, pools: Collection[str] | None = None) -> None:
        """Call this before any use of a guest's disks. `pools` are where to look; None: those of its domain."""
        if pools is None:
            definition = self._link.on_domain(uuid, self._link.definition)
            if definition is None:
                return
            pools = definition.domain.pools
        swaps = GuestSwaps(self._link, self._folders, uuid)
        for swap in swaps.unfinished(pools):
            swaps.settle(swap)

    def _finish_own_restore(self, uuid: str) -> None:
        """For a clean-up: the guest may have moved to another node by now, whose restore is still under way."""
        swaps = GuestSwaps(self._link, self._folders, uuid)
        with logged_errors(_log, "restore.not_finished", instance_id=uuid), suppress(StorageOffline):
            for swap in filter(swaps.is_own, swaps.unfinished()):
                swaps.settle(swap)

    def _abandon_fork(self, uuid: str, pools: Collection[str]) -> None:
        """End an unfinished `copy_disk` into the folders that `delete` is about to remove."""
        DiskCopy(self._link, self._folders.online(uuid, pools)).abandon()

    def _require_reserved_disks(self, source: str, fork: DomainSpec) -> None:
        definition = self._link.on_domain(source, self._link.definition)
        if definition is None:  # the copies may be complete already
            return
        if definition.domain.disk_gb > fork.disk_gb:
            disk_gb = self.sizes(source).current.disk_gb  # compat(0.2.0): the metadata of its forks can overstate this
            if disk_gb > fork.disk_gb:
                raise refused(f"the source's disk has {disk_gb} GiB, more than the fork has reserved")
        listed = definition.domain.data_disks
        reserved = {(disk.name, disk.pool, disk.size_gb) for disk in fork.data_disks}
        if {(disk.name, disk.pool, disk.size_gb) for disk in listed} != reserved:
            real_gb = self.disk_sizes().get(source, {})  # one may have been grown without fleet
            real = {(disk.name, disk.pool, real_gb.get(disk.name, disk.size_gb)) for disk in listed}
            if names := ", ".join(sorted({name for name, _, _ in real ^ reserved})):
                raise refused(f"the source's data disks differ from those of the fork ({names}); fork it again")

    def _shared_cpus(self, cell: int | None = None) -> SharedCpus:
        return self._link.call(partial(self._confinement.shared_cpus, cell=cell))

    def _exists(self, uuid: str) -> bool:
        return self._link.on_domain(uuid, lambda _domain: True) is not None

    def _export(self, uuid: str) -> DiskExport:
        return DiskExport(self._link, uuid, TransitFolders(self._folders, uuid), self._sockets)

    @property
    def _sockets(self) -> Path:
        return sockets_folder(self.uri, self.images.folder.parent)
