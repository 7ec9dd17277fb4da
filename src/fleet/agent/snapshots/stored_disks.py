"""The files of a snapshot, as a driver reads them under the lease of an operation."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial

from fleet.agent.engine.attempt import OperationAttempt
from fleet.agent.snapshots.snapshot_store import transfer_errors
from fleet.disk_stream.chain import StoredDisk
from fleet.disk_stream.stored_file import StoredFile
from fleet.hypervisor.contract import DiskSource
from fleet.model.disks import ROOT
from fleet.model.errors import ApiUnavailable
from fleet.model.snapshots.disk_snapshot import VARIABLES, DiskFile, DiskFiles
from fleet.services.operations.engine.definition import Definition
from fleet.services.operations.snapshots import snapshot_transfers
from fleet.storage.incoming import IncomingFile
from fleet.storage.incoming_disk import SnapshotDamaged


@contextmanager
def disk_source(
    attempt: OperationAttempt, definition: Definition, prove_lease: Callable[[], None]
) -> Iterator[DiskSource]:
    """Until `prove_lease` has returned, the driver has changed nothing. Damage that it meets is reported."""
    snapshot = definition.snapshot
    assert snapshot is not None

    def before_swap() -> None:
        with transfer_errors():
            prove_lease()

    disks = {name: _in_ranges(attempt, name, files) for name, files in definition.disk_files.items()}
    variables = None
    if ROOT in disks and VARIABLES in snapshot.contents:
        content = snapshot.contents[VARIABLES]
        download = partial(attempt.store.download_variables, attempt.leased)
        variables = IncomingFile(content.size_bytes, content.sha256, download)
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
