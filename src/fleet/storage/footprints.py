"""Measures a file or a folder. No symbolic link is followed, and a storage that fails raises OSError."""

import hashlib
import os
import stat
from contextlib import suppress
from pathlib import Path
from typing import Final

from fleet.model.base.units import MIB
from fleet.model.domains.driver_errors import refused
from fleet.model.storage.leftovers import Footprint, is_undeletable
from fleet.storage.files import files_in

CHANGED: Final = "its files have changed since they were listed"
GUEST_FOLDER: Final = "????????-????-????-????-????????????"


def files_below(path: Path) -> dict[Path, os.stat_result]:
    """Return all files in a tree, or the path itself if it is no folder."""
    files = {}
    waiting = [path]
    while waiting:
        current = waiting.pop()
        with suppress(FileNotFoundError):
            status = current.lstat()
            if stat.S_ISDIR(status.st_mode):
                waiting += files_in(current)
            else:
                files[current] = status
    return files


def footprint_of(path: Path) -> Footprint:
    top = path.lstat()
    files = files_below(path)
    versions = sorted((status.st_ino, status.st_size, status.st_mtime_ns) for status in (top, *files.values()))
    changed_at_ns = max([top.st_ctime_ns, *(status.st_mtime_ns for status in files.values())])
    return Footprint(
        size_bytes=sum(status.st_blocks for status in files.values()) * 512,
        changed_at_us=changed_at_ns // 1000,
        stamp=hashlib.sha256(repr(versions).encode()).hexdigest(),
    )


def guests_occupied_mb(folder: str) -> int:
    """Return the space that all guests' files in a folder occupy, whichever node runs them."""
    blocks = 0
    # Not `glob`, which may take a storage that fails for an empty one.
    guests = [path for path in Path(folder).iterdir() if path.match(GUEST_FOLDER)]
    for guest in guests:
        with suppress(FileNotFoundError, NotADirectoryError):  # the guest was deleted meanwhile, or it is none
            for file in guest.iterdir():
                with suppress(FileNotFoundError):
                    blocks += file.stat().st_blocks
    return blocks * 512 // MIB


def has_undeletable(folder: str) -> bool:
    return any(is_undeletable(path.name) for path in Path(folder).iterdir())


def require_unchanged(path: Path, stamp: str) -> None:
    if footprint_of(path).stamp != stamp:
        raise refused(CHANGED)
