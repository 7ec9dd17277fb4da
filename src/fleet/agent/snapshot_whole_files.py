"""compat(0.4.0): its API takes only whole files, whose sizes it must know beforehand.

So each disk is compressed twice: first for its size and its header, then for the upload. Nothing is kept on the node.
"""

import hashlib
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Final, NamedTuple

from fleet.agent.attempt import OperationAttempt
from fleet.agent.snapshot_progress import CopyProgress
from fleet.agent.snapshot_store import transfer_errors
from fleet.disk_stream.copy import ReadableDisk, copy_blocks
from fleet.disk_stream.qcow2_writer import Qcow2Writer
from fleet.disk_stream.sums import SumsWriter
from fleet.model.disk_snapshot import VARIABLES, disk_part
from fleet.model.disks import ROOT
from fleet.model.driver_errors import unfit_request
from fleet.model.errors import DatabaseUnavailable
from fleet.model.operation import WorkResult
from fleet.services.operations.snapshots import snapshot
from fleet.services.operations.snapshots.snapshot import SnapshotJob

ROOM_STEP_BYTES: Final = 2**30  # others fill the store too, so its answer is trusted only for this much


class _Measured(NamedTuple):
    size_bytes: int
    header: bytes


def take(attempt: OperationAttempt, job: SnapshotJob | None) -> WorkResult:
    names = job.disks if job else _only_root(attempt)
    with attempt.driver.copy_out(attempt.instance_uuid, attempt.cancelled, names=names) as copy:
        measured = _measure(attempt, copy.disks)
        variables = copy.variables or b""
        data_sizes = {name: file.size_bytes for name, file in measured.items() if name != ROOT}
        with transfer_errors():
            attempt.call(snapshot.reserve, measured[ROOT].size_bytes, len(variables), data_sizes)
        variables_sha256 = _upload(attempt, VARIABLES, len(variables), [variables]) if variables else ""
        progress = CopyProgress(attempt, copy.disks.values(), activity="uploading the snapshot")
        digests = {}
        for name, disk in copy.disks.items():
            pieces = _pieces(disk, measured[name].header, progress)
            digests[name] = _upload(attempt, disk_part(name, len(names)), measured[name].size_bytes, pieces)
    sha256 = digests.pop(ROOT)
    with transfer_errors():
        return attempt.settle(snapshot.done, sha256, variables_sha256, frozen=copy.frozen, data_sha256=digests)


def _only_root(attempt: OperationAttempt) -> tuple[str, ...]:
    """compat(0.2.0): its API never names the disks, and would take the root disk for the whole guest."""
    domain = attempt.domain()
    if domain is not None and domain.data_disks:
        raise unfit_request("the API does not know the guest's data disks; upgrade all control hosts")
    return (ROOT,)


def _measure(attempt: OperationAttempt, disks: Mapping[str, ReadableDisk]) -> dict[str, _Measured]:
    """This ends as soon as the files have outgrown the room in the store."""
    total_bytes = 0
    allowed_bytes = 0

    def count(content: bytes) -> None:
        nonlocal total_bytes, allowed_bytes
        total_bytes += len(content)
        if total_bytes <= allowed_bytes:
            return
        allowed_bytes = total_bytes + ROOM_STEP_BYTES
        # A long copy outlives an outage of the API or the database. `reserve` checks its final size in any case.
        with transfer_errors(), suppress(DatabaseUnavailable):
            allowed_bytes = min(allowed_bytes, attempt.control.call(snapshot.room, attempt.leased, total_bytes))

    progress = CopyProgress(attempt, disks.values())
    measured = {}
    for name, disk in disks.items():
        earlier_bytes = total_bytes
        file = Qcow2Writer(disk.size_bytes, count)
        for step in copy_blocks(disk, file, SumsWriter(lambda _sums: None)):
            progress.advance(step)
        header = file.finish()
        measured[name] = _Measured(total_bytes - earlier_bytes, header)
        progress.disk_done(disk)
    return measured


def _pieces(disk: ReadableDisk, header: bytes, progress: CopyProgress) -> Iterator[bytes]:
    pending = bytearray()
    file = Qcow2Writer(disk.size_bytes, pending.extend)
    pending[: len(header)] = header
    for step in copy_blocks(disk, file, SumsWriter(lambda _sums: None)):
        progress.advance(step)
        if pending:
            yield bytes(pending)
            pending.clear()
    if file.finish() != header:
        raise unfit_request("the disk has changed between the two passes of its copy")
    yield bytes(pending)
    progress.disk_done(disk)


def _upload(attempt: OperationAttempt, part: str, size_bytes: int, pieces: Iterable[bytes]) -> str:
    digest = hashlib.sha256()

    def hashed() -> Iterator[bytes]:
        for piece in pieces:
            digest.update(piece)
            yield piece

    attempt.store.upload(attempt.leased, part, size_bytes, hashed())
    return digest.hexdigest()
