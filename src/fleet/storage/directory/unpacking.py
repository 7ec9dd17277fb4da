"""Unpacking the compressed disks of a snapshot on a node."""

import os
from collections.abc import Iterable
from pathlib import Path

from fleet.model.driver_errors import file_errors, raise_if_cancelled
from fleet.model.progress import Cancelled, Progress, ProgressReport
from fleet.storage.files import require_room
from fleet.storage.formats import qemu_img
from fleet.storage.formats.qcow2 import unpacked_bytes
from fleet.storage.incoming import IncomingFile


def peak_bytes(files: Iterable[IncomingFile]) -> int:
    """Return the room for downloading and unpacking the files in turn. A download goes once it is unpacked."""
    finished_bytes = 0
    peak = 0
    for file in files:
        peak = max(peak, finished_bytes + file.size_bytes + file.unpacked_bytes)
        finished_bytes += file.unpacked_bytes or file.size_bytes
    return peak


def unpack_disk(packed: Path, pool: str, reserved_bytes: int, progress: Progress, cancelled: Cancelled) -> None:
    """Replace a checked file with an uncompressed copy. Otherwise each small read would unpack a whole cluster."""
    problem = "the snapshot cannot be unpacked"
    with file_errors(problem), packed.open("rb") as file:
        needed_bytes = unpacked_bytes(file, packed.stat().st_size)
    if not needed_bytes:
        return
    unpacked = packed.with_suffix(".unpacked")

    def require_room_for_rest() -> None:
        missing_bytes = max(0, needed_bytes - unpacked.stat().st_size)
        require_room(packed.parent, missing_bytes, reserved_bytes, f"the unpacked snapshot in pool {pool}")

    def watch(percent: int) -> None:
        with file_errors(problem):
            require_room_for_rest()  # guests and other restores write to the pool too
            remainder = (100 - percent, needed_bytes - unpacked.stat().st_size)
        progress(ProgressReport("unpacking the snapshot", percent, remainder))
        raise_if_cancelled(cancelled)

    with file_errors(problem):
        unpacked.touch(mode=0o600)
        require_room_for_rest()
    qemu_img.unpack(packed, unpacked, watch)
    with file_errors(problem), unpacked.open("rb") as file:
        os.fsync(file.fileno())
        unpacked.replace(packed)
