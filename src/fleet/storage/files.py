"""Finding and changing files on a storage that may fail, lose its power, or be changed by other hosts.

A storage that fails raises OSError, so that no unreadable disk counts as absent.
`Path.glob` and `Path.exists` do not promise that: newer versions of Python take EIO or ESTALE for "not there".
"""

import math
import os
import shutil
import stat
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final
from uuid import uuid4

from fleet.model.base.units import MIB
from fleet.model.domains.driver_errors import HypervisorError, refused

_FOLDER_MODE: Final = 0o711  # QEMU runs as another user


def is_present(path: Path) -> bool:
    try:
        path.stat()
    except FileNotFoundError:
        return False
    return True


def files_in(folder: Path, pattern: str = "*") -> list[Path]:
    """A missing folder has none."""
    try:
        return [path for path in folder.iterdir() if path.match(pattern)]
    except FileNotFoundError:
        return []


def fresh(path: Path) -> Path:
    """Return the path, whose next lookup sees all that other hosts have done in its folder so far.

    An NFS client remembers whether a name exists until it sees that the folder has changed, and asks for that only
    after up to `acdirmax`, 60 s by default. Opening the folder makes it ask at once: see "Close-to-open cache
    consistency" and "Directory entry caching" in nfs(5). The mount option `nocto` turns this off.
    """
    with suppress(OSError):  # the lookup itself reports a folder that is missing or closed
        os.close(os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY))
    return path


def fresh_size(path: Path) -> int:
    """Return the size with all that other hosts have written. An NFS client caches it until the file is opened."""
    with suppress(OSError):  # `stat` reports a file that is missing, and needs no right to read it
        os.close(os.open(path, os.O_RDONLY))
    return path.stat().st_size


def rename_durably(source: Path, target: Path) -> None:
    source.rename(target)
    sync_folder(target.parent)


def sync_folder(path: Path) -> None:
    folder = os.open(path, os.O_RDONLY)
    try:
        os.fsync(folder)
    finally:
        os.close(folder)


def make_folder(folder: Path) -> None:
    folder.mkdir(parents=True, exist_ok=True)
    if stat.S_IMODE(folder.stat().st_mode) != _FOLDER_MODE:
        folder.chmod(_FOLDER_MODE)


def write_once(path: Path, write: Callable[[Path], object]) -> None:
    """Create a file atomically, unless it exists."""
    if not is_present(path):
        temporary = path.with_name(f"{uuid4()}.new")
        temporary.touch()
        write(temporary)
        with suppress(FileExistsError):
            os.link(temporary, path)
        temporary.unlink()


def free_bytes(folder: Path) -> int:
    """The folder may be missing, or closed to this user."""
    visible = next(path for path in (folder, *folder.parents) if os.access(path, os.F_OK))
    return shutil.disk_usage(visible).free


def require_room(folder: Path, size_bytes: int, reserved_bytes: int, content: str) -> None:
    """Refuse a file that would use the reserved disk space."""
    if free_bytes(folder) - reserved_bytes < size_bytes:
        raise no_room("the node's disk", size_bytes, content)


def no_room(place: str, size_bytes: int, content: str) -> HypervisorError:
    return refused(f"{place} has no room for {content} ({math.ceil(size_bytes / MIB)} MiB)")
