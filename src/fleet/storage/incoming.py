"""Receiving the UEFI variables of a snapshot on a node."""

import hashlib
import os
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from pathlib import Path

from fleet.model.domains.driver_errors import file_errors, raise_if_cancelled, unfit_request
from fleet.model.operations.progress import Cancelled


@dataclass(frozen=True, slots=True)
class IncomingFile:
    size_bytes: int
    sha256: str
    chunks: Callable[[], Iterable[bytes]]  # called at most once; its errors pass through the driver


def receive_file(source: IncomingFile, path: Path, cancelled: Cancelled) -> None:
    """Write `path` durably, and refuse it unless it has the size and the SHA-256 of `source`."""
    problem = "the snapshot cannot be written"
    digest = hashlib.sha256()
    received = 0
    with file_errors(problem):
        file = path.open("wb")
    with file:
        for chunk in source.chunks():  # an OSError of the network is not one of the disk
            raise_if_cancelled(cancelled)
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
