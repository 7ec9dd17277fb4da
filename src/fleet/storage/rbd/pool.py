"""A pool of RBD images.

Each call to Ceph starts a process, and may hang. So sf-resources leaves the pool's state and space in notes, and other
processes ask Ceph only if those have expired. The commands that run as root write no local file.
"""

import math
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final
from uuid import UUID

from fleet.model.base.units import MIB
from fleet.model.domains.driver_errors import StorageOffline
from fleet.model.nodes.findings import Finding, Verdict
from fleet.model.storage.leftovers import PoolEntry, PoolPage
from fleet.model.storage.pool_setting import RbdLocation
from fleet.model.storage.storage_pools import PoolSample
from fleet.storage.files import make_folder
from fleet.storage.mounted_folder import ANSWER_SECONDS
from fleet.storage.pool import NO_ANSWER, GuestVolumes, NotMarked, OpenInQemu, Pool, PoolSpace, QemuUser
from fleet.storage.rbd import checks, entries
from fleet.storage.rbd.addresses import source_addresses
from fleet.storage.rbd.bases import BaseImages
from fleet.storage.rbd.commands import Ceph
from fleet.storage.rbd.forks import remove_with_dependents
from fleet.storage.rbd.images import RbdImages
from fleet.storage.rbd.maps import read_pool_map
from fleet.storage.rbd.notes import Note
from fleet.storage.rbd.probe import Probe
from fleet.storage.rbd.space import GuestsShare, read_stats, space_of
from fleet.storage.rbd.trash import check_trash
from fleet.storage.rbd.volumes import RbdVolumes
from fleet.time_limit import TimeLimit

FOLDER: Final = "pools"  # in BLOBS_PATH
NOTE_SECONDS: Final = 120.0
OWN_READ_SECONDS: Final = 15.0  # without a note, a successful read counts this long
UNBLOCKED_SECONDS: Final = 45.0  # a successful probe of sf-resources spares the question for this long
FULL: Final = "is full"


class RbdPool(Pool):
    first_probe_seconds = 20.0

    def __init__(self, name: str, location: RbdLocation, *, ceph: Ceph, fleet_id: str, notes: str) -> None:
        self.name = name
        self.storage = location.storage
        self.folder = Path(notes, FOLDER, name)
        self._declared_gb = location.total_gb
        self._images = RbdImages(ceph, location.ceph_pool, fleet_id)
        self.network_access = self._images.volume("").network_source or ""
        subject = f"{location} {ceph.config_file} {ceph.user} {fleet_id}"
        self._state = Note(self.folder.with_suffix(".state"), subject, NOTE_SECONDS)
        self._stats = Note(self.folder.with_suffix(".stats"), subject, NOTE_SECONDS)
        self._home = Note(self.folder.with_suffix(".identity"), name, math.inf)
        impatient = RbdImages(replace(ceph, answer_seconds=ANSWER_SECONDS), location.ceph_pool, fleet_id)
        self._probe = Probe(name, impatient, fleet_id, self._home)
        bases = BaseImages(self._images, self._free_bytes)
        self._guests_share = GuestsShare(self._images, lambda: bases.evict_for(self.space()))
        self._read_limit = TimeLimit(2 * ANSWER_SECONDS)
        self._read_at = -math.inf

    def require_online(self) -> None:
        state = self._state.read()
        if state is not None:
            if state["offline"]:
                raise StorageOffline(state["offline"])
        elif time.monotonic() - self._read_at >= OWN_READ_SECONDS:
            self._make_folder()
            try:
                self._read_limit.run(self._probe.require_readable)
            except OSError as error:
                raise self._unusable(error) from error
            self._read_at = time.monotonic()

    def require_unstalled(self) -> None:
        state = self._state.read()
        if state and state["offline"]:
            raise StorageOffline(state["offline"])
        if state and state["is_full"]:
            raise self.offline(FULL)

    def is_blocked(self) -> bool:
        state = replace(self._state, valid_seconds=UNBLOCKED_SECONDS).read()
        if state and not state["offline"]:
            return False
        return self._probe.is_blocked()

    def offline(self, cause: str) -> StorageOffline:
        return StorageOffline(f"pool {self.name} at rbd:{self._images.ceph_pool} {cause}")

    def probe(self) -> PoolSample:
        self._make_folder()
        try:
            sample = replace(self._probe.run(), has_declared_total=self._declared_gb is not None)
        except OSError as error:
            sample = PoolSample(offline=str(self._unusable(error)))
            with suppress(OSError):
                sample = replace(sample, client_addresses=source_addresses(self._images.ceph.config_file))
        else:
            home = sample.identity if self._probe.has_guests else None
            if home != self._home.read():
                self._home.write(home)
        self._state.write({"offline": sample.offline, "is_full": sample.is_full})
        return sample

    def space(self) -> PoolSpace:
        return space_of(self._stats.read() or read_stats(self._images), self._declared_gb)

    def guests_mb(self) -> int:
        stats = read_stats(self._images)
        self._stats.write(stats)
        return self._guests_share.of(stats["stored"]) // MIB

    def has_undeletable(self) -> bool:
        return self._probe.has_undeletable

    def prepare(self, *, any_file_system: bool = False, again: bool = False) -> bool:
        """It needs no marker. `again` accepts another pool than that in which the node has seen disks."""
        for finding in checks.check_profile(self.name, self._images, self._probe.ceph_pools):
            if finding.verdict is Verdict.FAILED:
                raise NotMarked(f"{finding.found}; {finding.remedy}")
        is_changed = again and self._home.read() is not None
        try:
            if is_changed:
                self._home.path.unlink()
            self._probe.run()
        except OSError as error:
            remedy = checks.remedy_for(error, self._images, self._probe.ceph_pools)
            raise NotMarked(f"{self._unusable(error)}; {remedy}") from error
        return is_changed

    def check(
        self, qemu: QemuUser | None, *, has_libvirt: bool, open_in_qemu: OpenInQemu | None = None
    ) -> Iterator[Finding]:
        try:
            sample = self._probe.run()
        except OSError as error:
            remedy = checks.remedy_for(error, self._images, self._probe.ceph_pools)
            yield Finding("pool", Verdict.FAILED, str(self._unusable(error)), remedy)
            return
        if sample.is_full:
            remedy = "delete disks, purge leftovers, raise the pool's quota, or add OSDs"
            yield Finding("pool", Verdict.FAILED, str(self.offline(FULL)), remedy)
            return
        written = f"pool {self.name} at rbd:{self._images.ceph_pool} took a write"
        yield Finding(
            "pool", Verdict.OK, f"{written} from {', '.join(sample.client_addresses)}; it is {sample.identity}"
        )
        if sample.is_nearly_full:
            problem = str(self.offline("is nearly full, and takes no new or larger disk"))
            yield Finding("pool", Verdict.WARNING, problem, "see `ceph health detail`; delete disks, or add OSDs")
        yield from checks.check_profile(self.name, self._images, self._probe.ceph_pools)
        with suppress(OSError):  # the write has shown that the pool works
            yield from check_trash(self.name, self._images)
        if open_in_qemu is not None:
            yield checks.check_qemu(self.name, self._images, open_in_qemu)

    def volumes(self, uuid: str) -> GuestVolumes:
        return RbdVolumes(self._images, self.folder / str(UUID(uuid)), self.name, self._free_bytes)

    def images_of_aside_disks(self) -> set[Path] | None:
        return set()

    def entries(self, start: str = "") -> PoolPage:
        return entries.read_page(self._images, start)

    def measure(self, entry: str) -> PoolEntry | None:
        return entries.measure(self._images, entry)

    def locations_in(self, entry: str) -> list[str]:
        return [self._images.location(str(image)) for image in entries.members_of(self._images, entry)]

    def possible_use(self, locations: Sequence[str]) -> str | None:
        return entries.possible_use(self._images, list(map(self._images.name_at, locations)))

    def require_unchanged(self, entry: str, stamp: str) -> None:
        entries.require_unchanged(self._images, entry, stamp)

    def withdraw(self, entry: str, stamp: str, leftover_id: str) -> str:
        is_full = read_pool_map(self._images.ceph, self._images.ceph_pool).is_full
        return entries.withdraw(self._images, entry, stamp, leftover_id, is_full=is_full)

    def erase(self, entry: str) -> None:
        remove_with_dependents(self._images, map(str, entries.members_of(self._images, entry)))

    def _free_bytes(self) -> int:
        """A copy that does not fit stalls every guest of the pool, so it relies on no note."""
        return space_of(read_stats(self._images), self._declared_gb).free_bytes

    def _make_folder(self) -> None:
        with suppress(OSError):  # the write probe of BLOBS_PATH reports it
            make_folder(self.folder.parent)
            make_folder(self.folder)

    def _unusable(self, error: OSError) -> StorageOffline:
        if error.strerror is None:
            return self.offline(NO_ANSWER)
        return self.offline(f"cannot be used: {' '.join(error.strerror.split())}")
