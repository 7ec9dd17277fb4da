"""The API's store of image files, named by SHA-256."""

import errno
import fcntl
import hashlib
import os
import re
import secrets
import shutil
import stat
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO, Final

from fleet.model.base.units import GIB
from fleet.model.errors import Conflict
from fleet.storage.files import files_in, fresh, rename_durably
from fleet.storage.formats.image_file import BadImage

PIECE_BYTES: Final = 1024 * 1024
FILE_BYTES_MAX: Final = 1024 * GIB
FREE_BYTES_MIN: Final = GIB
SYNCED_BYTES: Final = 64 * 1024 * 1024
TEMPORARY_SECONDS: Final = 86_400
LOCK_FILE: Final = ".uploads-lock"
COPIES_LOCK_FILE: Final = ".copies-lock"
LOCK_SECONDS_MAX: Final = 20
_OUTDATED: Final = ".outdated"
_PARTIAL: Final = ".upload-"
_NEWCOMER: Final = ".new-"
_SHA256: Final = re.compile("[0-9a-f]{64}")


class ImageStore:
    """Several processes may share the folder, and several hosts on a shared file system."""

    def __init__(self, blobs_path: str) -> None:
        self.folder = Path(blobs_path) / "images"

    def path(self, sha256: str) -> Path:
        return fresh(self.folder / sha256)

    def require_space(self, wanted_bytes: int) -> None:
        self.folder.mkdir(parents=True, exist_ok=True)
        free = shutil.disk_usage(self.folder).free - FREE_BYTES_MIN
        if free < wanted_bytes:
            raise _full(self.folder, free)

    @contextmanager
    def locked(self) -> Iterator[None]:
        """Exclude concurrent registrations and clean-ups."""
        self.folder.mkdir(parents=True, exist_ok=True)
        deadline = time.monotonic() + LOCK_SECONDS_MAX
        with (self.folder / LOCK_FILE).open("ab") as lock:
            while True:
                try:
                    fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    break
                except BlockingIOError:
                    if time.monotonic() > deadline:
                        raise Conflict("images are being changed by others; try again", state="busy") from None
                    time.sleep(0.02)
            yield

    @contextmanager
    def turn_to_copy(self) -> Iterator[bool]:
        """False: another process fetches the files for this store."""
        self.folder.mkdir(parents=True, exist_ok=True)
        with (self.folder / COPIES_LOCK_FILE).open("ab") as lock:
            has_turn = True
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                has_turn = False
            yield has_turn

    def mark_outdated(self) -> None:
        """Ask the process that has the `turn_to_copy` to read the list of images."""
        self.folder.mkdir(parents=True, exist_ok=True)
        (self.folder / _OUTDATED).touch()

    def take_outdated_marker(self) -> bool:
        try:
            (self.folder / _OUTDATED).unlink()
        except FileNotFoundError:
            return False
        return True

    def has(self, sha256: str, size_bytes: int) -> bool:
        try:
            return self.path(sha256).stat().st_size == size_bytes
        except FileNotFoundError:
            return False

    def renew(self, sha256: str) -> bool:
        """Count a file as uploaded now. False: the store lacks the file, or has a damaged one."""
        with self.locked():  # a clean-up may just have found it older than the removal of its image
            try:
                os.utime(self.path(sha256))
                file = self.path(sha256).open("rb")
            except FileNotFoundError:
                return False
        with file:
            return hashlib.file_digest(file, "sha256").hexdigest() == sha256

    def date_after(self, sha256: str, moment_us: int) -> None:
        """Make a stored file newer than this time of the database, whatever this host's clock shows."""
        with suppress(FileNotFoundError):  # nodes fetch it from its URL
            if self.path(sha256).stat().st_mtime_ns // 1000 < moment_us:
                os.utime(self.path(sha256), ns=(moment_us * 1000, moment_us * 1000))

    def files(self) -> list[Path]:
        return [path for path in files_in(self.folder) if _SHA256.fullmatch(path.name)]

    def newcomer_marker(self, sha256: str) -> Path:
        """While this file exists, no image has had the stored file, in any ledger."""
        return self.folder / f"{_NEWCOMER}{sha256}"

    @contextmanager
    def registering(self, digests: Iterable[str]) -> Iterator[None]:
        """The newcomers' markers go before the commit, whose reply can be lost. Only a refusal brings them back."""
        markers = [marker for marker in map(self.newcomer_marker, digests) if marker.exists()]
        for marker in markers:
            marker.unlink(missing_ok=True)
        try:
            yield
        except Conflict:
            for marker in markers:
                marker.touch()
            raise

    def delete_temporary(self) -> None:
        # Use the file system's clock, which may be that of another host.
        lock = self.folder / LOCK_FILE
        lock.touch()
        long_ago = lock.stat().st_mtime - TEMPORARY_SECONDS
        for path in self.folder.iterdir():
            with suppress(FileNotFoundError):
                if path.name.startswith((_PARTIAL, _NEWCOMER)) and path.stat().st_mtime < long_ago:
                    path.unlink()


class PartialFile:
    """An incoming file under a temporary name. `close` deletes it unless `keep` was called."""

    def __init__(self, store: ImageStore, wanted_bytes: int = 0) -> None:
        store.require_space(wanted_bytes)
        self._store = store
        self._path = store.folder / f"{_PARTIAL}{secrets.token_hex(8)}"
        self.file = self._path.open("w+b")
        self._digest = hashlib.sha256()
        self.size = 0

    def close(self) -> None:
        with suppress(OSError):  # the buffer is written once more, maybe to a full disk
            self.file.close()
        self._path.unlink(missing_ok=True)

    def write(self, piece: bytes) -> None:
        self._store.require_space(len(piece))
        try:
            self.file.write(piece)
            if self.size // SYNCED_BYTES != (self.size + len(piece)) // SYNCED_BYTES:
                self._sync()  # in steps, so that `keep` need not wait for gigabytes
        except OSError as error:
            if error.errno not in {errno.ENOSPC, errno.EDQUOT}:
                raise
            raise _full(self._store.folder, 0) from error
        self._digest.update(piece)
        self.size += len(piece)
        if self.size > FILE_BYTES_MAX:
            raise Conflict(f"an image's file has at most {FILE_BYTES_MAX // GIB} GiB", state="too_large")

    def keep(self, wanted_sha256: str = "", *, added_at_us: int | None = None) -> str:
        """Verify the file, move it into the store and return its digest.

        The copy of an image's file gets the time of that image, so that a removal during the copy covers it too.
        """
        sha256 = self._digest.hexdigest()
        if wanted_sha256 not in {"", sha256}:
            raise BadImage(f"the file has the SHA-256 {sha256}, not {wanted_sha256}; it was changed in transit")
        self._sync()
        if added_at_us is not None:
            os.utime(self._path, ns=(added_at_us * 1000, added_at_us * 1000))
        elif not self._store.path(sha256).exists():
            self._store.newcomer_marker(sha256).touch()
        rename_durably(self._path, self._store.path(sha256))
        return sha256

    def _sync(self) -> None:
        self.file.flush()
        os.fsync(self.file.fileno())


def _full(folder: Path, free: int) -> Conflict:
    detail = f"the API host has no space for the file: {max(0, free) // PIECE_BYTES} MiB are free in {folder}"
    return Conflict(detail, state="disk_full")


def open_local(path: str) -> BinaryIO:
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK)  # opening a named pipe would block
    except (OSError, ValueError) as error:
        reason = getattr(error, "strerror", None) or error
        raise BadImage(f"{path} cannot be read on the API host: {reason}") from None
    mode = os.fstat(descriptor).st_mode
    if not stat.S_ISREG(mode):
        problem = "is not a regular file"
    elif not mode & stat.S_IROTH:
        # The API can read keys and databases, and every tenant can read an image.
        problem = "is not world-readable on the API host; allow it with: chmod o+r"
    else:
        return os.fdopen(descriptor, "rb")
    os.close(descriptor)
    raise BadImage(f"{path} {problem}")
