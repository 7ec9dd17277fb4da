"""What a guest has in the folder POOL/UUID."""

from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path
from typing import Final
from uuid import uuid4

from fleet.disk_stream.chain import Block
from fleet.model.base.units import GIB
from fleet.model.disks import DEFAULT_POOL, ROOT, Disk
from fleet.model.operations.progress import Cancelled, Progress, never, no_progress
from fleet.storage.directory import disk_files
from fleet.storage.directory.aside import AsideFolder
from fleet.storage.directory.disk_files import (
    DISK_MODE,
    IMAGE_DISKS,
    OWN_DISK,
    all_disk_files,
    allows_direct_io,
    disk_name_of,
    files_of,
    path_for,
    write_blank,
)
from fleet.storage.directory.removal import remove_or_set_aside
from fleet.storage.directory.staging import StagingFolder
from fleet.storage.directory.unpacking import unpack_disk
from fleet.storage.file_locks import require_unlocked
from fleet.storage.files import files_in, is_present, make_folder, rename_durably, require_room, sync_folder
from fleet.storage.formats.empty_qcow2 import write_empty_qcow2
from fleet.storage.formats.qcow2 import virtual_bytes
from fleet.storage.pool import STAGING_PREFIX, Aside, GuestVolumes, Staging, require_fits_image
from fleet.storage.volume import PendingVolume, Volume

_COPY_SUFFIX: Final = ".draft"
_MARKER_SUFFIX: Final = ".mark"
_RESCUE_DISK: Final = "rescue.qcow2"


class DirectoryVolumes(GuestVolumes):
    obsolete_after_restore = IMAGE_DISKS

    def __init__(self, folder: Path, pool: str = DEFAULT_POOL) -> None:
        self.folder = folder
        self.pool = pool

    def names(self) -> set[str]:
        return {disk_name_of(file) for file in all_disk_files(self.folder)}

    def find(self, name: str) -> list[Volume]:
        return [Volume.of_file(file) for file in sorted(files_of(self.folder, name))]

    def needs_image_file(self, image: Path) -> bool:
        return True

    def create(
        self,
        name: str,
        size_gb: int,
        *,
        image: Path | None = None,
        restored: bool = False,
        has_data: bool = False,
        progress: Progress = no_progress,
        cancelled: Cancelled = never,
    ) -> Volume:
        if image is not None:
            require_fits_image(size_gb * GIB, virtual_bytes(image))
        path = path_for(self.folder, name, own_disk=restored, base=image)
        write_blank(path, size_gb, image)
        return Volume.of_file(path, image, direct_io=_allows_direct_io(path, image))

    def create_rescue(self, size_gb: int, image: Path | None, progress: Progress, cancelled: Cancelled) -> Volume:
        path = self.folder / _RESCUE_DISK
        write_blank(path, size_gb, image)
        return Volume.of_file(path, image, direct_io=_allows_direct_io(path, image))

    def delete_rescue(self) -> None:
        (self.folder / _RESCUE_DISK).unlink(missing_ok=True)

    def make_durable(self) -> None:
        sync_folder(self.folder)
        sync_folder(self.folder.parent)

    def holds(self, volume: Volume) -> bool:
        return Path(volume.location).parent == self.folder

    def exists(self, volume: Volume) -> bool:
        return is_present(Path(volume.location))

    def is_restored(self, volume: Volume) -> bool:
        return volume.basename == OWN_DISK

    def size_bytes(self, volume: Volume) -> int:
        path = Path(volume.location)
        return path.stat().st_size if volume.format == "raw" else virtual_bytes(path)

    def occupied_bytes(self, volume: Volume) -> int:
        return Path(volume.location).stat().st_blocks * 512

    def is_blank(self, volume: Volume) -> bool:
        return disk_files.is_blank(Path(volume.location))

    def grow_blank(self, volume: Volume, size_gb: int) -> None:
        """The file is made anew, because it may belong to root."""
        path = Path(volume.location)
        temporary = path.with_name(f"{uuid4()}.new")
        write_empty_qcow2(temporary, size_gb * GIB, volume.base)
        temporary.chmod(DISK_MODE)
        rename_durably(temporary, path)

    def require_room(self, size_bytes: int, reserved_bytes: int, content: str) -> None:
        require_room(self.folder, size_bytes, reserved_bytes, content)

    def require_unused(self, name: str | None = None) -> None:
        require_unlocked(all_disk_files(self.folder) if name is None else files_of(self.folder, name))

    def delete(self, name: str) -> None:
        for file in files_of(self.folder, name):
            file.unlink(missing_ok=True)
            sync_folder(self.folder)

    def delete_all(self) -> None:
        remove_or_set_aside(self.folder, self.folder)

    def save_variables(self, content: bytes) -> None:
        """The file itself is in the pool."""

    def saved_variables(self) -> bytes | None:
        return None

    def begin_copy(self, tag: str, disk: Disk, original: Volume) -> PendingVolume:
        if disk.name == ROOT and original.basename in IMAGE_DISKS:
            path = self.folder / original.basename
        else:
            path = path_for(self.folder, disk.name, own_disk=True, base=None)
        temporary = self.folder / (tag + _COPY_SUFFIX)
        make_folder(self.folder)
        temporary.touch()
        temporary.chmod(DISK_MODE)
        final = Volume.of_file(path, original.base, direct_io=_allows_direct_io(temporary, original.base))
        return PendingVolume(replace(final, location=str(temporary)), final, is_formatted=False)

    def finish_copy(self, copy: PendingVolume) -> None:
        rename_durably(Path(copy.temporary.location), Path(copy.final.location))

    def copy_tags(self) -> list[str]:
        return [file.stem for file in files_in(self.folder, f"*{_COPY_SUFFIX}")]

    def discard_copy(self, tag: str) -> None:
        (self.folder / (tag + _COPY_SUFFIX)).unlink(missing_ok=True)

    def take_in(
        self, disk: Disk, folder: Path, blocks: Iterable[Block], *, needed_bytes: int, reserved_bytes: int
    ) -> PendingVolume:
        file = folder / f"{uuid4().hex}.qcow2"  # a stalled worker must not take another attempt's file for its own
        file.touch(mode=0o600)
        unpack_disk(
            file, disk.size_gb * GIB, blocks, needed_bytes=needed_bytes, reserved_bytes=reserved_bytes, pool=self.pool
        )
        file.chmod(DISK_MODE)
        path = path_for(self.folder, disk.name, own_disk=True, base=None)
        final = Volume.of_file(path, direct_io=allows_direct_io(file))
        return PendingVolume(replace(final, location=str(file)), final)

    def discard_taken_in(self, folder: Path | None = None) -> None:
        """These volumes are the files themselves."""

    def staging(self, name: str) -> Staging:
        return StagingFolder(self.folder / name)

    def staging_names(self) -> set[str]:
        return {staging.name for staging in files_in(self.folder, f"{STAGING_PREFIX}*")}

    def aside(self, suffix: str) -> Aside:
        return AsideFolder(self.folder, suffix)

    def markers(self) -> set[str]:
        # Listing makes an NFS client ask its server; the look-up of one name may be answered from its cache.
        return {file.stem for file in files_in(self.folder, f"*{_MARKER_SUFFIX}")}

    def add_marker(self, marker: str) -> None:
        make_folder(self.folder)
        (self.folder / (marker + _MARKER_SUFFIX)).touch()  # an empty file needs no free block

    def remove_marker(self, marker: str) -> None:
        (self.folder / (marker + _MARKER_SUFFIX)).unlink(missing_ok=True)

    def set_marker(self, marker: str | None) -> None:
        for other in self.markers() - {marker}:
            self.remove_marker(other)
        if marker is not None:
            self.add_marker(marker)


def _allows_direct_io(file: Path, base: Path | None) -> bool:
    return allows_direct_io(file) and (base is None or allows_direct_io(base))
