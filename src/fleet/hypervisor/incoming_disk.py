"""Receiving the files of a snapshot on a node, checking them before any program opens them, and unpacking them."""

import hashlib
import os
import time
from pathlib import Path
from typing import Final

from fleet.hypervisor import qemu_img
from fleet.hypervisor.contract import Cancelled, IncomingFile, Progress, file_errors, raise_if_cancelled, unfit_request
from fleet.hypervisor.guest_files import require_room
from fleet.hypervisor.image_file import MIB, BadImage, read_facts
from fleet.hypervisor.qcow2 import QCOW2_HEADER, Qcow2Header, Qcow2Tables
from fleet.model.image import ImageFormat
from fleet.model.progress import ProgressReport

REPORT_SECONDS: Final = 0.5
_CLUSTER_BYTES: Final = 64 * 1024  # of the files that qemu-img writes
_DISK_BYTES_PER_TABLE_BYTE: Final = 4096  # a cluster needs 10 bytes of tables; this allows 16


def receive_file(source: IncomingFile, draft: Path, progress: Progress, cancelled: Cancelled) -> None:
    """Write `draft` durably, and refuse it unless it has the size and the SHA-256 of `source`."""
    problem = "the snapshot cannot be written"
    digest = hashlib.sha256()
    received = 0
    next_report = 0.0
    with file_errors(problem):
        file = draft.open("wb")
    with file:
        for chunk in source.chunks():  # an OSError of the network is not one of the disk
            if time.monotonic() >= next_report:
                progress(ProgressReport("downloading the snapshot", received * 100 // max(1, source.size_bytes)))
                raise_if_cancelled(cancelled)
                next_report = time.monotonic() + REPORT_SECONDS
            received += len(chunk)
            if received > source.size_bytes:
                raise unfit_request(f"the snapshot is damaged: it has more than its {source.size_bytes} bytes")
            digest.update(chunk)
            with file_errors(problem):
                file.write(chunk)
        if received < source.size_bytes:
            raise unfit_request(f"the snapshot is cut short: it has {received} of its {source.size_bytes} bytes")
        if digest.hexdigest() != source.sha256:
            raise unfit_request(f"the snapshot is damaged: its SHA-256 is {digest.hexdigest()}, not {source.sha256}")
        with file_errors(problem):
            file.flush()
            os.fsync(file.fileno())


def check_disk(draft: Path, disk_gb: int) -> int:
    """Refuse anything but a complete qcow2 of at most `disk_gb` that names no other file. Return its disk's bytes."""
    with file_errors("the snapshot cannot be read"), draft.open("rb") as file:
        try:
            facts = read_facts(file, "the snapshot", draft.stat().st_size)
        except BadImage as error:
            problem, _, _remedy_for_images = str(error).partition(";")
            raise unfit_request(problem) from error
    if facts.format is not ImageFormat.QCOW2:
        raise unfit_request("the snapshot is not a qcow2 file")
    if facts.min_disk_gb > disk_gb:
        raise unfit_request(f"a disk of {disk_gb} GiB is too small for the snapshot, which has {facts.min_disk_gb} GiB")
    return facts.disk_bytes


def unpack_disk(draft: Path, pool: str, reserved_bytes: int, progress: Progress, cancelled: Cancelled) -> None:
    """Replace a checked draft with an uncompressed copy. Otherwise each small read would unpack a whole cluster."""
    problem = "the snapshot cannot be unpacked"
    with file_errors(problem), draft.open("rb") as file:
        header = Qcow2Header.parse(file.read(QCOW2_HEADER.size))
        allocation = Qcow2Tables(file, draft.stat().st_size, header).allocation()
    if not allocation.is_compressed:
        return
    data_bytes = min(header.disk_bytes, allocation.clusters * max(1 << header.cluster_bits, _CLUSTER_BYTES))
    needed_bytes = data_bytes + header.disk_bytes // _DISK_BYTES_PER_TABLE_BYTE + MIB
    unpacked = draft.with_suffix(".unpacked")

    def require_room_for_rest() -> None:
        missing_bytes = max(0, needed_bytes - unpacked.stat().st_size)
        require_room(draft.parent, missing_bytes, reserved_bytes, f"the unpacked snapshot in pool {pool}")

    def watch(percent: int) -> None:
        with file_errors(problem):
            require_room_for_rest()  # guests and other restores write to the pool too
        progress(ProgressReport("unpacking the snapshot", percent))
        raise_if_cancelled(cancelled)

    with file_errors(problem):
        unpacked.touch(mode=0o600)
        require_room_for_rest()
    qemu_img.unpack(draft, unpacked, watch)
    with file_errors(problem), unpacked.open("rb") as file:
        os.fsync(file.fileno())
        unpacked.replace(draft)
