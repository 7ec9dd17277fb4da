"""Copying a guest's disks for a fork (ADR 29).

QEMU mirrors each disk into a file. Ending a mirror once it has caught up leaves the disk of that moment. libvirt ends
one mirror at a time, so a guest that has several is paused meanwhile. A copy shares at most the read-only image with
its source, and the source's backing chain never changes.

An attempt that finds only some of the fork's disks removes them first. So a complete set is always of one attempt.
"""

import time
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import nullcontext, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple, TypeVar
from uuid import uuid4
from xml.etree import ElementTree as ET

from fleet.hypervisor.libvirt.boot.guest_files import require_room
from fleet.hypervisor.libvirt.connection import Lane, LibvirtConnection
from fleet.hypervisor.libvirt.disks.reader import READER_PREFIX, defined_disks, open_disks, title_of
from fleet.hypervisor.libvirt.guest.pause import end_pause, paused
from fleet.hypervisor.libvirt.host import newer_flag
from fleet.hypervisor.libvirt.xml.disks import DiskFile
from fleet.model.disks import Disk
from fleet.model.driver_errors import Fault, HypervisorError, file_errors, raise_if_cancelled, refused
from fleet.model.progress import Cancelled, Progress, ProgressReport
from fleet.storage.directory.disk_files import all_disk_files, files_of
from fleet.storage.files import files_in, is_present, rename_durably, sync_folder

T = TypeVar("T")

POLL_SECONDS: Final = 0.25
CALL_SECONDS: Final = 90.0

_Jobs = Mapping[str, Sequence[Path]]  # the drafts, by the uuid of the domain that mirrors into them


class _Mirror(NamedTuple):
    target: str
    is_ready: bool


class _Attempt(NamedTuple):
    """Each has its own drafts, so a stalled worker never takes a newer, incomplete one for finished."""

    source: str
    key: str

    @classmethod
    def of(cls, temporary: Path) -> "_Attempt":
        source, key_and_disk, _ = temporary.name.split(".")
        return cls(source, key_and_disk.partition("-")[0])

    def draft_name(self, disk: str) -> str:
        return f"{self.source}.{self.key}-{disk}.draft"

    @property
    def reader_name(self) -> str:
        return f"{READER_PREFIX}from-{self.source}"


@dataclass(frozen=True, slots=True)
class DiskCopy:
    link: LibvirtConnection
    folders: Mapping[str, Path]  # of the fork, by pool
    reader_cpus: str = ""  # a CPU list; empty: all

    def run(
        self, source: str, disks: Sequence[Disk], reserved_bytes: int, progress: Progress, cancelled: Cancelled
    ) -> None:
        """Write the fork's disks, unless an earlier attempt completed them."""
        with file_errors("the disk cannot be copied"):
            self.abandon()
            if self._has_all(disks):
                return
            names = [disk.name for disk in disks]
            files = self.link.on_domain(source, partial(defined_disks, self.link.libvirt, names=names))
            if files is None:
                raise refused("the source's domain is no longer on this node")
            self._prepare_folders(files, reserved_bytes)
            attempt = _Attempt(source, uuid4().hex)
            drafts = [self._draft(attempt, file) for file in files]
            try:
                for temporary in drafts:
                    temporary.touch()
                jobs = self._ask_qemu(source, partial(self._begin, attempt=attempt, files=files))
                while (percent := self._ask_qemu(source, partial(self._advance, jobs=jobs))) is not None:
                    progress(ProgressReport("copying the disk", percent))
                    raise_if_cancelled(cancelled)
                    time.sleep(POLL_SECONDS)
                self._release(attempt)
                if not self._has_all(disks):  # else this worker has stalled, and another's guest may run on them
                    for file, temporary in zip(files, drafts, strict=True):
                        rename_durably(temporary, temporary.with_name(file.path.name))
            finally:
                with suppress(HypervisorError):  # the drafts stay, so the next attempt or the delete tries again
                    self._discard([temporary for temporary in drafts if is_present(temporary)])

    def abandon(self) -> None:
        """End the mirrors of a worker that died. They would prevent migrations and other forks of the source."""
        self._discard([temporary for folder in self.folders.values() for temporary in files_in(folder, "*.draft")])

    def _has_all(self, disks: Iterable[Disk]) -> bool:
        return all(files_of(self.folders[disk.pool], disk.name) for disk in disks)

    def _prepare_folders(self, files: Iterable[DiskFile], reserved_bytes: int) -> None:
        needed_bytes: Counter[str] = Counter()
        for file in files:
            needed_bytes[file.pool] += file.path.stat().st_blocks * 512
        for pool, folder in self.folders.items():
            for earlier in all_disk_files(folder):
                earlier.unlink()
                sync_folder(folder)
            require_room(folder, needed_bytes[pool], reserved_bytes, f"the copy of the disks in pool {pool}")
            folder.mkdir(parents=True, exist_ok=True)
            folder.chmod(0o711)  # QEMU runs as another user

    def _draft(self, attempt: _Attempt, file: DiskFile) -> Path:
        return self.folders[file.pool] / attempt.draft_name(file.name)

    def _discard(self, drafts: Collection[Path]) -> None:
        for attempt in {_Attempt.of(temporary) for temporary in drafts}:
            self._release(attempt)
        for temporary in drafts:
            temporary.unlink(missing_ok=True)

    def _ask_qemu(self, source: str, action: Callable[[Any], T]) -> T:
        return self.link.call(action, CALL_SECONDS, lane=Lane.GUEST, uuid=source)

    def _begin(self, connection: Any, attempt: _Attempt, files: Sequence[DiskFile]) -> _Jobs:
        lib = self.link.libvirt
        flags = lib.VIR_DOMAIN_BLOCK_COPY_SHALLOW | lib.VIR_DOMAIN_BLOCK_COPY_TRANSIENT_JOB
        # Without this flag, a mirror may never catch up with a busy guest.
        flags |= newer_flag(lib, connection, "VIR_DOMAIN_BLOCK_COPY_SYNCHRONOUS_WRITES")
        guest = connection.lookupByUUIDString(attempt.source)
        jobs = {}
        for domain, held in open_disks(lib, guest, files, attempt.reader_name, self.reader_cpus, title=attempt.key):
            for file in held:
                copy = ET.Element("disk", type="file")
                ET.SubElement(copy, "driver", type=file.format)
                ET.SubElement(copy, "source", file=str(self._draft(attempt, file)))
                domain.blockCopy(file.target, ET.tostring(copy, encoding="unicode"), None, flags)
            jobs[domain.UUIDString()] = [self._draft(attempt, file) for file in held]
        return jobs

    def _advance(self, connection: Any, jobs: _Jobs) -> int | None:
        """Return the percentage that is copied, or end the mirrors and return None if all have caught up."""
        try:
            domains = {connection.lookupByUUIDString(uuid): drafts for uuid, drafts in jobs.items()}
            mirrors = [(domain, mirror) for domain, drafts in domains.items() for mirror in _mirrors_to(domain, drafts)]
            if not all(mirror.is_ready for _, mirror in mirrors):
                figures = [domain.blockJobInfo(mirror.target) for domain, mirror in mirrors]
                copied_bytes = sum(job.get("cur", 0) for job in figures)
                total_bytes = sum(job.get("end", 0) for job in figures)
                return int(copied_bytes * 99 // max(1, total_bytes))
            for domain, drafts in domains.items():
                with paused(self.link.libvirt, domain) if len(drafts) > 1 else nullcontext():
                    for mirror in _mirrors_to(domain, drafts):
                        domain.blockJobAbort(mirror.target)
        except self.link.libvirt.libvirtError as error:
            raise _ended_early(str(error)) from error
        return None

    def _release(self, attempt: _Attempt) -> None:
        def is_own_reader(domain: Any) -> bool:
            if domain.name() == attempt.reader_name:
                return title_of(domain) == attempt.key  # another fork may have started it
            return bool(domain.name() == READER_PREFIX + attempt.key)  # compat(0.2.0): it names a reader so

        def end_mirrors(connection: Any) -> None:
            for domain in connection.listAllDomains(self.link.libvirt.VIR_CONNECT_LIST_DOMAINS_ACTIVE):
                if is_own_reader(domain):
                    domain.destroy()
                elif domain.UUIDString() == attempt.source:
                    end_pause(self.link.libvirt, domain)
                    for temporary, mirror in _mirrors(domain).items():
                        if attempt.key in temporary.name:
                            domain.blockJobAbort(mirror.target)

        self.link.call(end_mirrors, CALL_SECONDS, lane=Lane.STEER, uuid=attempt.source)


def _mirrors(domain: Any) -> dict[Path, _Mirror]:
    found = {}
    for disk in ET.fromstring(domain.XMLDesc(0)).iterfind("devices/disk[mirror]"):  # noqa: S314 - libvirt wrote it
        [mirror] = disk.findall("mirror")
        [target] = disk.findall("target")
        found[Path(mirror.get("file", ""))] = _Mirror(target.attrib["dev"], mirror.get("ready") == "yes")
    return found


def _mirrors_to(domain: Any, drafts: Sequence[Path]) -> list[_Mirror]:
    mirrors = _mirrors(domain)
    if not mirrors.keys() >= set(drafts):
        raise _ended_early("the source stopped or released a disk, or the node's disk is full")
    return [mirrors[temporary] for temporary in drafts]


def _ended_early(cause: str) -> HypervisorError:
    return HypervisorError(Fault.REFUSED, f"the copy of the disk ended early: {cause}", transient=True)
