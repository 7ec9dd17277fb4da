"""Copying a guest's disks for a fork (ADR 29).

| a disk is copied by | before the instant    | at the instant  | afterwards   |
|---------------------|-----------------------|-----------------|--------------|
| QEMU                | its mirror catches up | the mirror ends |              |
| its pool            |                       | `Clone.capture` | `Clone.fill` |

The guest is paused for the instant, unless that is only the end of a single mirror. A finished copy shares at most the
read-only image with its source, and the source's backing chain never changes.

An attempt that finds only some of the fork's disks removes them first. So a complete set is always of one attempt.
"""

import time
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from concurrent.futures import wait
from contextlib import nullcontext, suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, NamedTuple, TypeVar
from uuid import uuid4

from fleet.hypervisor.libvirt.connection import DISK_CALL_SECONDS, LibvirtConnection, LibvirtLane
from fleet.hypervisor.libvirt.disks.access import DiskAccess
from fleet.hypervisor.libvirt.disks.mirrors import Mirror, begin_mirror, ended_early, mirror_progress, mirrors_of
from fleet.hypervisor.libvirt.disks.reader import READER_PREFIX, defined_disks, open_disks, title_of
from fleet.hypervisor.libvirt.guest.pause import end_pause, paused
from fleet.hypervisor.libvirt.xml.disks import DefinedDisk, volume_element
from fleet.model.disks import Disk
from fleet.model.domains.driver_errors import HypervisorError, file_errors, raise_if_cancelled, refused
from fleet.model.operations.progress import Cancelled, Progress, ProgressReport
from fleet.storage.guests import GuestStorage
from fleet.storage.listings import shared_listings
from fleet.storage.pool import Clone, GuestVolumes
from fleet.storage.volume import PendingVolume
from fleet.time_limit import in_thread

T = TypeVar("T")

POLL_SECONDS: Final = 0.25
CAPTURE_SECONDS: Final = 20.0  # less than PAUSE_SECONDS_MAX, after which any process resumes the guest


class _Job(NamedTuple):
    """The copies of the disks that one domain has open."""

    uuid: str
    mirrored: Sequence[str]  # their locations
    clones: Sequence[Clone]

    @property
    def needs_pause(self) -> bool:
        return bool(self.clones) or len(self.mirrored) > 1


class _Attempt(NamedTuple):
    """Each has its own copies, so a stalled worker never takes a newer, incomplete copy for finished."""

    source: str
    key: str

    @classmethod
    def of(cls, tag: str) -> "_Attempt":
        source, key_and_disk = tag.split(".")
        return cls(source, key_and_disk.partition("-")[0])

    def tag(self, disk: str) -> str:
        return f"{self.source}.{self.key}-{disk}"

    @property
    def reader_name(self) -> str:
        return f"{READER_PREFIX}from-{self.source}"


@dataclass(frozen=True, slots=True, kw_only=True)
class DiskCopy:
    link: LibvirtConnection
    storage: GuestStorage
    access: DiskAccess
    uuid: str  # of the fork
    volumes: Mapping[str, GuestVolumes]  # of the fork, by pool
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
            originals = self.link.on_domain(source, partial(defined_disks, self.link.libvirt, names=names))
            if originals is None:
                raise refused("the source's domain is no longer on this node")
            self._make_room(originals, reserved_bytes)
            attempt = _Attempt(source, uuid4().hex)
            try:
                copies = {
                    disk.name: self.volumes[disk.pool].begin_copy(attempt.tag(disk.name), disk, original.volume)
                    for disk, original in zip(disks, originals, strict=True)
                }
                clones = self._clones(attempt, disks, originals)
                begin = partial(self._begin, attempt=attempt, disks=originals, copies=copies, clones=clones)
                jobs = self._ask_qemu(source, begin)
                while (report := self._ask_qemu(source, partial(self._advance, jobs=jobs))) is not None:
                    progress(report)
                    raise_if_cancelled(cancelled)
                    time.sleep(POLL_SECONDS)
                self._release(attempt)
                for name, clone in clones.items():
                    _fill(clone, name, progress, cancelled)
                if not self._has_all(disks):  # else this worker has stalled, and another's guest may run on them
                    for disk in disks:
                        self.volumes[disk.pool].finish_copy(copies[disk.name])
            finally:
                with suppress(HypervisorError, OSError):  # the next attempt or the delete tries again
                    self._discard([attempt.tag(name) for name in names])

    def abandon(self) -> None:
        """Discard a dead worker's copies. Their mirrors would prevent migrations and other forks of the source."""
        with file_errors("an unfinished copy cannot be removed", transient=True):  # a pool may still count its writer
            self._discard(self._tags())

    @shared_listings(anew=True)
    def _has_all(self, disks: Iterable[Disk]) -> bool:
        return all(self.volumes[disk.pool].find(disk.name) for disk in disks)

    def _make_room(self, originals: Sequence[DefinedDisk], reserved_bytes: int) -> None:
        for pool, volumes in self.volumes.items():
            needed_bytes = sum(volumes.occupied_bytes(disk.volume) for disk in originals if disk.pool == pool)
            for earlier in volumes.names():
                volumes.delete(earlier)
            volumes.require_room(needed_bytes, reserved_bytes, f"the copy of the disks in pool {pool}")

    def _clones(self, attempt: _Attempt, disks: Sequence[Disk], originals: Sequence[DefinedDisk]) -> dict[str, Clone]:
        clones = {}
        for disk, original in zip(disks, originals, strict=True):
            clone = self.volumes[disk.pool].clone(attempt.tag(disk.name), original.volume)
            if clone is not None:
                clones[disk.name] = clone
        return clones

    def _tags(self) -> list[str]:
        return [tag for volumes in self.volumes.values() for tag in volumes.copy_tags()]

    def _discard(self, tags: Collection[str]) -> None:
        for attempt in {_Attempt.of(tag) for tag in tags}:
            self._release(attempt)
        for volumes in self.volumes.values():
            for tag in tags:
                volumes.discard_copy(tag)

    def _ask_qemu(self, source: str, action: Callable[[Any], T]) -> T:
        return self.link.call(action, DISK_CALL_SECONDS, lane=LibvirtLane.GUEST, uuid=source)

    def _begin(
        self,
        connection: Any,
        attempt: _Attempt,
        disks: Sequence[DefinedDisk],
        copies: Mapping[str, PendingVolume],
        clones: Mapping[str, Clone],
    ) -> list[_Job]:
        lib = self.link.libvirt
        guest = connection.lookupByUUIDString(attempt.source)
        jobs = []
        opened = open_disks(lib, self.storage, guest, disks, attempt.reader_name, self.reader_cpus, title=attempt.key)
        for domain, held in opened:
            mirrored = [disk for disk in held if disk.name not in clones]
            for disk in mirrored:
                self._begin_mirror(domain, disk, copies[disk.name])
            locations = [copies[disk.name].temporary.location for disk in mirrored]
            held_clones = [clones[disk.name] for disk in held if disk.name in clones]
            jobs.append(_Job(domain.UUIDString(), locations, held_clones))
        return jobs

    def _begin_mirror(self, domain: Any, disk: DefinedDisk, copy: PendingVolume) -> None:
        lib = self.link.libvirt
        host = self.link.host(domain.connect())
        element = self.access.keep_owner_of_mirror(volume_element(copy.temporary), self.uuid, disk.pool, host)
        shares_base = copy.final.base == disk.volume.base
        begin_mirror(lib, domain, disk.target, element, shares_base=shares_base, is_formatted=copy.is_formatted)

    def _advance(self, connection: Any, jobs: Sequence[_Job]) -> ProgressReport | None:
        """Return the progress, or take the instant and return None if all mirrors have caught up."""
        try:
            domains = {connection.lookupByUUIDString(job.uuid): job for job in jobs}
            mirrors = [
                (domain, mirror) for domain, job in domains.items() for mirror in _mirrors_to(domain, job.mirrored)
            ]
            if not all(mirror.is_ready for _, mirror in mirrors):
                return mirror_progress([domain.blockJobInfo(mirror.target) for domain, mirror in mirrors])
            for pool in self.volumes:  # QEMU completes all requests when it pauses, and cannot resume until then
                self.storage.pools[pool].require_unstalled()
            for domain, job in domains.items():
                with paused(self.link.libvirt, domain) if job.needs_pause else nullcontext():
                    for mirror in _mirrors_to(domain, job.mirrored):
                        domain.blockJobAbort(mirror.target)
                    _capture(job.clones)
        except self.link.libvirt.libvirtError as error:
            raise ended_early(str(error)) from error
        return None

    def _release(self, attempt: _Attempt) -> None:
        def is_own_reader(domain: Any) -> bool:
            if domain.name() == attempt.reader_name:
                return title_of(domain) == attempt.key  # another fork may have started it
            return bool(domain.name() == READER_PREFIX + attempt.key)  # stored(0.2.0): the name of its readers

        def end_mirrors(connection: Any) -> None:
            for domain in connection.listAllDomains(self.link.libvirt.VIR_CONNECT_LIST_DOMAINS_ACTIVE):
                if is_own_reader(domain):
                    domain.destroy()
                elif domain.UUIDString() == attempt.source:
                    end_pause(self.link.libvirt, domain)
                    for location, mirror in mirrors_of(domain).items():
                        if attempt.key in location:
                            domain.blockJobAbort(mirror.target)

        self.link.call(end_mirrors, DISK_CALL_SECONDS, lane=LibvirtLane.STEER, uuid=attempt.source)


def _capture(clones: Iterable[Clone]) -> None:
    """All run at once, so that the pause has one time limit."""
    captures = [in_thread("capture", partial(clone.capture, CAPTURE_SECONDS)) for clone in clones]
    wait(captures)
    with file_errors("the disk cannot be copied"):  # else the pool's timeout would count as libvirt's
        for capture in captures:
            capture.result()


def _fill(clone: Clone, name: str, progress: Progress, cancelled: Cancelled) -> None:
    def watch(percent: int) -> None:
        progress(ProgressReport(f"copying disk {name}", percent, (100 - percent,)))
        raise_if_cancelled(cancelled)

    watch(0)
    clone.fill(watch)


def _mirrors_to(domain: Any, copies: Sequence[str]) -> list[Mirror]:
    mirrors = mirrors_of(domain)
    if not mirrors.keys() >= set(copies):
        raise ended_early("the source stopped or released a disk, or the pool is full")
    return [mirrors[location] for location in copies]
