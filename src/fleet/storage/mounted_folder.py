"""Finds out, within a time limit, whether a folder of guests' disks can be used.

| the folder                                             | local storage | shared storage |
|--------------------------------------------------------|---------------|----------------|
| does not answer in time                                | offline       | offline        |
| was on a network file system, and is no longer         |               | offline        |
| is full, read-only or closed to this user              | OSError       | OSError        |
| gives another error, such as ENOENT, EIO or ESTALE     | OSError       | offline        |

An offline folder says nothing about its files: none of them may be taken for absent.
"""

import errno
import os
import re
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from fleet.model.domains.driver_errors import StorageOffline
from fleet.time_limit import TimeLimit

ANSWER_SECONDS: Final = 10.0
MOUNTS: Final = Path("/proc/self/mountinfo")
NETWORK_FILE_SYSTEMS: Final = frozenset(
    {"nfs", "nfs4", "cifs", "smb3", "ceph", "fuse.ceph-fuse", "fuse.glusterfs", "gfs2", "ocfs2", "lustre", "gpfs"}
)
_REFUSALS: Final = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EROFS, errno.EACCES, errno.EPERM})


class MountedFolder:
    """`shared_as` is the name of a shared storage. The local folder `notes` remembers that it has been mounted."""

    def __init__(self, path: str, *, shared_as: str, notes: str) -> None:
        self._path = path
        self._is_shared = bool(shared_as)
        self._subject = f"storage {shared_as} at {path}" if shared_as else f"the storage at {path}"
        self._mount_note = Path(notes, f"storage-{shared_as}.mounted")
        self._limit = TimeLimit(ANSWER_SECONDS)

    def require_online(self) -> None:
        """Raises StorageOffline. This writes nothing to the storage, and is cheap enough for every operation."""
        with suppress(OSError):  # whoever uses the folder meets that error again, and reports it
            self.probe(lambda _path: None)

    def probe(self, action: Callable[[str], None]) -> None:
        """Run `action` on the folder's path. Raises StorageOffline or OSError."""

        def run() -> None:
            os.statvfs(self._path)  # unlike `stat`, an NFS client never answers it from its cache
            if self._is_shared:
                self._require_mount()
            action(self._path)

        try:
            self._limit.run(run)
        except TimeoutError as error:
            raise StorageOffline(f"{self._subject} does not answer") from error
        except OSError as error:
            if self._is_shared and error.errno not in _REFUSALS:
                raise StorageOffline(f"{self._subject} cannot be used: {error.strerror or error}") from error
            raise

    def _require_mount(self) -> None:
        """An empty mount point looks like a storage without guests. The trial's hosts do share a local folder."""
        was_mounted = self._mount_note.exists()
        is_mounted = network_file_system(self._path) is not None
        if was_mounted and not is_mounted:
            raise StorageOffline(f"{self._subject} is not mounted")
        if is_mounted and not was_mounted:
            with suppress(OSError):  # the write probe of that folder reports it
                self._mount_note.touch()


def network_file_system(path: str) -> str | None:
    """Return the type of the file system that holds the path, if other hosts may use it too. It may block."""
    real_path = Path(os.path.realpath(path))
    kinds = {}
    for line in os.fsdecode(MOUNTS.read_bytes()).splitlines():
        mount, _, file_system = line.partition(" - ")
        folder = re.sub(r"\\([0-7]{3})", lambda escape: chr(int(escape[1], 8)), mount.split(" ")[4])
        kinds[folder] = file_system.split(" ")[0]
    folders = map(str, (real_path, *real_path.parents))
    kind = next((kinds[folder] for folder in folders if folder in kinds), None)
    return kind if kind in NETWORK_FILE_SYSTEMS else None
