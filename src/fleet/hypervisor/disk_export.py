"""Copying a guest's disk for a snapshot, in one pass (ADR 29).

A backup job of libvirt makes QEMU serve the disk of one moment on a socket, from which qemu-img reads and compresses.

| step | a killed worker leaves | `discard` |
|---|---|---|
| make the folder for drafts | that folder, by which the next worker finds the rest | removes it, last |
| start a paused reader, if the guest is off | its socket; the reader too, if libvirtd restarted | removes both |
| freeze, begin the job, thaw | a frozen guest | thaws it, first |
| compress | the job, which blocks migrations and fills its scratch file | aborts it |
"""

import os
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple
from urllib.parse import parse_qs, urlsplit
from uuid import uuid4
from xml.etree import ElementTree as ET

from fleet.hypervisor import firmware, qemu_img
from fleet.hypervisor.connection import Lane, LibvirtConnection
from fleet.hypervisor.contract import (
    Cancelled,
    CopiedDisk,
    DiskCopyOut,
    Fault,
    HypervisorError,
    Progress,
    SizeCheck,
    file_errors,
    raise_if_cancelled,
    refused,
    unfit_request,
)
from fleet.hypervisor.disk_copy import CALL_SECONDS
from fleet.hypervisor.disk_reader import READER_PREFIX, reader_uuid, start_reader
from fleet.hypervisor.disk_xml import DiskFile
from fleet.hypervisor.guest_files import require_room
from fleet.hypervisor.guest_freeze import GuestFreeze
from fleet.hypervisor.image_file import read_facts
from fleet.hypervisor.snapshot_drafts import SnapshotDrafts
from fleet.model.disks import ROOT
from fleet.model.progress import ProgressReport
from fleet.telemetry import get_logger, logged_errors

SOCKETS_FOLDER: Final = "snapshot-sockets"  # in BLOBS_PATH
SOCKET_PREFIX: Final = "libvirt-"
HEADROOM_BYTES: Final = 256 * 2**20  # for what qemu-img and the guest write between two looks at the free space
ABORT_SECONDS: Final = 60.0
POLL_SECONDS: Final = 0.05

_log = get_logger(__name__)


class _Job(NamedTuple):
    uuid: str  # of the domain that runs it: the guest's or its reader
    disks: Sequence[DiskFile]
    frozen: bool


def sockets_folder(uri: str, blobs: Path) -> Path:
    """Return a folder in which QEMU can create a socket for the worker. The path of a socket has at most 107 bytes."""
    address = urlsplit(uri)
    libvirtd = parse_qs(address.query).get("socket")
    if address.path == "/session" and libvirtd:  # QEMU and the worker are one user
        return Path(libvirtd[0]).parent
    return blobs / SOCKETS_FOLDER


@dataclass(frozen=True, slots=True)
class DiskExport:
    link: LibvirtConnection
    uuid: str
    drafts: SnapshotDrafts
    sockets: Path
    reader_cpus: str = ""  # a CPU list; empty: all

    def run(self, reserved_bytes: int, progress: Progress, cancelled: Cancelled, check_size: SizeCheck) -> DiskCopyOut:
        self._require_disk()
        self.discard()

        def watch(disk: Path, percent: int) -> None:
            progress(ProgressReport("copying the disk", percent))
            raise_if_cancelled(cancelled)
            require_room(self.drafts.folder, HEADROOM_BYTES, reserved_bytes, "more of the snapshot")
            check_size(disk.stat().st_size)

        try:
            with file_errors("the disk cannot be copied"):
                self.drafts.begin()
                disk = self.drafts.new_file(".qcow2")
                watch(disk, 0)
                job = self.link.call(self._begin, CALL_SECONDS, lane=Lane.GUEST, uuid=self.uuid, cancelled=cancelled)
                variables = self._copy_variables()
                self._compress(job, disk, partial(watch, disk))
                self._end_job()
                check_size(disk.stat().st_size)
                with disk.open("rb") as file:
                    facts = read_facts(file, "the snapshot", disk.stat().st_size)
        except BaseException:
            with suppress(HypervisorError):  # the drafts stay, so the next attempt or worker tries again
                self.discard()
            raise
        return DiskCopyOut(disks={ROOT: CopiedDisk(disk, facts.min_disk_gb)}, variables=variables, frozen=job.frozen)

    def discard(self) -> None:
        self.thaw()
        self.remove_job_and_drafts()

    def thaw(self) -> None:
        self._freeze.thaw()

    def remove_job_and_drafts(self) -> None:
        if self.drafts.folder.exists():
            self._end_job()
            for uuid in (self.uuid, reader_uuid(self._reader_name)):
                with suppress(OSError):  # a QEMU that ends during its job leaves it, as every reader does
                    self._socket_of(uuid).unlink()
            self.drafts.remove()

    def _require_disk(self) -> None:
        definition = self.link.on_domain(self.uuid, self.link.definition)
        if definition is None:
            raise HypervisorError(Fault.NO_SUCH_DOMAIN, f"there is no domain {self.uuid}")
        if definition.domain.adopted or not definition.domain.disk_gb:
            raise unfit_request(f"{definition.domain.name} has no disk that fleet created")
        if not definition.disks:
            raise unfit_request("the guest has unplugged its disk; stop and start it")
        if not os.access(self.sockets, os.X_OK):
            remedy = 'run rollout.yml, or see "Without the role" in hypervisors.md'
            raise refused(f"this node has no folder {self.sockets} that its worker may enter; {remedy}")

    def _begin(self, connection: Any) -> _Job:
        domain = connection.lookupByUUIDString(self.uuid)
        disks = self.link.definition(domain).disks
        if not domain.isActive():
            domain = start_reader(self.link.libvirt, domain, disks, self._reader_name, self.reader_cpus)
        elif domain.jobInfo()[0] != self.link.libvirt.VIR_DOMAIN_JOB_NONE:  # libvirt would wait, with the guest frozen
            raise HypervisorError(
                Fault.REFUSED, "libvirt runs another job on the guest", transient=True, by_request=True
            )
        backup = ET.Element("domainbackup", mode="pull")
        ET.SubElement(backup, "server", transport="unix", socket=str(self._socket_of(domain.UUIDString())))
        listed = ET.SubElement(backup, "disks")
        for disk in disks:
            element = ET.SubElement(listed, "disk", name=disk.target, backup="yes", type="file")
            ET.SubElement(element, "driver", type="qcow2")
            # QEMU saves each block here before the guest overwrites it.
            ET.SubElement(element, "scratch", file=str(self.drafts.folder / f"{uuid4().hex}.scratch.qcow2"))
        frozen = self._freeze.during(domain, partial(domain.backupBegin, ET.tostring(backup, encoding="unicode"), None))
        return _Job(domain.UUIDString(), disks, frozen)

    def _copy_variables(self) -> Path | None:
        content = firmware.read_variables(self.drafts.guest_folder)
        if content is None:
            return None
        copy = self.drafts.new_file(".fd")
        copy.write_bytes(content)
        return copy

    def _compress(self, job: _Job, disk: Path, watch: qemu_img.Watch) -> None:
        """The copy shows one moment only if the job outlasts it."""

        def has_job(connection: Any) -> bool:
            return any(self._has_job(domain) for domain in self._active_domains(connection))

        failure = None
        try:
            qemu_img.compress_export(self._socket_of(job.uuid), job.disks[0].target, disk, watch)
        except HypervisorError as error:
            if error.fault is not Fault.REFUSED:
                raise
            failure = error
        if not self.link.call(has_job, lane=Lane.STEER, uuid=self.uuid):
            problem = "the copy of the disk ended early, because the guest stopped or its job was aborted"
            raise HypervisorError(Fault.REFUSED, problem, transient=True, by_request=True) from failure
        if failure is not None:
            raise failure

    def _end_job(self) -> None:
        def end(connection: Any) -> bool:
            """Return whether there was no job any more."""
            for domain in self._active_domains(connection):
                if domain.name() == self._reader_name:
                    domain.destroy()
                elif self._has_job(domain):
                    with suppress(self.link.libvirt.libvirtError):  # it has just ended, which the next look shows
                        domain.abortJob()
                    return False
            return True

        deadline = time.monotonic() + ABORT_SECONDS
        while not self.link.call(end, CALL_SECONDS, lane=Lane.STEER, uuid=self.uuid):
            if time.monotonic() > deadline:
                raise HypervisorError(Fault.TIMED_OUT, f"QEMU did not end its backup job within {ABORT_SECONDS:g} s")
            time.sleep(POLL_SECONDS)

    def _active_domains(self, connection: Any) -> list[Any]:
        """Return the guest's domain and its reader, as far as they have a process."""
        active = connection.listAllDomains(self.link.libvirt.VIR_CONNECT_LIST_DOMAINS_ACTIVE)
        return [domain for domain in active if domain.UUIDString() == self.uuid or domain.name() == self._reader_name]

    def _has_job(self, domain: Any) -> bool:
        """The backup of another program does not count."""
        lib = self.link.libvirt
        try:
            backup = ET.fromstring(domain.backupGetXMLDesc())  # noqa: S314 - libvirt wrote it
        except lib.libvirtError as error:
            if error.get_error_code() in {lib.VIR_ERR_NO_DOMAIN_BACKUP, lib.VIR_ERR_NO_DOMAIN}:
                return False
            raise
        socket = str(self._socket_of(domain.UUIDString()))
        return any(server.get("socket") == socket for server in backup.iterfind("server"))

    def _socket_of(self, uuid: str) -> Path:
        """It has the name of the domain's AppArmor profile, so that one rule gives each QEMU only its own socket."""
        return self.sockets / (SOCKET_PREFIX + uuid)

    @property
    def _freeze(self) -> GuestFreeze:
        return GuestFreeze(self.link, self.uuid, self.drafts.guest_folder)

    @property
    def _reader_name(self) -> str:
        return READER_PREFIX + self.uuid


def discard_all(exports: Sequence[DiskExport]) -> None:
    """Thaw every guest before waiting for the end of any job. One guest's failure does not stop the others."""
    for step in (DiskExport.thaw, DiskExport.remove_job_and_drafts):
        for export in exports:
            with logged_errors(_log, "snapshot.not_cleaned_up", instance_id=export.uuid):
                step(export)


def remove_stale_sockets(link: LibvirtConnection, sockets: Path) -> None:
    """Remove the sockets of domains that have no process. No copy may begin meanwhile."""

    def active_uuids(connection: Any) -> set[str]:
        active = connection.listAllDomains(link.libvirt.VIR_CONNECT_LIST_DOMAINS_ACTIVE)
        return {domain.UUIDString() for domain in active}

    in_use = link.call(active_uuids)
    for socket in sockets.glob(f"{SOCKET_PREFIX}????????-????-????-????-????????????"):
        if socket.name.removeprefix(SOCKET_PREFIX) not in in_use:
            with suppress(OSError):
                socket.unlink()
