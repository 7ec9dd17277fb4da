"""The part of the libvirt driver that copies disks: for a fork, to a snapshot, and from one."""

from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

from fleet.hypervisor import firmware
from fleet.hypervisor.confinement import Confinement
from fleet.hypervisor.connection import LibvirtConnection
from fleet.hypervisor.contract import (
    Cancelled,
    DiskCopyOut,
    DiskSource,
    DomainSpec,
    Hypervisor,
    Progress,
    SizeCheck,
    any_size,
    refused,
)
from fleet.hypervisor.disk_copy import DiskCopy
from fleet.hypervisor.disk_export import DiskExport, discard_all, remove_stale_sockets, sockets_folder
from fleet.hypervisor.disk_install import DiskInstall
from fleet.hypervisor.guest_folders import GuestFolders
from fleet.hypervisor.hardware_xml import SharedCpus
from fleet.hypervisor.image_cache import ImageCache
from fleet.hypervisor.snapshot_drafts import SnapshotDrafts
from fleet.model.disks import ROOT


class GuestCopies(Hypervisor):
    """A base of `LibvirtHypervisor`, which sets these attributes."""

    uri: str
    images: ImageCache
    firmware_descriptors: Sequence[Path]
    _link: LibvirtConnection
    _folders: GuestFolders
    _confinement: Confinement

    def copy_disk(self, source: str, spec: DomainSpec, progress: Progress, cancelled: Callable[[], bool]) -> None:
        definition = self._link.on_domain(source, self._link.definition)
        if definition is not None and definition.domain.disk_gb > spec.disk_gb:
            disk_gb = self.sizes(source).current.disk_gb  # compat(0.2.0): the metadata of its forks can overstate this
            if disk_gb > spec.disk_gb:
                raise refused(f"the source's disk has {disk_gb} GiB, more than the fork has reserved")
        self._folders.begin_create(spec.uuid, spec.pools)
        if spec.disk_gb:
            DiskCopy(self._link, self._folders.of(spec.uuid), self._shared_cpus().cpus).run(
                source, self.images.reservation_bytes, progress, cancelled
            )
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
        export = replace(self._export(uuid), reader_cpus=self._shared_cpus().cpus)
        return export.run(self.images.reservation_bytes, progress, cancelled, check_size)

    def discard_copy(self, uuid: str) -> None:
        self._export(uuid).discard()

    def thaw_guests(self) -> None:
        uuids = self._link.call(lambda connection: [domain.UUIDString() for domain in connection.listAllDomains()])
        discard_all([self._export(uuid) for uuid in uuids])
        remove_stale_sockets(self._link, self._sockets)

    def install_disk(
        self, spec: DomainSpec, source: DiskSource, progress: Progress, cancelled: Cancelled, *, replaces: bool = False
    ) -> None:
        install = DiskInstall(
            link=self._link,
            spec=spec,
            source=source,
            drafts=self._drafts(spec.uuid),
            reserved_bytes=self.images.reservation_bytes,
            firmware_descriptors=self.firmware_descriptors,
        )
        if replaces:
            self.discard_copy(spec.uuid)
            with self.images.holding(spec.needed_image, progress, cancelled) as image:
                install.for_stopped_domain(image, progress, cancelled)
        elif not self._exists(spec.uuid):
            self._folders.begin_create(spec.uuid, spec.pools)
            install.for_new_domain(progress, cancelled)

    def _abandon_fork(self, uuid: str, pools: Collection[str]) -> None:
        """End an unfinished `copy_disk` into the folders that `delete` is about to remove."""
        for pool in pools:
            DiskCopy(self._link, self._folders.of(uuid, pool)).abandon()

    def _shared_cpus(self, cell: int | None = None) -> SharedCpus:
        return self._link.call(partial(self._confinement.shared_cpus, cell=cell))

    def _exists(self, uuid: str) -> bool:
        return self._link.on_domain(uuid, lambda _domain: True) is not None

    def _export(self, uuid: str) -> DiskExport:
        return DiskExport(self._link, uuid, self._drafts(uuid), self._sockets)

    @property
    def _sockets(self) -> Path:
        return sockets_folder(self.uri, self.images.folder.parent)

    def _drafts(self, uuid: str) -> SnapshotDrafts:
        return SnapshotDrafts(self._folders.of(uuid), self._folders.node)
