"""Measures a file or a folder. No symbolic link is followed, and a storage that fails raises OSError."""

import hashlib
import os
import stat
from contextlib import suppress
from pathlib import Path

from fleet.model.leftovers import Footprint
from fleet.storage.files import files_in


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
