"""The files of a guest's disks: their names, and blank ones.

A data disk is always a qcow2 file without a base, so a restore or a move never changes its name or format.
"""

import os
from pathlib import Path
from typing import Final

from fleet.model.base.units import GIB
from fleet.model.disks import ROOT
from fleet.storage.files import files_in, make_folder, sync_folder, write_once
from fleet.storage.formats.empty_qcow2 import write_empty_qcow2
from fleet.storage.formats.qcow2 import QCOW2_HEADER, QCOW2_MAGIC, Qcow2Header

OWN_DISK: Final = "disk.own.qcow2"  # from a snapshot; it has no base
OVERLAY: Final = "disk.qcow2"
_EMPTY_DISK: Final = "disk.raw"
IMAGE_DISKS: Final = (OVERLAY, _EMPTY_DISK)
# libvirt may give a disk to QEMU's user and group. On shared storage the worker is in that group, to read the locks.
DISK_MODE: Final = 0o640
_BLANK_BYTES: Final = 4 << Qcow2Header().cluster_bits  # the tables of a disk up to 4 TiB; any write appends to them


def data_path(folder: Path, name: str) -> Path:
    return folder / f"data.{name}.qcow2"


def path_for(folder: Path, name: str, *, own_disk: bool, base: Path | None) -> Path:
    if name != ROOT:
        return data_path(folder, name)
    if own_disk:
        return folder / OWN_DISK
    return folder / (_EMPTY_DISK if base is None else OVERLAY)


def files_of(folder: Path, name: str) -> list[Path]:
    """Return the present files of a disk. A restore that was killed can leave two of the root disk."""
    return files_in(folder, "disk.*" if name == ROOT else data_path(folder, name).name)


def disk_name_of(file: Path) -> str:
    return file.stem.removeprefix("data.") if file.name.startswith("data.") else ROOT


def all_disk_files(folder: Path) -> list[Path]:
    return [*files_of(folder, ROOT), *files_of(folder, "*")]


def write_blank(path: Path, size_gb: int, base: Path | None = None) -> None:
    """A file of an earlier attempt stays, because its guest may be running."""

    def write(temporary: Path) -> None:
        temporary.chmod(DISK_MODE)
        if path.name == _EMPTY_DISK:
            os.truncate(temporary, size_gb * GIB)
        else:
            write_empty_qcow2(temporary, size_gb * GIB, base)

    make_folder(path.parent)
    write_once(path, write)
    if base is None and path.name != _EMPTY_DISK:
        sync_folder(path.parent)
        sync_folder(path.parent.parent)


def is_blank(path: Path) -> bool:
    """Whether a disk that is not in use has never been written."""
    if path.name == _EMPTY_DISK:
        return path.stat().st_blocks == 0
    try:
        with path.open("rb") as file:
            header = Qcow2Header.parse(file.read(QCOW2_HEADER.size))
            file.seek(header.l1_offset)
            return header.magic == QCOW2_MAGIC and not any(file.read(header.l1_entries * 8))
    except PermissionError:  # libvirt has given it to root, for example after a snapshot
        return path.stat().st_size == _BLANK_BYTES


def allows_direct_io(path: Path) -> bool:
    """tmpfs may not. A disk that was in use may belong to QEMU or root, and then tells nothing."""
    try:
        os.close(os.open(path, os.O_RDONLY | os.O_DIRECT))
    except OSError as error:
        return isinstance(error, PermissionError)
    return True
