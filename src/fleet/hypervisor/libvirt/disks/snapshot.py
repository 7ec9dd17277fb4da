"""Copying a guest's disks for a snapshot, in one pass (ADR 29).

A backup job of libvirt makes QEMU serve the disks of one moment on a socket, from which qemu-img reads and compresses.

| step | a killed worker leaves | `discard` |
|---|---|---|
| make the transit folders | these, by which the next worker finds the rest | removes them, last |
| start a reader for disks not in use | its socket; the reader too, if libvirtd restarted | removes both |
| freeze, begin the job, thaw | a frozen guest | thaws it, first |
| compress | the job, which blocks migrations and fills its scratch files | aborts it |
"""

import os
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple
from urllib.parse import parse_qs, urlsplit
from xml.etree import ElementTree as ET

from fleet.hypervisor.contract import CopiedDisk, DiskCopyOut, SizeCheck
from fleet.hypervisor.libvirt.boot import firmware
from fleet.hypervisor.libvirt.connection import DISK_CALL_SECONDS, Lane, LibvirtConnection
from fleet.hypervisor.libvirt.disks.reader import READER_PREFIX, defined_disks, open_disks, reader_uuid
from fleet.hypervisor.libvirt.guest.freeze import FREEZE_SECONDS, GuestFreeze
from fleet.hypervisor.libvirt.xml.disks import DefinedDisk
from fleet.model.domain import Domain
from fleet.model.driver_errors import Fault, HypervisorError, file_errors, raise_if_cancelled, refused, unfit_request
from fleet.model.progress import Cancelled, Progress, ProgressReport
from fleet.storage.files import require_room
from fleet.storage.formats import qemu_img
from fleet.storage.formats.image_file import read_facts
from fleet.storage.transit import TransitFolders
from fleet.telemetry import get_logger, logged_errors
from fleet.time_limit import in_thread

SOCKETS_FOLDER: Final = "snapshot-sockets"  # in BLOBS_PATH
SOCKET_PREFIX: Final = "libvirt-"
HEADROOM_BYTES: Final = 256 * 2**20  # for what qemu-img and the guest write between two looks at the free space
ABORT_SECONDS: Final = 60.0
POLL_SECONDS: Final = 0.05

_log = get_logger(__name__)


class _Export(NamedTuple):
    uuid: str  # of the domain that serves it: the guest's or its reader
    target: str


class _Moment(NamedTuple):
    exports: Mapping[str, _Export]  # by the disk's name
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
    transit: TransitFolders
    sockets: Path
    reader_cpus: str = ""  # a CPU list; empty: all
    freeze_seconds: int = FREEZE_SECONDS

    def run(
        self, names: Sequence[str], reserved_bytes: int, progress: Progress, cancelled: Cancelled, check_size: SizeCheck
    ) -> DiskCopyOut:
        guest, disks = self._require_disks(names)
        pools = self.transit.storage.online(self.uuid, (disk.pool for disk in disks)).keys()
        self.discard()
        copies: dict[str, Path] = {}

        def written_bytes() -> int:
            return sum(copy.stat().st_size for copy in copies.values())

        def watch(finished_disks: int, percent: int) -> None:
            # qemu-img reports whole percents. Between them, the growth of the files shows that less is left.
            remainder = (len(disks) - finished_disks, 100 - percent, -written_bytes())
            progress(ProgressReport("copying the disk", (finished_disks * 100 + percent) // len(disks), remainder))
            raise_if_cancelled(cancelled)
            for pool in pools:  # the scratch files of all disks grow until the job ends
                content = f"more of the snapshot in pool {pool}"
                require_room(self.transit.folder(pool), HEADROOM_BYTES, reserved_bytes, content)
            check_size(written_bytes())

        try:
            with file_errors("the disk cannot be copied"):
                self.transit.begin(pools)
                for disk in disks:
                    copies[disk.name] = self.transit.new_file(".qcow2", disk.pool)
                watch(0, 0)
                begin = partial(self._begin, disks=disks)
                seconds = DISK_CALL_SECONDS + self.freeze_seconds
                moment = self.link.call(begin, seconds, lane=Lane.GUEST, uuid=self.uuid, cancelled=cancelled)
                variables = self._copy_variables(self.transit.storage.variables_folder(self.uuid, guest.disks))
                for number, name in enumerate(names):
                    self._compress(moment.exports[name], copies[name], partial(watch, number))
                self._end_job()
                check_size(written_bytes())
                copied = {name: _described(copy) for name, copy in copies.items()}
        except BaseException:
            with suppress(HypervisorError):  # the folders stay, so the next attempt or worker tries again
                self.discard()
            raise
        return DiskCopyOut(disks=copied, variables=variables, frozen=moment.frozen)

    def discard(self) -> None:
        self.thaw()
        self.remove_job_and_files()

    def thaw(self) -> None:
        self._freeze.thaw()

    def remove_job_and_files(self) -> None:
        if not self.transit.folder().exists():
            return
        if self.transit.offline_pools():  # QEMU may hang with them; a later call repeats this
            in_thread("end-backup", self._end_job)
        else:
            self._end_job()
            for uuid in (self.uuid, reader_uuid(self._reader_name)):
                with suppress(OSError):  # a QEMU that ends during its job leaves it, as every reader does
                    self._socket_of(uuid).unlink()
        self.transit.remove()

    def _require_disks(self, names: Sequence[str]) -> tuple[Domain, list[DefinedDisk]]:
        def read(domain: Any) -> tuple[Domain, list[DefinedDisk]]:
            defined = self.link.definition(domain).domain
            if defined.adopted or not defined.disk_gb:
                raise unfit_request(f"{defined.name} has no disk that fleet created")
            return defined, defined_disks(self.link.libvirt, domain, names)

        found = self.link.on_domain(self.uuid, read)
        if found is None:
            raise HypervisorError(Fault.NO_SUCH_DOMAIN, f"there is no domain {self.uuid}")
        if not os.access(self.sockets, os.X_OK):
            remedy = 'run rollout.yml, or see "Without the role" in docs/operator/own-setup.md'
            raise refused(f"this node has no folder {self.sockets} that its worker may enter; {remedy}")
        return found

    def _begin(self, connection: Any, disks: Sequence[DefinedDisk]) -> _Moment:
        lib = self.link.libvirt
        guest = connection.lookupByUUIDString(self.uuid)
        if guest.isActive() and guest.jobInfo()[0] != lib.VIR_DOMAIN_JOB_NONE:
            problem = "libvirt runs another job on the guest"  # it would wait for that, with the guest frozen
            raise HypervisorError(Fault.REFUSED, problem, transient=True, by_request=True)
        exports = {}
        frozen = False
        for domain, held in open_disks(lib, self.transit.storage, guest, disks, self._reader_name, self.reader_cpus):
            uuid = domain.UUIDString()
            if uuid == self.uuid:
                self._require_unshrunk(domain, held)
            if self._freeze.during(domain, partial(domain.backupBegin, self._backup_xml(uuid, held), None)):
                frozen = True
            exports.update({disk.name: _Export(uuid, disk.target) for disk in held})
        return _Moment(exports, frozen)

    def _require_unshrunk(self, guest: Any, disks: Sequence[DefinedDisk]) -> None:
        """QEMU keeps the size at which it has opened a network disk, so the copy would fail at the disk's new end."""
        for disk in disks:
            if disk.volume.network_source is None:
                continue
            try:
                stored_bytes = self.transit.storage.volumes(self.uuid, disk.pool).size_bytes(disk.volume)
            except FileNotFoundError:  # QEMU still reads a volume that has lost its name, and this copy may save it
                continue
            if stored_bytes < guest.blockInfo(disk.target)[0]:
                problem = f"disk {disk.name} was shrunk without fleet while the guest ran"
                raise unfit_request(f"{problem}; give it its former size again, or stop the guest first")

    def _backup_xml(self, uuid: str, disks: Sequence[DefinedDisk]) -> str:
        backup = ET.Element("domainbackup", mode="pull")
        ET.SubElement(backup, "server", transport="unix", socket=str(self._socket_of(uuid)))
        listed = ET.SubElement(backup, "disks")
        for disk in disks:
            element = ET.SubElement(listed, "disk", name=disk.target, backup="yes", type="file")
            ET.SubElement(element, "driver", type="qcow2")
            # QEMU saves each block here before the guest overwrites it.
            ET.SubElement(element, "scratch", file=str(self.transit.new_path(".scratch.qcow2", disk.pool)))
        return ET.tostring(backup, encoding="unicode")

    def _copy_variables(self, folder: Path) -> Path | None:
        content = firmware.read_variables(folder)
        if content is None:
            return None
        copy = self.transit.new_file(".fd")
        copy.write_bytes(content)
        return copy

    def _compress(self, export: _Export, disk: Path, watch: qemu_img.Watch) -> None:
        """The copy shows one moment only if the job outlasts it."""

        def has_job(connection: Any) -> bool:
            active = self._active_domains(connection)
            return any(self._has_job(domain) for domain in active if domain.UUIDString() == export.uuid)

        failure = None
        try:
            qemu_img.compress_export(self._socket_of(export.uuid), export.target, disk, watch)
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
        while not self.link.call(end, DISK_CALL_SECONDS, lane=Lane.STEER, uuid=self.uuid):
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
        return GuestFreeze(self.link, self.uuid, self.transit.storage.home(self.uuid).folder, self.freeze_seconds)

    @property
    def _reader_name(self) -> str:
        return READER_PREFIX + self.uuid


def _described(copy: Path) -> CopiedDisk:
    with copy.open("rb") as file:
        return CopiedDisk(copy, read_facts(file, "the snapshot", copy.stat().st_size).min_disk_gb)


def discard_all(exports: Sequence[DiskExport]) -> None:
    """Thaw every guest before waiting for the end of any job. One guest's failure does not stop the others."""
    for step in (DiskExport.thaw, DiskExport.remove_job_and_files):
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
