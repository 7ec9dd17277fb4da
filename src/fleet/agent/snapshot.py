"""Taking a disk snapshot: copy the disks, upload the copies, and remove them."""

import hashlib
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

from fleet.agent.attempt import OperationAttempt
from fleet.agent.snapshot_store import transfer_errors
from fleet.hypervisor.contract import DiskCopyOut, SizeCheck
from fleet.model.disk_snapshot import VARIABLES, disk_part
from fleet.model.disks import ROOT
from fleet.model.driver_errors import HypervisorError, file_errors, raise_if_cancelled, unfit_request
from fleet.model.errors import DatabaseUnavailable
from fleet.model.operation import WorkResult
from fleet.model.progress import ProgressReport
from fleet.services.operations.snapshots import snapshot
from fleet.services.operations.snapshots.snapshot_transfers import PIECE_BYTES
from fleet.telemetry import get_logger, logged_errors

ROOM_STEP_BYTES: Final = 2**30  # others fill the store too, so its answer is trusted only for this much

_log = get_logger(__name__)


def run(attempt: OperationAttempt) -> WorkResult:
    attempt = OperationAttempt(replace(attempt.worker, control=attempt.store.control), attempt.leased)
    uuid = attempt.instance_uuid
    attempt.require_storage()
    if attempt.leased.attempts > 1:
        _discard(attempt)
    job = attempt.call(snapshot.begin)
    if isinstance(job, WorkResult):
        return job
    try:
        names = job.disks if job else _only_root(attempt)
        attempt.fault("worker_before_hypervisor_snapshot")
        attempt.worker.free_slot()
        try:
            copy = attempt.driver.copy_out(uuid, attempt.progress, attempt.cancelled, _room_check(attempt), names=names)
            attempt.fault("worker_after_hypervisor_snapshot")
            digests, variables_sha256 = _send(attempt, copy)
        finally:
            _discard(attempt)
        attempt.fault("worker_after_snapshot_upload")
        sha256 = digests.pop(ROOT)
        with transfer_errors():
            return attempt.settle(snapshot.done, sha256, variables_sha256, frozen=copy.frozen, data_sha256=digests)
    except HypervisorError as error:
        if error.transient and attempt.may_retry:
            return attempt.retry(error.detail)
        return attempt.call(snapshot.failed, error.detail)


def _only_root(attempt: OperationAttempt) -> tuple[str, ...]:
    """compat(0.2.0): its API never names the disks, and would take the root disk for the whole guest."""
    domain = attempt.domain()
    if domain is not None and domain.data_disks:
        raise unfit_request("the API does not know the guest's data disks; upgrade all control hosts")
    return (ROOT,)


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


def _send(attempt: OperationAttempt, copy: DiskCopyOut) -> tuple[dict[str, str], str]:
    """Return the SHA-256 of each disk, and that of the UEFI variables, which is empty without them."""
    with file_errors("the copy cannot be read", transient=True):
        sizes = {name: disk.path.stat().st_size for name, disk in copy.disks.items()}
        variables_size_bytes = copy.variables.stat().st_size if copy.variables else 0
    data_sizes = {name: size_bytes for name, size_bytes in sizes.items() if name != ROOT}
    with transfer_errors():
        attempt.call(snapshot.reserve, sizes[ROOT], variables_size_bytes, data_sizes)
    total_bytes = sum(sizes.values()) + variables_size_bytes
    sent_bytes = 0

    def report(piece_bytes: int) -> None:
        nonlocal sent_bytes
        sent_bytes += piece_bytes
        attempt.progress(ProgressReport.of_bytes("uploading the snapshot", sent_bytes, total_bytes))

    variables_sha256 = ""
    if copy.variables and variables_size_bytes:
        variables_sha256 = _upload(attempt, VARIABLES, copy.variables, variables_size_bytes, report)
    digests = {}
    for name, disk in copy.disks.items():
        digests[name] = _upload(attempt, disk_part(name, len(copy.disks)), disk.path, sizes[name], report)
    return digests, variables_sha256


def _upload(attempt: OperationAttempt, part: str, path: Path, size_bytes: int, on_sent: Callable[[int], None]) -> str:
    digest = hashlib.sha256()

    def pieces() -> Iterator[bytes]:
        with file_errors("the copy cannot be read", transient=True), path.open("rb") as file:
            while piece := file.read(PIECE_BYTES):
                raise_if_cancelled(attempt.cancelled)
                digest.update(piece)
                yield piece
                on_sent(len(piece))

    attempt.store.upload(attempt.leased, part, size_bytes, pieces())
    return digest.hexdigest()
