"""The files of images that the API keeps, each under its SHA-256, and a look at files that stay elsewhere."""

from __future__ import annotations

import errno
import fcntl
import hashlib
import io
import os
import secrets
import stat
import time
from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from http import HTTPStatus
from http.client import HTTPException
from pathlib import Path
from typing import BinaryIO, Final, Protocol
from urllib.error import HTTPError

from fleet.hypervisor.image_cache import open_url
from fleet.hypervisor.image_file import HEAD_BYTES, BadImage, Facts, Readable
from fleet.model.errors import Conflict

GIB: Final = 1024**3
PIECE_BYTES: Final = 1024 * 1024
FILE_BYTES_MAX: Final = 1024 * GIB
FREE_BYTES_MIN: Final = GIB
"""So much of the API host's disk is left free."""
SYNCED_BYTES: Final = 64 * 1024 * 1024
URL_SECONDS_MAX: Final = 900
UNCLAIMED_SECONDS: Final = 86_400
"""An upload that no image names is deleted after so long."""
LOCK_FILE: Final = ".uploads-lock"
LOCK_SECONDS_MAX: Final = 20
_DRAFT: Final = ".upload-"


class ImageStore:
    """The folder of the files. Several processes and, on a shared file system, several hosts may use it."""

    def __init__(self, blobs_path: str) -> None:
        self.folder = Path(blobs_path) / "images"

    def path(self, sha256: str) -> Path:
        """Return where the file with this digest lies, if it is there."""
        return self.folder / sha256

    @contextmanager
    def locked(self) -> Iterator[None]:
        """Keep others from registering files, and from deleting those that no image names.

        Raises:
            Conflict: another holds it for too long.
        """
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

    def delete_unneeded(self, needed: Collection[str], at_once: Collection[str] = ()) -> None:
        """Delete files that are not `needed` and have lain there for a day; those named in `at_once` are not spared."""
        # By the clock that the files have, which may be another host's.
        lock = self.folder / LOCK_FILE
        lock.touch()
        long_ago = lock.stat().st_mtime - UNCLAIMED_SECONDS
        for path in self.folder.iterdir():
            is_file = len(path.name) == 64 or path.name.startswith(_DRAFT)  # a digest's characters
            with suppress(FileNotFoundError):
                if is_file and path.name not in needed and (path.name in at_once or path.stat().st_mtime < long_ago):
                    path.unlink()


class Draft:
    """A file on its way into the store: under a temporary name until it is whole, and gone unless it is kept."""

    def __init__(self, store: ImageStore, wanted_bytes: int = 0) -> None:
        """Begin one that will have `wanted_bytes`, as far as that is known.

        Raises:
            Conflict: there is no room for it.
        """
        store.folder.mkdir(parents=True, exist_ok=True)
        self._store = store
        self._path = store.folder / f"{_DRAFT}{secrets.token_hex(8)}"
        self._require_room(wanted_bytes)
        self._file = self._path.open("w+b")
        self._digest = hashlib.sha256()
        self.size = 0

    def close(self) -> None:
        """End it: what was not kept is deleted."""
        self._file.close()
        self._path.unlink(missing_ok=True)

    def write(self, piece: bytes) -> None:
        """Add a piece.

        Raises:
            Conflict: the disk is full, or the file is too large.
        """
        self._require_room(len(piece))
        try:
            self._file.write(piece)
            if self.size // SYNCED_BYTES != (self.size + len(piece)) // SYNCED_BYTES:
                # Little by little: so the end does not wait until gigabytes are written.
                self._sync()
        except OSError as error:
            if error.errno not in {errno.ENOSPC, errno.EDQUOT}:
                raise
            raise _full(self._store.folder, 0) from error
        self._digest.update(piece)
        self.size += len(piece)
        if self.size > FILE_BYTES_MAX:
            raise Conflict(f"an image's file has at most {FILE_BYTES_MAX // GIB} GiB", state="too_large")

    def keep(self, wanted_sha256: str = "") -> str:
        """Give the file its place in the store, and return its digest.

        Raises:
            BadImage: it is not the digest that was wanted.
        """
        sha256 = self._digest.hexdigest()
        if wanted_sha256 not in {"", sha256}:
            raise BadImage(f"the file has the SHA-256 {sha256}, not {wanted_sha256}; was it cut or changed on its way?")
        self._sync()
        self._path.rename(self._store.path(sha256))
        folder = os.open(self._store.folder, os.O_RDONLY)
        try:
            os.fsync(folder)
        finally:
            os.close(folder)
        return sha256

    def _sync(self) -> None:
        self._file.flush()
        os.fsync(self._file.fileno())

    def _require_room(self, wanted_bytes: int) -> None:
        found = os.statvfs(self._store.folder)
        free = found.f_bavail * found.f_frsize - FREE_BYTES_MIN
        if free < wanted_bytes:
            raise _full(self._store.folder, free)


def _full(folder: Path, free: int) -> Conflict:
    detail = f"the API host has no room for the file: {max(0, free) // PIECE_BYTES} MiB are free in {folder}"
    return Conflict(detail, state="disk_full")


def open_local(path: str) -> BinaryIO:
    """Open a file of this host that is to become an image.

    Raises:
        BadImage: it is none that an image may be made from.
    """
    try:
        # A named pipe would keep us waiting.
        file = os.fdopen(os.open(path, os.O_RDONLY | os.O_NONBLOCK), "rb")
    except (OSError, ValueError) as error:
        reason = getattr(error, "strerror", None) or error
        raise BadImage(f"{path} cannot be read on the API host: {reason}") from None
    mode = os.fstat(file.fileno()).st_mode
    if not stat.S_ISREG(mode):
        problem = "is no ordinary file"
    elif not mode & stat.S_IROTH:
        # The API may read keys and databases; an image is for everybody.
        problem = "is not readable for everybody on the API host; allow it with: chmod o+r"
    else:
        return file
    file.close()
    raise BadImage(f"{path} {problem}")


class ImageProbe(Protocol):
    """Finds out what a file of so many bytes is; `head_only`: just its beginning is at hand."""

    def __call__(self, file: Readable, size: int, *, head_only: bool) -> Facts: ...


class NoParts(Exception):
    """A server sends a file from its beginning only."""


class UrlFile:
    """A file at a URL, of which parts are read."""

    def __init__(self, url: str) -> None:
        self._url = url
        self._at = 0

    def seek(self, offset: int, /) -> None:
        """Go on from there."""
        self._at = offset

    def read(self, size: int, /) -> bytes:
        """Return the next bytes, with a request of its own; after the end there are none.

        Raises:
            NoParts: the server does not do that.
        """
        try:
            with open_url(self._url, self._at) as answer:
                if self._at and answer.status != HTTPStatus.PARTIAL_CONTENT:
                    raise NoParts
                piece = answer.read(size)
        except HTTPError as error:
            if error.code != HTTPStatus.REQUESTED_RANGE_NOT_SATISFIABLE:
                raise
            error.close()
            return b""
        self._at += len(piece)
        return piece


@contextmanager
def _fetching(url: str) -> Iterator[None]:
    try:
        yield
    except BadImage:
        raise
    except HTTPError as error:
        error.close()
        raise BadImage(f"{url} answered {error.code} {error.reason}") from None
    except (OSError, HTTPException, ValueError) as error:
        raise BadImage(f"{url} cannot be fetched by the API: {getattr(error, 'reason', None) or error}") from None


def look_at_url(url: str, sha256: str, look: ImageProbe) -> tuple[Facts, str, int]:
    """Return what a file is, its digest and its size.

    All of it is read; where that takes too long, `sha256` is believed if it is given.

    Raises:
        BadImage: it cannot be fetched, or is no image.
    """

    def facts_of(size: int) -> Facts:
        try:
            return look(UrlFile(url), size, head_only=False)
        except NoParts:
            return look(io.BytesIO(head), size, head_only=True)

    deadline = time.monotonic() + URL_SECONDS_MAX
    with _fetching(url):
        with open_url(url) as answer:
            length = answer.length
            head = answer.read(HEAD_BYTES)
            # Of what is no image, no gigabytes are read.
            facts = None if length is None else facts_of(length)
            digest, size = hashlib.sha256(head), len(head)
            while piece := answer.read1(PIECE_BYTES):
                size += len(piece)
                digest.update(piece)
                if time.monotonic() > deadline:
                    if facts and length and sha256:
                        return facts, sha256, length
                    raise BadImage(f"{url} takes too long to read; give its SHA-256, and nodes compare it")
        if length is not None and size < length:
            raise BadImage(f"{url} was cut after {size} of {length} bytes; try again")
        if sha256 not in {"", digest.hexdigest()}:
            raise BadImage(f"{url} has the SHA-256 {digest.hexdigest()}, not {sha256}")
        return facts or facts_of(size), digest.hexdigest(), size
