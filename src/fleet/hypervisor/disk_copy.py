"""Copying a guest's disk for a fork.

QEMU mirrors the disk into a draft. Ending the mirror once it has caught up leaves the disk of that moment. The copy
shares at most the read-only image with its source, and the source's backing chain never changes.
"""

import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple, TypeVar
from uuid import uuid4
from xml.etree import ElementTree as ET

from fleet.hypervisor.connection import Lane, LibvirtConnection
from fleet.hypervisor.contract import Fault, HypervisorError, Progress, file_errors, refused
from fleet.hypervisor.disk_reader import READER_PREFIX, start_reader, title_of
from fleet.hypervisor.disk_xml import DiskFile
from fleet.hypervisor.file_presence import files_in, is_present
from fleet.hypervisor.guest_files import require_room
from fleet.hypervisor.host import newer_flag
from fleet.model.progress import ProgressReport

T = TypeVar("T")

POLL_SECONDS: Final = 0.25
CALL_SECONDS: Final = 90.0


class _Mirror(NamedTuple):
    target: str
    is_ready: bool


@dataclass(frozen=True, slots=True)
class DiskCopy:
    link: LibvirtConnection
    folder: Path  # of the fork
    reader_cpus: str = ""  # a CPU list; empty: all

    def run(self, source: str, reserved_bytes: int, progress: Progress, cancelled: Callable[[], bool]) -> None:
        """Write the fork's disk, unless an earlier attempt completed it."""
        with file_errors("the disk cannot be copied"):
            self.abandon()
            if files_in(self.folder, "disk.*"):
                return
            definition = self.link.on_domain(source, self.link.definition)
            if definition is None:
                raise refused("the source's domain is no longer on this node")
            if not definition.disks:
                raise refused("the source's guest has unplugged its disk; stop and start it")
            disk = definition.disks[0]
            require_room(self.folder, disk.path.stat().st_blocks * 512, reserved_bytes, "the copy of the disk")
            self.folder.mkdir(parents=True, exist_ok=True)
            self.folder.chmod(0o711)  # QEMU runs as another user
            # Each attempt has its own draft, so a stalled worker never takes a newer, incomplete one for finished.
            draft = self.folder / f"{source}.{uuid4().hex}.draft"
            draft.touch()
            try:
                begin = partial(self._begin, source=source, draft=draft, disk=disk)
                advance = partial(self._advance, uuid=self._ask_qemu(source, begin), draft=draft)
                while (percent := self._ask_qemu(source, advance)) is not None:
                    progress(ProgressReport("copying the disk", percent))
                    if cancelled():
                        raise HypervisorError(Fault.CANCELLED, "cancelled")
                    time.sleep(POLL_SECONDS)
                self._release(draft)
                draft.rename(self.folder / disk.path.name)
            finally:
                with suppress(HypervisorError):  # the draft stays, so the next attempt or the delete tries again
                    self._discard(draft)

    def abandon(self) -> None:
        """End the mirror of a worker that died. It would prevent migrations and other forks of the source."""
        for draft in files_in(self.folder, "*.draft"):
            self._discard(draft)

    def _discard(self, draft: Path) -> None:
        if is_present(draft):
            self._release(draft)
            draft.unlink(missing_ok=True)

    def _ask_qemu(self, source: str, action: Callable[[Any], T]) -> T:
        return self.link.call(action, CALL_SECONDS, lane=Lane.GUEST, uuid=source)

    def _begin(self, connection: Any, source: str, draft: Path, disk: DiskFile) -> str:
        """Start the mirror, and return the uuid of the domain that runs it."""
        lib = self.link.libvirt
        domain = connection.lookupByUUIDString(source)
        if not domain.isActive():
            domain = start_reader(lib, domain, [disk], _reader_name(source), self.reader_cpus, title=draft.name)
        target = ET.Element("disk", type="file")
        ET.SubElement(target, "driver", type=disk.format)
        ET.SubElement(target, "source", file=str(draft))
        flags = lib.VIR_DOMAIN_BLOCK_COPY_SHALLOW | lib.VIR_DOMAIN_BLOCK_COPY_TRANSIENT_JOB
        flags |= newer_flag(
            lib, connection, "VIR_DOMAIN_BLOCK_COPY_SYNCHRONOUS_WRITES"
        )  # to catch up with a busy guest
        domain.blockCopy(disk.target, ET.tostring(target, encoding="unicode"), None, flags)
        return str(domain.UUIDString())

    def _advance(self, connection: Any, uuid: str, draft: Path) -> int | None:
        """Return the percentage that is copied, or end the mirror and return None if it has caught up."""
        cause = "the source stopped, or the node's disk is full"
        try:
            domain = connection.lookupByUUIDString(uuid)
            if (mirror := _mirror(domain, draft)) is not None:
                if mirror.is_ready:
                    domain.blockJobAbort(mirror.target)
                    return None
                job = domain.blockJobInfo(mirror.target)
                return int(job["cur"] * 99 // job["end"]) if job.get("end") else 0
        except self.link.libvirt.libvirtError as error:
            cause = str(error)
        raise HypervisorError(Fault.REFUSED, f"the copy of the disk ended early: {cause}", transient=True)

    def _release(self, draft: Path) -> None:
        source, attempt, _ = draft.name.split(".")

        def is_own_reader(domain: Any) -> bool:
            if domain.name() == _reader_name(source):
                return title_of(domain) == draft.name  # another fork may have started it
            return bool(domain.name() == READER_PREFIX + attempt)  # compat(0.2.0): it names a reader so

        def end_mirror(connection: Any) -> None:
            for domain in connection.listAllDomains(self.link.libvirt.VIR_CONNECT_LIST_DOMAINS_ACTIVE):
                if is_own_reader(domain):
                    domain.destroy()
                elif domain.UUIDString() == source and (mirror := _mirror(domain, draft)) is not None:
                    domain.blockJobAbort(mirror.target)

        self.link.call(end_mirror, CALL_SECONDS, lane=Lane.STEER, uuid=source)


def _mirror(domain: Any, draft: Path) -> _Mirror | None:
    for disk in ET.fromstring(domain.XMLDesc(0)).iterfind("devices/disk[mirror]"):  # noqa: S314 - libvirt wrote it
        [mirror] = disk.findall("mirror")
        [target] = disk.findall("target")
        if mirror.get("file") == str(draft):
            return _Mirror(target.attrib["dev"], mirror.get("ready") == "yes")
    return None


def _reader_name(source: str) -> str:
    return f"{READER_PREFIX}from-{source}"
