"""The files of a snapshot, as a driver reads them under the lease of an operation."""

import os
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import cache, partial
from pathlib import Path

from fleet.agent.attempt import OperationAttempt
from fleet.agent.snapshot_store import transfer_errors
from fleet.disk_stream.chain import StoredDisk
from fleet.disk_stream.stored_file import StoredFile
from fleet.hypervisor.contract import DiskSource
from fleet.model.disk_snapshot import VARIABLES, DiskFile, DiskFiles, DiskSnapshot
from fleet.model.disks import ROOT
from fleet.model.driver_errors import file_errors
from fleet.model.errors import ApiUnavailable
from fleet.model.progress import Cancelled
from fleet.model.units import GIB
from fleet.services.operations.engine.definition import Definition
from fleet.services.operations.snapshots import snapshot_transfers
from fleet.storage.files import require_room
from fleet.storage.incoming import IncomingFile, receive_file
from fleet.storage.incoming_disk import SnapshotDamaged


@contextmanager
def disk_source(
    attempt: OperationAttempt, definition: Definition, prove_lease: Callable[[], None], cancelled: Cancelled
) -> Iterator[DiskSource]:
    """Until `prove_lease` has returned, the driver has changed nothing. Damage that it meets is reported."""
    snapshot = definition.snapshot
    assert snapshot is not None

    def before_swap() -> None:
        with transfer_errors():
            prove_lease()

    with ExitStack() as spools:
        disks = {}
        for disk in snapshot.chosen(attempt.leased.only_disks):
            if disk.name in definition.disk_files:
                disks[disk.name] = _in_ranges(attempt, disk.name, definition.disk_files[disk.name])
            else:
                whole = _whole(attempt, snapshot, snapshot.part_of(disk.name))
                disks[disk.name] = _spooled(attempt, whole, spools, cancelled)
        variables = None
        if ROOT in disks and VARIABLES in snapshot.contents:
            variables = _whole(attempt, snapshot, VARIABLES)
        try:
            yield DiskSource(disks, variables, before_swap)
        except SnapshotDamaged as damage:
            with suppress(ApiUnavailable):  # the weekly verification finds it too
                attempt.control.call(snapshot_transfers.report_damage, attempt.leased, damage.disk_name)
            raise


def _in_ranges(attempt: OperationAttempt, disk_name: str, files: DiskFiles) -> StoredDisk:
    def read_range(file_id: str, offset: int, count: int) -> bytes:
        attempt.fault("worker_during_snapshot_read")
        span = range(offset, offset + count)
        with transfer_errors():
            return attempt.repeating(partial(attempt.store.read_range, attempt.leased, disk_name, file_id, span))

    def stored(file: DiskFile) -> StoredFile:
        return StoredFile(file.size_bytes, file.sha256, partial(read_range, file.id))

    return StoredDisk([stored(file) for file in files.chain], None if files.sums is None else stored(files.sums))


def _whole(attempt: OperationAttempt, snapshot: DiskSnapshot, part: str) -> IncomingFile:
    content = snapshot.contents[part]
    return IncomingFile(content.size_bytes, content.sha256, partial(attempt.store.download, attempt.leased, part))


def _spooled(attempt: OperationAttempt, file: IncomingFile, spools: ExitStack, cancelled: Cancelled) -> StoredDisk:
    """compat(0.4.0): its API serves only whole files. The copy has no name, so a kill leaves nothing."""
    settings = attempt.worker.settings
    folder = Path(settings.blobs_path)
    reserved_bytes = int(settings.node_disk_reservation_gb * GIB)

    @cache
    def downloaded() -> int:
        with file_errors("the snapshot cannot be written"):
            require_room(folder, file.size_bytes, reserved_bytes, "the download of the snapshot")
            folder.mkdir(parents=True, exist_ok=True)
            spool = spools.enter_context(tempfile.TemporaryFile(dir=folder))  # noqa: SIM115 - the stack closes it
        receive_file(file, Path(f"/proc/self/fd/{spool.fileno()}"), attempt.progress, cancelled)
        return spool.fileno()

    def read_range(offset: int, count: int) -> bytes:
        with file_errors("the snapshot cannot be read"):
            return os.pread(downloaded(), count, offset)

    return StoredDisk([StoredFile(file.size_bytes, file.sha256, read_range)])
