"""Reads and checks every stored file once a week, and those of a requested snapshot at once.

Each API process has a verifier in a thread of its own, and only the holder of a lease reads. Requests and the weekly
round take turns piece by piece, so neither waits for the other, and together they keep to `SNAPSHOT_VERIFY_RATE_MB`.
Each file's result is stored, so a restart repeats only the files that were being read.

| the verifier meets                            | result                                                        |
|-----------------------------------------------|---------------------------------------------------------------|
| another SHA-256 or size; no file; no parent   | damage, if the store is proven before and after               |
| a file that it cannot read, twice             | the same                                                      |
| a store that is not mounted, or another error | nothing is stored; it tries again later                       |
| a ledger that is away                         | it waits, and then goes on in the middle of its files         |
| a store that hangs                            | only its thread waits; the lease expires, and others take it  |
"""

import errno
import hashlib
import json
import os
import socket
import threading
from collections.abc import Generator, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

from fleet.ledger.capacity.cluster import now_us
from fleet.ledger.records.control_plane import leases
from fleet.ledger.records.control_plane.leases import LeaderLease, LeaseLost
from fleet.ledger.records.snapshots import disk_snapshots, saved_guests, snapshot_checks
from fleet.ledger.records.snapshots.snapshot_checks import Check
from fleet.model.base.units import MIB
from fleet.model.errors import Conflict, DatabaseUnavailable
from fleet.model.snapshots import snapshot_chains
from fleet.model.snapshots.disk_snapshot import Damage, DiskSnapshot, DiskSnapshotState
from fleet.model.snapshots.snapshot_chains import Stored, StoredFile
from fleet.services.base.context import Context
from fleet.services.disk_snapshots import catalogue
from fleet.services.disk_snapshots.sharing import proven_store
from fleet.services.disk_snapshots.store import FORMAT_MAX, MANIFEST, DiskSnapshotStore, Manifest, store_errors
from fleet.telemetry import get_logger, logged_errors

LEASE: Final = leases.JOB + "snapshot-verifier"
LEASE_SECONDS: Final = 30
RENEW_SECONDS: Final = 10.0
DUE_SECONDS: Final = 6 * 86_400  # leaves a day for the reading
POLL_SECONDS: Final = 5.0
BUSY_POLL_SECONDS: Final = 1.0
WEEKLY_POLL_SECONDS: Final = 600.0  # also after the start, when the hosts have more urgent work
RETRY_SECONDS: Final = 60.0
PIECE_BYTES: Final = 4 * MIB
_FAULTS_OF_A_FILE: Final = {errno.EIO, errno.EACCES, errno.EISDIR, errno.EBADMSG}

Work = Generator[int, None, None]  # yields the size of each piece that it has read

_log = get_logger(__name__)


class Verifier:
    def __init__(self, ctx: Context, weekly_after_seconds: float = WEEKLY_POLL_SECONDS) -> None:
        self._ctx = ctx
        self._db = ctx.database
        self._lease: LeaderLease | None = None
        self._renew_at = 0.0
        self._requests_at = 0.0  # when to look for a request
        self._weekly_at = ctx.elapsed() + weekly_after_seconds
        self._requested: Work | None = None
        self._weekly: Work | None = None
        self._woken = threading.Event()
        self._is_stopping = False

    def wake(self) -> None:
        self._woken.set()

    def stop(self) -> None:
        self._is_stopping = True
        self._woken.set()

    def run(self) -> None:
        while not self._is_stopping:
            self._woken.clear()
            idle_seconds = RETRY_SECONDS
            with logged_errors(_log, "snapshots.not_verified", "snapshots.verifier_broke"), suppress(LeaseLost):
                self.work_off()
                idle_seconds = POLL_SECONDS
            self._woken.wait(idle_seconds)

    def work_off(self) -> None:
        """Return when nothing is left to read, or another process has the lease."""
        self._requests_at = 0.0
        try:
            while not self._is_stopping:
                began = self._ctx.elapsed()
                try:
                    self._find_work()
                    if not (self._requested or self._weekly) or not self._hold_lease():
                        return
                    bytes_per_second = self._ctx.configuration().snapshot_verify_rate_mb * MIB
                except DatabaseUnavailable:
                    if self._lease is None:
                        raise
                    # A large file takes hours. If each failover began it again, it might never be verified.
                    self._renew_at = 0.0
                    self._ctx.sleep(BUSY_POLL_SECONDS)
                    continue
                read_bytes = self._read_pieces()
                self._ctx.sleep(max(0.0, began + read_bytes / bytes_per_second - self._ctx.elapsed()))
        finally:
            self._give_up()

    def _find_work(self) -> None:
        now = self._ctx.elapsed()
        if self._requested is None and now >= self._requests_at:
            self._requests_at = now + BUSY_POLL_SECONDS
            snapshot = snapshot_checks.next_requested(self._db)
            self._requested = self._serve_request(snapshot) if snapshot else None
        if self._weekly is None and now >= self._weekly_at:
            self._weekly_at = now + WEEKLY_POLL_SECONDS
            due_us = now_us(self._db) - DUE_SECONDS * 1_000_000
            snapshot = snapshot_checks.next_due(self._db, due_us)
            self._weekly = self._check_own_files(snapshot, due_us) if snapshot else None

    def _read_pieces(self) -> int:
        sizes = []
        if self._requested is not None:
            sizes.append(next(self._requested, None))
            if sizes[-1] is None:
                self._requested = None
                self._requests_at = 0.0
        if self._weekly is not None:
            sizes.append(next(self._weekly, None))
            if sizes[-1] is None:
                self._weekly = None
                self._weekly_at = 0.0
        return sum(filter(None, sizes))

    def _hold_lease(self) -> bool:
        if self._lease is not None and self._ctx.elapsed() < self._renew_at:
            return True
        self._renew_at = self._ctx.elapsed() + RENEW_SECONDS
        if self._lease is None:
            holder = f"{socket.gethostname()}:{os.getpid()}"
            self._lease = leases.acquire_when_free(self._db, LEASE, holder, LEASE_SECONDS)
            return self._lease is not None
        return leases.renew(self._db, self._lease, LEASE_SECONDS)

    def _give_up(self) -> None:
        for work in filter(None, (self._requested, self._weekly)):
            work.close()
        self._requested = None
        self._weekly = None
        lease = self._lease
        self._lease = None
        if lease is not None:
            with logged_errors(_log, "snapshots.lease_left"):  # then it expires
                leases.drop(self._db, lease)

    def _serve_request(self, snapshot: DiskSnapshot) -> Work:
        stored = disk_snapshots.stored_of(self._db, snapshot.instance_uuid)
        if snapshot.uuid in stored:
            files = snapshot_chains.files_to_read(stored, snapshot)
            yield from self._check_files(stored, files, snapshot.verify_requested_at_us or 0)
        snapshot_checks.end_request(self._db, snapshot)

    def _check_own_files(self, snapshot: DiskSnapshot, due_us: int) -> Work:
        files = [StoredFile(snapshot.uuid, part) for part in snapshot.contents]
        yield from self._check_files({snapshot.uuid: snapshot}, files, due_us)
        # The checks may be older than the row, if a rebuild has added that again.
        self._db.unit(lambda conn: snapshot_checks.update_verified(conn, snapshot))

    def _check_files(self, stored: Stored, files: Sequence[StoredFile], since_us: int) -> Work:
        """Check those that have not been read since that moment."""
        store = proven_store(self._ctx)
        for file in files:
            earlier = snapshot_checks.of_files(self._db, [file.snapshot_uuid]).get(file)
            if earlier is not None and earlier.checked_at_us > since_us:
                continue
            snapshot = stored[file.snapshot_uuid]
            began_us = max(now_us(self._db), since_us + 1)
            damage = yield from self._damage_in(store, snapshot, file.part)
            if damage in {Damage.MISSING, Damage.WRONG_SIZE, Damage.UNREADABLE}:  # the store may have been away
                proven_store(self._ctx)
                damage = yield from self._damage_in(store, snapshot, file.part)
            if damage is not None:
                proven_store(self._ctx)
            if self._lease is None:
                raise LeaseLost(LEASE)
            check = Check(snapshot.uuid, file.part, began_us, damage)
            leases.under_lease(self._db, self._lease, snapshot_checks.record, check)
        for uuid in {file.snapshot_uuid for file in files}:
            with logged_errors(_log, "snapshot.manifest_not_checked", snapshot=uuid):  # it must not hold up the line
                self._mend_manifest(store, stored[uuid])

    def _damage_in(
        self, store: DiskSnapshotStore, snapshot: DiskSnapshot, part: str
    ) -> Generator[int, None, Damage | None]:
        if damage := store.evident_damage(snapshot, part):
            return damage
        with store_errors():
            try:
                sha256 = yield from _sha256_from_disk(store.path_of(snapshot, part))
            except FileNotFoundError:
                return Damage.MISSING
            except OSError as error:
                if error.errno not in _FAULTS_OF_A_FILE:
                    raise
                return Damage.UNREADABLE
        if sha256 != snapshot.contents[part].sha256:
            return Damage.ALTERED
        parents = disk_snapshots.stored(self._db, [link.parent for link in snapshot.links.values()])
        return Damage.ORPHANED if snapshot_chains.is_orphan(parents, snapshot, part) else None

    def _mend_manifest(self, store: DiskSnapshotStore, snapshot: DiskSnapshot) -> None:
        """Only a rebuild of the ledger needs the manifest, and the row has all that it says."""
        whole = replace(snapshot, state=DiskSnapshotState.READY, kept_disks=None, spoiled=False)
        whole = replace(whole, verified_at_us=None, verify_requested_at_us=None)
        if not store.has(snapshot.uuid) or _describes(store, whole):
            return
        guest = saved_guests.get(self._db, snapshot.uuid)
        store.replace_manifest(Manifest.of(whole, catalogue.image_of(self._db, whole), guest))
        _log.warning("snapshot.manifest_replaced", snapshot=snapshot.uuid)


def _describes(store: DiskSnapshotStore, snapshot: DiskSnapshot) -> bool:
    """Whether the manifest has the snapshot's files, or is of a later release."""
    with suppress(Conflict):
        described = store.manifest(snapshot.uuid).snapshot
        # stored(0.4.0): a row that it rebuilt has no links. Only the manifest, which no migration reads, has them.
        has_links = described.links == snapshot.links or not snapshot.links
        return has_links and snapshot.contents.items() <= described.contents.items()
    with store_errors(), suppress(FileNotFoundError, ValueError, KeyError, TypeError):
        return bool(json.loads((store.folder / snapshot.uuid / MANIFEST).read_bytes())["format"] > FORMAT_MAX)
    return False


def _sha256_from_disk(path: Path) -> Generator[int, None, str]:
    digest = hashlib.sha256()
    with path.open("rb", buffering=0) as file:
        # Cached pages would hide damage on the disk, and the new ones would displace those that others need.
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        for piece in iter(lambda: file.read(PIECE_BYTES), b""):
            digest.update(piece)
            os.posix_fadvise(file.fileno(), file.tell() - len(piece), len(piece), os.POSIX_FADV_DONTNEED)
            yield len(piece)
    return digest.hexdigest()
