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

from fleet.model.driver_errors import Fault, HypervisorError, file_errors

# ENOLCK means that the storage has no locks at all, so waiting would not help.
_CONFLICT: Final = re.compile(r'Failed to (?:get (?:shared )?"[^"]+" lock|lock byte \d+\b)(?!: No locks available)')
_FILE: Final = re.compile(r"Is another process using the image \[(.+?)\]\?")
_ROOT_UID: Final = 0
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
        use = possible_use(paths)
    if use is not None:
        raise HypervisorError(Fault.DISK_LOCKED, f"{use}, so the file stays", transient=True, by_request=True)


def possible_use(paths: Iterable[Path]) -> str | None:
    """Say why a guest may be using one of the files. The test takes no lock, so it cannot make a start fail."""
    for path in paths:
        try:
            if _is_locked(path):
                return f"another host or process has locked {path.name}"
        except PermissionError:
            # libvirt gives a disk to QEMU's user for as long as its guest runs, and then to root.
            if path.stat().st_uid != _ROOT_UID:
                return f"{path.name} may be locked, and the admin must let the worker read it to find out"
    return None


def _is_locked(path: Path) -> bool:
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
    except FileNotFoundError:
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
