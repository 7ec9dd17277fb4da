"""Making a snapshot a guest's disk.

Such a disk has a name of its own, so that a node which takes the folder over knows it without opening the file.

| after this step | a domain with an image's disk boots | a domain that had such a disk boots |
|---|---|---|
| receive, check and grow the draft | the old disk | the old disk |
| remove the saved memory | the old disk | the old disk |
| rename the draft and its UEFI variables | the old disk | the new disk |
| define the domain | the new disk | the new disk |
| remove the image's disk | the new disk | the new disk |
"""

import os
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final
from xml.etree import ElementTree as ET

from fleet.hypervisor import qemu_img
from fleet.hypervisor.connection import Lane, LibvirtConnection
from fleet.hypervisor.console_log import CONSOLE_LOG
from fleet.hypervisor.contract import (
    Cancelled,
    DiskSource,
    DomainSpec,
    Fault,
    HypervisorError,
    Progress,
    file_errors,
    no_progress,
    raise_if_cancelled,
    refused,
)
from fleet.hypervisor.disk_copy import CALL_SECONDS
from fleet.hypervisor.disk_files import IMAGE_DISKS, OWN_DISK
from fleet.hypervisor.disk_xml import DiskFile, element_of
from fleet.hypervisor.domain_xml import GuestFiles, UefiFiles, domain_xml
from fleet.hypervisor.firmware import VARIABLES, prepare_uefi
from fleet.hypervisor.guest_files import SEED_FILE, require_room
from fleet.hypervisor.image_cache import CachedFiles
from fleet.hypervisor.image_file import GIB
from fleet.hypervisor.incoming_disk import check_disk, receive_file
from fleet.hypervisor.snapshot_drafts import SnapshotDrafts
from fleet.hypervisor.xml_parts import NAMESPACE
from fleet.model.disks import ROOT

_MARKS_ELEMENT: Final = f"metadata/{{{NAMESPACE}}}instance"
_DISK_MARKS: Final = ("disk_gb", "image_sha256", "own_disk")


@dataclass(frozen=True, slots=True)
class _Received:
    disk: Path
    uefi: UefiFiles | None


@dataclass(frozen=True, slots=True, kw_only=True)
class DiskInstall:
    link: LibvirtConnection
    spec: DomainSpec
    source: DiskSource
    drafts: SnapshotDrafts
    reserved_bytes: int
    firmware_descriptors: Sequence[Path]

    def for_new_domain(self, progress: Progress, cancelled: Cancelled) -> None:
        def put_in_place(connection: Any, received: _Received) -> None:
            if self.link.find(connection, self.spec.uuid) is None:  # an earlier attempt may have been slow, not dead
                self._rename(received)
                self._remove_old_files(received)

        try:
            self._in_turn(partial(put_in_place, received=self._receive(progress, cancelled)))
        finally:
            self.drafts.remove()

    def for_stopped_domain(self, image: CachedFiles, progress: Progress, cancelled: Cancelled) -> None:
        def swap(connection: Any, received: _Received) -> None:
            domain = self._stopped_domain(connection)
            xml = self._new_definition(domain, image, received.uefi)
            if domain.hasManagedSaveImage():
                domain.managedSaveRemove()
            self._rename(received)
            connection.defineXML(xml)
            self._remove_old_files(received)

        self.link.call(self._stopped_domain)
        try:
            self._in_turn(partial(swap, received=self._receive(progress, cancelled)))
        finally:
            self.link.changed(self.spec.uuid)
            self.drafts.remove()

    def _in_turn(self, action: Callable[[Any], None]) -> None:
        """The lane keeps a start of the guest out until the action has ended."""
        with file_errors("the snapshot cannot be put in place"):
            self.link.call(action, CALL_SECONDS, lane=Lane.GUEST, uuid=self.spec.uuid)

    def _receive(self, progress: Progress, cancelled: Cancelled) -> _Received:
        require_room(self.drafts.folder, self.source.disks[ROOT].size_bytes, self.reserved_bytes, "the snapshot")
        with file_errors("the snapshot cannot be written"):
            self.drafts.begin()
            disk = self.drafts.new_file(".qcow2")
        if self.source.variables is not None:
            receive_file(self.source.variables, self.drafts.folder / VARIABLES, no_progress, cancelled)
        host = self.link.call(self.link.host, CALL_SECONDS)
        uefi = prepare_uefi(self.drafts.folder, self.spec, host, self.firmware_descriptors)
        receive_file(self.source.disks[ROOT], disk, progress, cancelled)
        size_bytes = self.spec.disk_gb * GIB
        if check_disk(disk, self.spec.disk_gb) < size_bytes:
            qemu_img.grow(disk, size_bytes, lambda _percent: raise_if_cancelled(cancelled))
        raise_if_cancelled(cancelled)
        return _Received(disk, uefi)

    def _stopped_domain(self, connection: Any) -> Any:
        domain = self.link.find(connection, self.spec.uuid)
        if domain is None:
            raise HypervisorError(Fault.NO_SUCH_DOMAIN, f"there is no domain {self.spec.uuid}")
        if self.link.definition(domain).domain.adopted:
            raise refused(f"{self.spec.name} has no disk that fleet created")
        if domain.isActive():
            raise refused(f"{self.spec.name} is running; stop it first")
        return domain

    def _new_definition(self, domain: Any, image: CachedFiles, uefi: UefiFiles | None) -> str:
        """The snapshot decides the disk and how it boots. The machine type and all devices stay."""
        folder = self.drafts.guest_folder
        files = GuestFiles(
            disks=(DiskFile(path=folder / OWN_DISK),),
            seed=folder / SEED_FILE,
            console=folder / CONSOLE_LOG,
            kernel=image.kernel,
            initrd=image.initrd,
            uefi=None if uefi is None else UefiFiles(uefi.code, folder / VARIABLES),
        )
        host = self.link.host(domain.connect())
        wanted = ET.fromstring(domain_xml(self.spec, host, files, networks=()))  # noqa: S314 - fleet wrote it
        kept = ET.fromstring(domain.XMLDesc(self.link.libvirt.VIR_DOMAIN_XML_INACTIVE))  # noqa: S314 - libvirt wrote it

        [system] = kept.findall("os")
        [wanted_system] = wanted.findall("os")
        system.attrib = wanted_system.attrib
        system[:] = [*system.findall("type"), *(part for part in wanted_system if part.tag != "type")]

        for file in files.disks:
            disk = element_of(kept, file.name)
            wanted_disk = element_of(wanted, file.name)
            assert disk is not None
            assert wanted_disk is not None
            chain = {"source", "backingStore"}
            disk[:] = [part for part in disk if part.tag not in chain]
            disk.extend(part for part in wanted_disk if part.tag in chain)
            [driver] = disk.findall("driver")
            driver.set("type", file.format)

        [marks] = kept.findall(_MARKS_ELEMENT)
        [wanted_marks] = wanted.findall(_MARKS_ELEMENT)
        marks.attrib.update({name: wanted_marks.attrib[name] for name in _DISK_MARKS})
        return ET.tostring(kept, encoding="unicode")

    def _rename(self, received: _Received) -> None:
        """The new names are durable before anything refers to them."""
        folder = self.drafts.guest_folder
        received.disk.replace(folder / OWN_DISK)
        if received.uefi is not None:
            received.uefi.variables.replace(folder / VARIABLES)
        descriptor = os.open(folder, os.O_RDONLY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)

    def _remove_old_files(self, received: _Received) -> None:
        names = IMAGE_DISKS if received.uefi else (*IMAGE_DISKS, VARIABLES)
        for name in names:
            (self.drafts.guest_folder / name).unlink(missing_ok=True)
