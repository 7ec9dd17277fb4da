"""Receiving the files of a snapshot on a node, and checking them before any program opens them."""

import hashlib
import os
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from fleet.model.driver_errors import file_errors, raise_if_cancelled, unfit_request
from fleet.model.image import ImageFormat
from fleet.model.progress import Cancelled, Progress, ProgressReport
from fleet.storage.formats.image_file import BadImage, read_facts

REPORT_SECONDS: Final = 0.5


@dataclass(frozen=True, slots=True)
class IncomingFile:
    size_bytes: int
    sha256: str
    chunks: Callable[[], Iterable[bytes]]  # called at most once; its errors pass through the driver
    unpacked_bytes: int = 0  # 0: unknown, or it is not compressed


def receive_file(source: IncomingFile, path: Path, progress: Progress, cancelled: Cancelled) -> None:
    """Write `path` durably, and refuse it unless it has the size and the SHA-256 of `source`."""
    problem = "the snapshot cannot be written"
    digest = hashlib.sha256()
    received = 0
    next_report = 0.0
    with file_errors(problem):
        file = path.open("wb")
    with file:
        for chunk in source.chunks():  # an OSError of the network is not one of the disk
            if time.monotonic() >= next_report:
                progress(ProgressReport.of_bytes("downloading the snapshot", received, source.size_bytes))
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


def check_disk(path: Path, disk_gb: int) -> None:
    """Refuse anything but a complete qcow2 of at most `disk_gb` that names no other file."""
    with file_errors("the snapshot cannot be read"), path.open("rb") as file:
        try:
            facts = read_facts(file, "the snapshot", path.stat().st_size)
        except BadImage as error:
            problem, _, _remedy_for_images = str(error).partition(";")
            raise unfit_request(problem) from error
    if facts.format is not ImageFormat.QCOW2:
        raise unfit_request("the snapshot is not a qcow2 file")
    if facts.min_disk_gb > disk_gb:
        raise unfit_request(f"a disk of {disk_gb} GiB is too small for the snapshot, which has {facts.min_disk_gb} GiB")
