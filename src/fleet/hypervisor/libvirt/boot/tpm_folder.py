"""libvirt's folder with the working state of each TPM: `UUID/tpm2/tpm2-00.permall`, and the worker's note about it.

Root runs this code in `tpm_helper.py`, on folders that swtpm's user owns. So it needs only the standard library, takes
no path from its caller, and follows no link. Each method raises OSError.
"""

import errno
import fcntl
import os
import re
import shutil
import stat
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Final

STATE_BYTES_MAX: Final = 1024**2  # a new state has 6 KiB, and a full one less than 200

_STATE: Final = "tpm2-00.permall"
_DRAFT: Final = "fleet.draft"
_NOTE: Final = "fleet.note"  # beside `tpm2`, whose files libvirt hands to swtpm's user
_LOCK: Final = ".lock"  # swtpm holds a POSIX lock on it
_VOLATILE_STATE: Final = "tpm2-00.volatilestate"
_UUID: Final = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
_CLOCK_TICK_SECONDS_MAX: Final = 1.0
_NO_TRAPS: Final = os.O_NOFOLLOW | os.O_NONBLOCK  # opening a FIFO would block


@dataclass(frozen=True, slots=True)
class TpmFolder:
    path: Path

    def version(self, uuid: str) -> str | None:
        try:
            with self._opened(uuid) as folder:
                status = os.stat(_STATE, dir_fd=folder, follow_symlinks=False)
        except FileNotFoundError:
            return None
        # A second write within one tick of the file system's clock would leave the time as it is.
        if abs(time.time() - status.st_mtime) <= _CLOCK_TICK_SECONDS_MAX:
            return None
        return f"{status.st_ino} {status.st_mtime_ns}"

    def read(self, uuid: str) -> bytes | None:
        """swtpm replaces the file by a rename, so the result is whole even while it runs."""
        try:
            with self._opened(uuid) as folder, _plain_file(folder, _STATE, "rb") as file:
                content = file.read(STATE_BYTES_MAX + 1)
                # Otherwise a power cut could leave a state that is older than the worker's copy, and outranks it.
                os.fsync(file)
                os.fsync(folder)
        except FileNotFoundError:
            return None
        require_size(len(content))
        return content or None  # a power cut can leave an empty file

    def write(self, uuid: str, content: bytes) -> None:
        """libvirt gives the folder and its files to swtpm's user at the next start."""
        if not content:
            raise OSError(errno.EINVAL, "the state is empty")
        require_size(len(content))
        with self._opened(uuid, create=True) as folder, _without_swtpm(folder):
            with suppress(FileNotFoundError):  # swtpm would resume the former TPM from its volatile state
                os.unlink(_VOLATILE_STATE, dir_fd=folder)
            _replace(folder, _STATE, content)

    def read_note(self, uuid: str) -> bytes:
        require_uuid(uuid)
        try:
            with _folder(self.path) as top, _folder(uuid, top) as folder, _plain_file(folder, _NOTE, "rb") as file:
                return file.read(STATE_BYTES_MAX)
        except FileNotFoundError:
            return b""

    def write_note(self, uuid: str, content: bytes) -> None:
        require_uuid(uuid)
        with _folder(self.path) as top, _folder(uuid, top) as folder:
            _replace(folder, _NOTE, content)

    def remove(self, uuid: str) -> None:
        with ExitStack() as stack:
            with suppress(FileNotFoundError):
                folder = stack.enter_context(self._opened(uuid))
                stack.enter_context(_without_swtpm(folder))
            with suppress(FileNotFoundError), _folder(self.path) as top:
                shutil.rmtree(uuid, dir_fd=top)
                os.fsync(top)

    @contextmanager
    def _opened(self, uuid: str, *, create: bool = False) -> Iterator[int]:
        require_uuid(uuid)
        if create:
            self.path.mkdir(mode=0o711, parents=True, exist_ok=True)
        with ExitStack() as stack:
            folder = stack.enter_context(_folder(self.path))
            for name, mode in ((uuid, 0o711), ("tpm2", 0o700)):  # libvirt's modes
                if create:
                    with suppress(FileExistsError):
                        os.mkdir(name, mode, dir_fd=folder)
                        os.fsync(folder)
                folder = stack.enter_context(_folder(name, folder))
            yield folder


def require_uuid(uuid: str) -> None:
    if not _UUID.fullmatch(uuid):
        raise OSError(errno.EINVAL, "the guest's name is no UUID")


def require_size(size_bytes: int) -> None:
    if size_bytes > STATE_BYTES_MAX:
        raise OSError(errno.EFBIG, f"the state has more than {STATE_BYTES_MAX} bytes")


def _replace(folder: int, name: str, content: bytes) -> None:
    with suppress(FileNotFoundError):
        os.unlink(_DRAFT, dir_fd=folder)
    draft = os.open(_DRAFT, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600, dir_fd=folder)
    with os.fdopen(draft, "wb") as file:
        file.write(content)
        file.flush()
        os.fsync(file)
    os.rename(_DRAFT, name, src_dir_fd=folder, dst_dir_fd=folder)
    os.fsync(folder)


@contextmanager
def _folder(name: str | Path, parent: int | None = None) -> Iterator[int]:
    """Without a parent, the path is the administrator's, and may be a link."""
    flags = 0 if parent is None else _NO_TRAPS
    opened = os.open(name, os.O_RDONLY | os.O_DIRECTORY | flags, dir_fd=parent)
    try:
        yield opened
    finally:
        os.close(opened)


@contextmanager
def _plain_file(folder: int, name: str, mode: str) -> Iterator[IO[bytes]]:
    with open(name, mode, opener=lambda name, flags: os.open(name, flags | _NO_TRAPS, dir_fd=folder)) as file:
        status = os.fstat(file.fileno())
        if not stat.S_ISREG(status.st_mode) or status.st_nlink > 1:
            raise OSError(errno.EPERM, f"{name} is no plain file with a single name")
        yield file


@contextmanager
def _without_swtpm(folder: int) -> Iterator[None]:
    """Keep out swtpm, and other threads that change this folder."""
    fcntl.flock(folder, fcntl.LOCK_EX)  # until the folder is closed
    with ExitStack() as stack:
        try:
            lock = stack.enter_context(_plain_file(folder, _LOCK, "r+b"))
            fcntl.lockf(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except FileNotFoundError:  # swtpm has never run here
            pass
        except BlockingIOError:
            raise OSError(errno.EBUSY, "swtpm still runs for this guest") from None
        yield
