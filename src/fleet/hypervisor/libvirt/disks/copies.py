"""The part of the libvirt driver that copies disks: for a fork, to a snapshot, and from one."""

from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from fleet.hypervisor.contract import DiskCopyOut, DiskSource
from fleet.hypervisor.images.cache import ImageCache
from fleet.hypervisor.libvirt.boot import firmware, moved_variables, saved_variables
from fleet.hypervisor.libvirt.boot.state_files import read_tpm_copy, write_tpm_copy
from fleet.hypervisor.libvirt.connection import LibvirtConnection
from fleet.hypervisor.libvirt.disks.access import DiskAccess
from fleet.hypervisor.libvirt.disks.fork import DiskCopy
from fleet.hypervisor.libvirt.disks.restore import DiskInstall
from fleet.hypervisor.libvirt.disks.snapshot import DiskExport, discard_all, remove_stale_sockets, uuids_with_socket
from fleet.hypervisor.libvirt.guest.pause import end_all_pauses
from fleet.hypervisor.libvirt.hardware.confinement import Confinement
from fleet.hypervisor.libvirt.size_reader import SizeReader
from fleet.model.disks import ROOT, Disk
from fleet.model.domains.domain_spec import DomainSpec
from fleet.model.domains.driver_errors import refused
from fleet.model.operations.progress import Cancelled, Progress
from fleet.storage.firmware_state import FirmwareState
from fleet.storage.guests import GuestStorage
from fleet.storage.pool import GuestVolumes
from fleet.storage.transit import TransitFolders


@dataclass(kw_only=True, eq=False)
class GuestCopies:
    link: LibvirtConnection
    storage: GuestStorage
    access: DiskAccess
    confinement: Confinement
    sizes: SizeReader
    images: ImageCache
    firmware_descriptors: Sequence[Path]
    sockets: Path  # see `sockets_folder`
    freeze_seconds: int

    def copy_disk(self, source: str, spec: DomainSpec, progress: Progress, cancelled: Callable[[], bool]) -> None:
        if self.link.has_domain(spec.uuid):  # an earlier attempt has created it
            return
        volumes = self.storage.online(spec.uuid, spec.pools)
        self.access.catch_up(source)
        self.link.on_domain(source, self.access.require_files)
        self._require_reserved_disks(source, spec)
        self.storage.begin_create(spec.uuid, spec.pools)
        disks = [disk for disk in spec.disks if disk.size_gb]
        copy = replace(self._fork(spec.uuid, volumes), reader_cpus=self.confinement.read_shared_cpus().cpus)
        copy.run(source, disks, self.images.reservation_bytes, progress, cancelled)
        root = volumes[spec.pool]
        state = self._firmware_state(source, spec.disks)
        if state.tpm is not None and read_tpm_copy(root.folder) is None:  # else an earlier attempt made the disks
            write_tpm_copy(root.folder, state.tpm)
        if state.variables is not None:
            firmware.write_variables(root.folder, state.variables, replace=False)
        saved_variables.save(root)

    def copy_out(
        self, uuid: str, cancelled: Cancelled, *, names: Sequence[str] = (ROOT,)
    ) -> AbstractContextManager[DiskCopyOut]:
        self.access.catch_up(uuid)
        self.link.on_domain(uuid, lambda domain: self.access.require_files(domain, names))
        export = replace(self._export(uuid), reader_cpus=self.confinement.read_shared_cpus().cpus)
        return export.serve(names, self.images.reservation_bytes, cancelled, partial(self._firmware_state, uuid))

    def discard_copy(self, uuid: str) -> None:
        self._export(uuid).discard()
        self.access.finish_own_restore(uuid)

    def served_domains(self) -> set[str]:
        return uuids_with_socket(self.sockets)

    def end_copy_without_room(self, uuid: str) -> bool:
        return self._export(uuid).end_if_out_of_room(self.images.reservation_bytes)

    def thaw_guests(self) -> None:
        end_all_pauses(self.link)
        uuids = self.link.call(lambda connection: [domain.UUIDString() for domain in connection.listAllDomains()])
        discard_all([self._export(uuid) for uuid in uuids])
        for uuid in uuids:
            self.access.finish_own_restore(uuid)
        remove_stale_sockets(self.link, self.sockets)

    def install_disk(
        self, spec: DomainSpec, source: DiskSource, progress: Progress, cancelled: Cancelled, *, replaces: bool = False
    ) -> None:
        install = DiskInstall(
            link=self.link,
            storage=self.storage,
            spec=spec,
            source=source,
            reserved_bytes=self.images.reservation_bytes,
            firmware_descriptors=self.firmware_descriptors,
            tpm=self.access.tpm,
        )
        if replaces:
            self._export(spec.uuid).discard()
            moved_variables.follow_root(self.link, self.storage, spec.uuid)
            with self.images.holding(spec.needed_image, progress, cancelled) as image:
                install.run(image, progress, cancelled)
        elif not self.link.has_domain(spec.uuid):
            self.storage.online(spec.uuid, spec.pools)
            self.storage.begin_create(spec.uuid, spec.pools)
            install.run(None, progress, cancelled)

    def abandon_fork(self, uuid: str, pools: Collection[str]) -> None:
        """End an unfinished `copy_disk` into the pools that `delete` is about to clear."""
        self._fork(uuid, self.storage.online(uuid, pools)).abandon()

    def _firmware_state(self, uuid: str, disks: Sequence[Disk]) -> FirmwareState:
        definition = self.link.on_domain(uuid, self.link.definition)
        return FirmwareState(
            variables=firmware.read_variables(self.storage.variables_folder(uuid, disks)),
            tpm=None if definition is None else self.access.tpm.copy_of(definition.domain),
        )

    def _fork(self, uuid: str, volumes: Mapping[str, GuestVolumes]) -> DiskCopy:
        return DiskCopy(link=self.link, storage=self.storage, access=self.access, uuid=uuid, volumes=volumes)

    def _require_reserved_disks(self, source: str, fork: DomainSpec) -> None:
        definition = self.link.on_domain(source, self.link.definition)
        if definition is None:  # the copies may be complete already
            return
        if definition.domain.pool != fork.pool:
            raise refused(f"the source's root disk is in pool {definition.domain.pool}; fork it again")
        if definition.domain.disk_gb > fork.disk_gb:
            # stored(0.2.0): the metadata of its forks can overstate the size of the disk.
            disk_gb = self.sizes.of_guest(source).current.disk_gb
            if disk_gb > fork.disk_gb:
                raise refused(f"the source's disk has {disk_gb} GiB, more than the fork has reserved")
        listed = definition.domain.data_disks
        reserved = {(disk.name, disk.pool, disk.size_gb) for disk in fork.data_disks}
        if {(disk.name, disk.pool, disk.size_gb) for disk in listed} != reserved:
            real_gb = self.sizes.of_all_disks().get(source, {})  # one may have been grown without fleet
            real = {(disk.name, disk.pool, real_gb.get(disk.name, disk.size_gb)) for disk in listed}
            if names := ", ".join(sorted({name for name, _, _ in real ^ reserved})):
                raise refused(f"the source's data disks differ from those of the fork ({names}); fork it again")

    def _export(self, uuid: str) -> DiskExport:
        return DiskExport(
            self.link, uuid, TransitFolders(self.storage, uuid), self.sockets, freeze_seconds=self.freeze_seconds
        )
