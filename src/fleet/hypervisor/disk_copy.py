"""Copying a guest's disk for a fork.

QEMU mirrors the disk into a draft. Ending the mirror once it has caught up leaves the disk of that moment. The copy
shares only the read-only image with its source, and the source's backing chain never changes.
"""

import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final
from uuid import uuid4
from xml.etree import ElementTree as ET

from fleet.hypervisor.connection import LibvirtConnection
from fleet.hypervisor.contract import Fault, HypervisorError, Progress, ProgressReport, file_errors, refused
from fleet.hypervisor.guest_files import require_room
from fleet.hypervisor.migration import SYNCHRONOUS_SINCE

READER_PREFIX: Final = "fleet-fork-"  # names the paused domain through which a disk is read while its guest is off
DISK: Final = "vda"
POLL_SECONDS: Final = 0.25
CALL_SECONDS: Final = 90.0
_DISK_ELEMENT: Final = f"devices/disk/target[@dev='{DISK}']/.."


@dataclass(frozen=True, slots=True)
class DiskCopy:
    link: LibvirtConnection
    folder: Path  # of the fork

    def run(self, source: str, reserved_bytes: int, progress: Progress, cancelled: Callable[[], bool]) -> None:
        """Write the fork's disk, unless an earlier attempt completed it."""
        with file_errors("the disk cannot be copied"):
            self.abandon()
            if any(self.folder.glob("disk.*")):
                return
            definition = self.link.on_domain(source, self.link.definition)
            if definition is None:
                raise refused("the source's domain is no longer on this node")
            disk = Path(definition.disks[0])
            require_room(self.folder, disk.stat().st_blocks * 512, reserved_bytes, "the copy of the disk")
            self.folder.mkdir(parents=True, exist_ok=True)
            self.folder.chmod(0o711)  # QEMU runs as another user
            # Each attempt has its own draft, so a stalled worker never takes a newer, incomplete one for finished.
            draft = self.folder / f"{source}.{uuid4().hex}.draft"
            draft.touch()
            try:
                domain = self.link.call(lambda conn: self._begin(conn, source, draft, disk.suffix[1:]), CALL_SECONDS)
                while (percent := self.link.call(lambda _: self._advance(domain, draft), CALL_SECONDS)) is not None:
                    progress(ProgressReport("copying the disk", percent))
                    if cancelled():
                        raise HypervisorError(Fault.CANCELLED, "cancelled")
                    time.sleep(POLL_SECONDS)
                self.link.call(lambda connection: self._release(connection, draft), CALL_SECONDS)
                draft.rename(self.folder / disk.name)
            finally:
                with suppress(HypervisorError):  # the draft stays, so the next attempt or the delete tries again
                    self._discard(draft)

    def abandon(self) -> None:
        """End the mirror of a worker that died. It would prevent migrations and other forks of the source."""
        for draft in self.folder.glob("*.draft"):
            self._discard(draft)

    def _discard(self, draft: Path) -> None:
        if draft.exists():
            self.link.call(lambda connection: self._release(connection, draft), CALL_SECONDS)
            draft.unlink(missing_ok=True)

    def _begin(self, connection: Any, source: str, draft: Path, disk_format: str) -> Any:
        lib, domain = self.link.libvirt, connection.lookupByUUIDString(source)
        if not domain.isActive():
            # The worker may lack permission to read the disk, and starting the source would consume its saved memory.
            reader = _reader_xml(_reader_name(draft), domain.XMLDesc(0))
            domain = connection.createXML(reader, lib.VIR_DOMAIN_START_PAUSED | lib.VIR_DOMAIN_START_AUTODESTROY)
        target = ET.Element("disk", type="file")
        ET.SubElement(target, "driver", type=disk_format)
        ET.SubElement(target, "source", file=str(draft))
        flags = lib.VIR_DOMAIN_BLOCK_COPY_SHALLOW | lib.VIR_DOMAIN_BLOCK_COPY_TRANSIENT_JOB
        if connection.getLibVersion() >= SYNCHRONOUS_SINCE:  # lets the mirror catch up with a busy guest
            flags |= lib.VIR_DOMAIN_BLOCK_COPY_SYNCHRONOUS_WRITES
        domain.blockCopy(DISK, ET.tostring(target, encoding="unicode"), None, flags)
        return domain

    def _advance(self, domain: Any, draft: Path) -> int | None:
        """Return the percentage that is copied, or end the mirror and return None if it has caught up."""
        cause = "the source stopped, or the node's disk is full"
        try:
            if (mirror := _mirror(domain, draft)) is not None:
                if mirror.get("ready") == "yes":
                    domain.blockJobAbort(DISK)
                    return None
                job = domain.blockJobInfo(DISK)
                return int(job["cur"] * 99 // job["end"]) if job.get("end") else 0
        except self.link.libvirt.libvirtError as error:
            cause = str(error)
        raise HypervisorError(Fault.REFUSED, f"the copy of the disk ended early: {cause}", transient=True)

    def _release(self, connection: Any, draft: Path) -> None:
        for domain in connection.listAllDomains(self.link.libvirt.VIR_CONNECT_LIST_DOMAINS_ACTIVE):
            if domain.name() == _reader_name(draft):
                domain.destroy()
            elif draft.name.startswith(domain.UUIDString()) and _mirror(domain, draft) is not None:
                domain.blockJobAbort(DISK)


def _mirror(domain: Any, draft: Path) -> ET.Element | None:
    mirror = ET.fromstring(domain.XMLDesc(0)).find(f"{_DISK_ELEMENT}/mirror")  # noqa: S314 - libvirt wrote it
    return mirror if mirror is not None and mirror.get("file") == str(draft) else None


def _reader_name(draft: Path) -> str:
    return READER_PREFIX + draft.name.split(".")[1]


def _reader_xml(name: str, source_xml: str) -> str:
    source, reader = ET.fromstring(source_xml), ET.Element("domain", type="qemu")  # noqa: S314 - libvirt wrote it
    ET.SubElement(reader, "name").text = name
    ET.SubElement(reader, "memory", unit="MiB").text = "16"
    ET.SubElement(reader, "os").extend(source.findall("os/type"))
    [disk] = source.findall(_DISK_ELEMENT)
    disk[:] = [part for part in disk if part.tag != "address"]
    ET.SubElement(reader, "devices").append(disk)
    return ET.tostring(reader, encoding="unicode")
