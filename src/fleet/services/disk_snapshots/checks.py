"""What the files of a new snapshot must be, whether a node or a client sends them."""

import os
from typing import BinaryIO, Final

from fleet.disk_stream import increment_mark
from fleet.disk_stream.stored_file import FileCursor
from fleet.model.base.units import GIB, MIB
from fleet.model.disks import Disk
from fleet.model.errors import Conflict
from fleet.model.image import ImageFormat
from fleet.model.snapshots.disk_snapshot import DiskSnapshot
from fleet.services.disk_snapshots.store import DiskSnapshotStore, store_errors
from fleet.storage.formats.boot_sector import Readable
from fleet.storage.formats.image_file import BadImage, read_new_facts

FILE_BYTES_PER_GB_MAX: Final = GIB + 32 * MIB  # data that does not compress, and the tables of qcow2
SUMS_BYTES_PER_GB_MAX: Final = MIB
VARIABLES_BYTES_MAX: Final = 128 * MIB  # those of arm64 have 64 MiB


def require_plausible_sizes(snapshot: DiskSnapshot) -> None:
    for disk in snapshot.disks:
        size_bytes = snapshot.disk_contents[disk.name].size_bytes
        if size_bytes > disk.size_gb * FILE_BYTES_PER_GB_MAX:
            raise Conflict(f"{size_bytes} bytes are too many for disk {disk.name}, which has {disk.size_gb} GiB")
        link = snapshot.links.get(disk.name)
        if link is not None and link.sums.size_bytes > disk.size_gb * SUMS_BYTES_PER_GB_MAX:
            raise Conflict(f"{link.sums.size_bytes} bytes are too many for the sums of disk {disk.name}")
    if snapshot.variables_size_bytes > VARIABLES_BYTES_MAX:
        raise Conflict(f"{snapshot.variables_size_bytes} bytes are too many for the variables of UEFI")


@store_errors()
def checked_uploads(store: DiskSnapshotStore, snapshot: DiskSnapshot) -> DiskSnapshot:
    """Return the snapshot with the real sizes of its disks. Raise Conflict unless all its files are there and sound."""
    for part, content in snapshot.contents.items():
        path = store.upload_path(snapshot.uuid, part, content.sha256)
        if not path.exists() or path.stat().st_size != content.size_bytes:
            raise Conflict(f"the {part} did not arrive with its size and SHA-256", state="damaged")
    return snapshot.with_sizes({disk.name: _checked_gb(store, snapshot, disk) for disk in snapshot.disks})


def _checked_gb(store: DiskSnapshotStore, snapshot: DiskSnapshot, disk: Disk) -> int:
    content = snapshot.disk_contents[disk.name]
    subject = f"the copy of disk {disk.name}"
    with store.upload_path(snapshot.uuid, snapshot.part_of(disk.name), content.sha256).open("rb") as file:
        readable = _without_mark(file) if snapshot.is_increment(disk.name) else file
        try:
            facts = read_new_facts(readable, subject, content.size_bytes)
        except BadImage as error:
            problem, _, _remedy_for_images = str(error).partition(";")
            raise Conflict(problem, state="damaged") from None
    if facts.format is not ImageFormat.QCOW2 or facts.min_disk_gb > disk.size_gb:
        raise Conflict(f"{subject} is not a qcow2 disk of at most {disk.size_gb} GiB", state="damaged")
    return facts.min_disk_gb


def _without_mark(increment: BinaryIO) -> Readable:
    """The name of any other backing file stays, so that the file is refused."""
    descriptor = increment.fileno()
    if not increment_mark.is_marked(os.pread(descriptor, increment_mark.MARKED_BYTES, 0)):
        return increment
    return FileCursor(lambda offset, count: increment_mark.unmarked(os.pread(descriptor, count, offset), offset))
