"""Unpacking the compressed disks of a snapshot on a node."""

import os
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from fleet.hypervisor.libvirt.boot.guest_files import require_room
from fleet.model.driver_errors import file_errors, raise_if_cancelled
from fleet.model.progress import Cancelled, Progress, ProgressReport
from fleet.model.units import MIB
from fleet.storage.formats import qemu_img
from fleet.storage.formats.boot_sector import Readable
from fleet.storage.formats.qcow2 import QCOW2_HEADER, Qcow2Header, Qcow2Tables
from fleet.storage.incoming import IncomingFile

_CLUSTER_BYTES: Final = 64 * 1024  # of the files that qemu-img writes
_DISK_BYTES_PER_TABLE_BYTE: Final = 4096  # a cluster needs 10 bytes of tables; this allows 16


def unpacked_bytes(file: Readable, size: int) -> int:
    """Return the room for the uncompressed copy of a checked qcow2, or 0 if it needs no such copy."""
    file.seek(0)
    header = Qcow2Header.parse(file.read(QCOW2_HEADER.size))
    allocation = Qcow2Tables(file, size, header).allocation()
    if not allocation.is_compressed:
        return 0
    data_bytes = min(header.disk_bytes, allocation.clusters * max(1 << header.cluster_bits, _CLUSTER_BYTES))
    return data_bytes + header.disk_bytes // _DISK_BYTES_PER_TABLE_BYTE + MIB


def peak_bytes(files: Iterable[IncomingFile]) -> int:
    """Return the room for downloading and unpacking the files in turn. A download goes once it is unpacked."""
    finished_bytes = 0
    peak = 0
    for file in files:
        peak = max(peak, finished_bytes + file.size_bytes + file.unpacked_bytes)
        finished_bytes += file.unpacked_bytes or file.size_bytes
    return peak


def unpack_disk(temporary: Path, pool: str, reserved_bytes: int, progress: Progress, cancelled: Cancelled) -> None:
    """Replace a checked temporary with an uncompressed copy. Otherwise each small read would unpack a whole cluster."""
    problem = "the snapshot cannot be unpacked"
    with file_errors(problem), temporary.open("rb") as file:
        needed_bytes = unpacked_bytes(file, temporary.stat().st_size)
    if not needed_bytes:
        return
    unpacked = temporary.with_suffix(".unpacked")

    def require_room_for_rest() -> None:
        missing_bytes = max(0, needed_bytes - unpacked.stat().st_size)
        require_room(temporary.parent, missing_bytes, reserved_bytes, f"the unpacked snapshot in pool {pool}")

    def watch(percent: int) -> None:
        with file_errors(problem):
            require_room_for_rest()  # guests and other restores write to the pool too
        progress(ProgressReport("unpacking the snapshot", percent))
        raise_if_cancelled(cancelled)

    with file_errors(problem):
        unpacked.touch(mode=0o600)
        require_room_for_rest()
    qemu_img.unpack(temporary, unpacked, watch)
    with file_errors(problem), unpacked.open("rb") as file:
        os.fsync(file.fileno())
        unpacked.replace(temporary)
