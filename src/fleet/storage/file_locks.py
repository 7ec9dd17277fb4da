"""QEMU's locks on a guest's files. They are byte-range locks, so shared storage shows them to every host."""

import errno
import fcntl
import os
import struct
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from fleet.model.domains.driver_errors import Fault, HypervisorError, file_errors

_ROOT_UID: Final = 0
_FLOCK: Final = struct.Struct("hhqqi4x")  # type, whence, start, length, pid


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
                return (
                    f"{path.name} may be locked, and the worker cannot find out until the admin runs `chmod g+r` on it"
                )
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
