"""QEMU's locks on a guest's files. They are byte-range locks, so shared storage shows them to every host.

libvirt has no error code for a conflict, but passes on QEMU's text (`block/file-posix.c`), which is never translated.
"""

import errno
import fcntl
import os
import re
import struct
from collections.abc import Iterable
from pathlib import Path, PurePath
from typing import Final

from fleet.hypervisor.contract import Fault, HypervisorError, file_errors

# ENOLCK means that the storage has no locks at all, so waiting would not help.
_CONFLICT: Final = re.compile(r'Failed to (?:get (?:shared )?"[^"]+" lock|lock byte \d+\b)(?!: No locks available)')
_FILE: Final = re.compile(r"Is another process using the image \[(.+?)\]\?")
_FLOCK: Final = struct.Struct("hhqqi4x")  # type, whence, start, length, pid


def lock_conflict(message: str) -> HypervisorError | None:
    """None: libvirt's message has another cause."""
    conflict = _CONFLICT.search(message)
    if conflict is None:
        return None
    file = _FILE.search(message)
    name = PurePath(file[1]).name if file else "a file of the guest"
    detail = f"another host or process has locked {name} (QEMU: {conflict[0]})"
    return HypervisorError(Fault.DISK_LOCKED, detail, by_request=True)  # the node is not at fault


def require_unlocked(paths: Iterable[Path]) -> None:
    """Call this before the files are removed or replaced. The kernel would allow both under a running guest."""
    with file_errors("the locks on the guest's disks cannot be read", transient=True):
        locked = locked_file(paths)
    if locked is not None:
        detail = f"another host or process has locked {locked.name}, so the file stays"
        raise HypervisorError(Fault.DISK_LOCKED, detail, transient=True, by_request=True)


def locked_file(paths: Iterable[Path]) -> Path | None:
    """Return the first locked file. The test takes no lock, so it cannot make a guest's start fail."""
    return next(filter(_is_locked, paths), None)


def _is_locked(path: Path) -> bool:
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
    except (FileNotFoundError, PermissionError):  # a file that libvirt has given to root would stay for ever
        return False
    try:
        whole_file = _FLOCK.pack(fcntl.F_WRLCK, os.SEEK_SET, 0, 0, 0)
        lock_type, *_ = _FLOCK.unpack(fcntl.fcntl(descriptor, fcntl.F_OFD_GETLK, whole_file))
    except OSError as error:
        if error.errno == errno.ENOLCK:
            return False
        raise
    finally:
        os.close(descriptor)
    return bool(lock_type != fcntl.F_UNLCK)
