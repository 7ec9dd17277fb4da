"""Taking a disk snapshot: copy the disk, upload the copy, and remove it."""

import hashlib
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

from fleet.agent.attempt import OperationAttempt
from fleet.agent.snapshot_store import transfer_errors
from fleet.hypervisor.contract import DiskCopyOut, HypervisorError, SizeCheck, file_errors, raise_if_cancelled
from fleet.model.disk_snapshot import Part
from fleet.model.disks import ROOT
from fleet.model.errors import DatabaseUnavailable
from fleet.model.operation import WorkResult
from fleet.model.progress import ProgressReport
from fleet.services.operations import snapshot
from fleet.services.operations.snapshot_transfers import PIECE_BYTES
from fleet.telemetry import get_logger, logged_errors

ROOM_STEP_BYTES: Final = 2**30  # others fill the store too, so its answer is trusted only for this much

_log = get_logger(__name__)


def run(attempt: OperationAttempt) -> WorkResult:
    attempt = OperationAttempt(replace(attempt.worker, control=attempt.store.control), attempt.leased)
    uuid = attempt.instance_uuid
    attempt.worker.require_storage()
    if attempt.leased.attempts > 1:
        _discard(attempt)
    result = attempt.call(snapshot.begin)
    if result is not None:
        return result
    try:
        attempt.fault("worker_before_hypervisor_snapshot")
        attempt.worker.free_slot()
        try:
            copy = attempt.driver.copy_out(uuid, attempt.progress, attempt.cancelled, _room_check(attempt))
            attempt.fault("worker_after_hypervisor_snapshot")
            sha256, variables_sha256 = _send(attempt, copy)
        finally:
            _discard(attempt)
        attempt.fault("worker_after_snapshot_upload")
        with transfer_errors():
            return attempt.settle(snapshot.done, sha256, variables_sha256, frozen=copy.frozen)
    except HypervisorError as error:
        if error.transient and attempt.may_retry:
            return attempt.retry(error.detail)
        return attempt.call(snapshot.failed, error.detail)


def _room_check(attempt: OperationAttempt) -> SizeCheck:
    """Return a check that ends the copy as soon as it has outgrown the room in the store."""
    allowed_bytes = 0

    def check(size_bytes: int) -> None:
        nonlocal allowed_bytes
        if size_bytes <= allowed_bytes:
            return
        allowed_bytes = size_bytes + ROOM_STEP_BYTES
        # A long copy outlives an outage of the API or the database. `reserve` checks its final size in any case.
        with transfer_errors(), suppress(DatabaseUnavailable):
            room_bytes = attempt.control.call(snapshot.room, attempt.leased, size_bytes)
            allowed_bytes = min(allowed_bytes, room_bytes)

    return check


def _discard(attempt: OperationAttempt) -> None:
    """After an error, the copy stays until the next one, the instance's delete or the worker's restart."""
    with logged_errors(_log, "snapshot.copy_left", instance_id=attempt.instance_uuid, node=attempt.leased.node):
        attempt.driver.discard_copy(attempt.instance_uuid)


def _send(attempt: OperationAttempt, copy: DiskCopyOut) -> tuple[str, str]:
    """Return the SHA-256 of the disk and of the UEFI variables, which is empty without them."""
    with file_errors("the copy cannot be read", transient=True):
        size_bytes = copy.disks[ROOT].path.stat().st_size
        variables_size_bytes = copy.variables.stat().st_size if copy.variables else 0
    with transfer_errors():
        attempt.call(snapshot.reserve, size_bytes, variables_size_bytes)
    variables_sha256 = ""
    if copy.variables and variables_size_bytes:
        variables_sha256 = _upload(attempt, Part.VARIABLES, copy.variables, variables_size_bytes)
    return _upload(attempt, Part.DISK, copy.disks[ROOT].path, size_bytes), variables_sha256


def _upload(attempt: OperationAttempt, part: Part, path: Path, size_bytes: int) -> str:
    digest = hashlib.sha256()

    def pieces() -> Iterator[bytes]:
        with file_errors("the copy cannot be read", transient=True), path.open("rb") as file:
            while piece := file.read(PIECE_BYTES):
                raise_if_cancelled(attempt.cancelled)
                digest.update(piece)
                yield piece
                if part is Part.DISK:
                    attempt.progress(ProgressReport("uploading the snapshot", file.tell() * 100 // size_bytes))

    attempt.store.upload(attempt.leased, part, size_bytes, pieces())
    return digest.hexdigest()
