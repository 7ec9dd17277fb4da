"""The images that a node has fetched: each once, verified, and kept for as long as a disk is based on it.

One byte of the folder's lock file stands for each image. All processes of the node lock it: alone while they download
or evict the image, together while they make a domain from it.
"""

from __future__ import annotations

import fcntl
import hashlib
import os
import ssl
import struct
import time
from collections.abc import Callable, Collection, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from http import HTTPStatus
from http.client import HTTPException, HTTPResponse
from io import BufferedRandom
from pathlib import Path
from typing import IO, Final
from urllib.error import HTTPError, URLError
from urllib.request import ProxyHandler, Request, build_opener

from fleet.hypervisor.contract import Fault, HypervisorError, Progress, no_progress
from fleet.hypervisor.image_file import BadImage, check_initrd, read_facts
from fleet.model.image import Image, ImageFile

MIB: Final = 1024 * 1024
PIECE_BYTES: Final = MIB
INTERRUPTIONS: Final = (URLError, HTTPException, ConnectionError, TimeoutError, ssl.SSLError)
SILENCE_SECONDS_MAX: Final = 30
TRIES: Final = 5
"""So many in a row that bring nothing end a download."""
SLOWEST_BYTES_PER_SECOND: Final = 64 * 1024
WAIT_SECONDS: Final = 0.2
STANDSTILL_SECONDS_MAX: Final = 600
"""Who waits for another's download gives up when nothing was added for so long."""
MIN_AGE_SECONDS: Final = 86_400
_LOCK_FILE: Final = ".lock"
_PART: Final = ".part"


@dataclass(frozen=True, slots=True, kw_only=True)
class CachedFiles:
    """Where an image's files lie: a disk, or a kernel with its initramfs."""

    disk: Path | None = None
    kernel: Path | None = None
    initrd: Path | None = None


class ImageCache:
    """The folder of one node's images. Processes and threads may share it.

    `api_url` and `token` are for images that the API stores. `reservation_bytes` of the file system are never used.
    """

    def __init__(
        self,
        folder: Path,
        *,
        api_url: str,
        token: Callable[[], str],
        reservation_bytes: int,
        pause_seconds: float = 1.0,
    ) -> None:
        """`pause_seconds` is how long the first pause after a failed try is; each further one doubles it."""
        self.folder = self._folder = folder
        self._api_url = api_url.rstrip("/")
        self._token = token
        self._reservation_bytes = reservation_bytes
        self._pause_seconds = pause_seconds
        self.in_use: Callable[[], Collection[Path] | None] = lambda: None
        """Answers the files that disks are based on; None: unknown, and no image makes room for another."""

    @contextmanager
    def holding(self, image: Image, progress: Progress = no_progress) -> Iterator[CachedFiles]:
        """Fetch what is missing, and keep all of the image from eviction until the block ends.

        Raises:
            HypervisorError: REFUSED when it cannot be had as it was registered, UNREACHABLE when its server is away.
        """
        with ExitStack() as held:
            path = held.enter_context(self._holding(image, image.file, str(image.format), progress))
            if image.initrd is None:
                yield CachedFiles(disk=path)
            else:
                initrd = held.enter_context(self._holding(image, image.initrd, "initrd", progress))
                yield CachedFiles(kernel=path, initrd=initrd)

    def evict(
        self,
        in_use: Callable[[], Collection[Path] | None],
        wanted_bytes: int | None = None,
        *,
        min_age_seconds: float = MIN_AGE_SECONDS,
    ) -> int:
        """Remove images that no disk uses, the longest unused first, and return how many bytes that freed.

        It ends when `wanted_bytes` are free beside the reservation; None: it removes all that it may. `in_use` answers
        the files that disks are based on, and None when that is unknown: then nothing is removed.
        """
        freed = 0
        found = sorted(self._folder.glob("[0-9a-f]" * 64 + ".*"), key=_last_use)
        for path in found:
            if wanted_bytes is not None and self._free_bytes() >= wanted_bytes:
                break
            with (self._folder / _LOCK_FILE).open("a+b") as locks:
                # Both are asked under the lock: what was made a moment ago counts, and nothing new can be made now.
                if not _lock(locks, path.name, fcntl.F_WRLCK) or time.time() - _last_use(path) < min_age_seconds:
                    continue
                used = in_use()
                if used is None:
                    break
                if path.name not in {one.name for one in used}:
                    freed += path.stat().st_blocks * 512
                    path.unlink()
        return freed

    @contextmanager
    def _holding(self, image: Image, file: ImageFile, suffix: str, progress: Progress) -> Iterator[Path]:
        path = self._folder / f"{file.sha256}.{suffix}"
        self._folder.mkdir(parents=True, exist_ok=True)
        if self._folder.stat().st_mode & 0o5 != 0o5:
            # QEMU runs as another user, and a daemon's umask may have kept others out.
            self._folder.chmod(0o755)
        last_size, last_change = -1, time.monotonic()
        with (self._folder / _LOCK_FILE).open("a+b") as locks:
            while True:
                there = _size(path) == file.size_bytes
                if _lock(locks, path.name, fcntl.F_RDLCK if there else fcntl.F_WRLCK):
                    if not there and _size(path) != file.size_bytes:
                        self._download(image, file, path, progress)
                    _lock(locks, path.name, fcntl.F_RDLCK)
                    if _size(path) == file.size_bytes:
                        break
                    # Evicted between the look and the lock.
                    _lock(locks, path.name, fcntl.F_UNLCK)
                    continue
                size = _size(path.with_name(path.name + _PART))
                if size != last_size:
                    last_size, last_change = size, time.monotonic()
                    progress(_how_far(image, file, size))
                if time.monotonic() - last_change > STANDSTILL_SECONDS_MAX:
                    raise HypervisorError(Fault.TIMED_OUT, f"image {image.name}: another download of it stands still")
                time.sleep(WAIT_SECONDS)
            with suppress(OSError):
                # The time of its last use; libvirt may have made the file its own.
                os.utime(path)
            yield path

    def _download(self, image: Image, file: ImageFile, path: Path, progress: Progress) -> None:
        """Fetch a file under a temporary name, where an interrupted download goes on, verify it, and rename it."""
        part = path.with_name(path.name + _PART)
        self.evict(self.in_use)
        wanted_bytes = file.size_bytes - max(0, _size(part))
        if self._free_bytes() < wanted_bytes:
            self.evict(self.in_use, wanted_bytes, min_age_seconds=0)
        try:
            with part.open("a+b") as target:
                digest = self._fetch(image, file, target, progress)
                if digest != file.sha256:
                    raise _refused(image, f"has the SHA-256 {digest}, not {file.sha256}; remove it and add it again")
                name = f"image {image.name}"
                if path.suffix == ".initrd":
                    check_initrd(target, name, file.size_bytes)
                else:
                    facts = read_facts(target, name, file.size_bytes)
                    if facts.format is not image.format or facts.arch not in {"", image.arch}:
                        found = f"{facts.format} {facts.arch}".rstrip()
                        raise _refused(image, f"is {found}, not {image.format} {image.arch} as it was registered")
                os.fchmod(target.fileno(), 0o644)
                os.fsync(target.fileno())
            part.rename(path)
            folder = os.open(self._folder, os.O_RDONLY)
            try:
                os.fsync(folder)
            finally:
                os.close(folder)
        except BadImage as error:
            part.unlink(missing_ok=True)
            raise HypervisorError(Fault.REFUSED, str(error)) from None
        except OSError as error:
            part.unlink(missing_ok=True)
            raise _refused(image, f"cannot be stored in {self._folder}: {error.strerror or error}") from error
        except HypervisorError as error:
            # What a server that went away has sent so far is kept for the next try.
            if not error.transient:
                part.unlink(missing_ok=True)
            raise

    def _fetch(self, image: Image, file: ImageFile, target: BufferedRandom, progress: Progress) -> str:
        """Fill `target` up to the file's size, with as many requests as that takes, and return its digest."""
        target.seek(0)
        digest = hashlib.file_digest(target, "sha256")
        have, failures, told = target.tell(), 0, ""
        deadline = time.monotonic() + SILENCE_SECONDS_MAX * TRIES + file.size_bytes / SLOWEST_BYTES_PER_SECOND
        while have < file.size_bytes:
            try:
                with self._request(image, file, have) as answer:
                    if have and answer.status != HTTPStatus.PARTIAL_CONTENT:
                        target.truncate(0)
                        digest, have = hashlib.sha256(), 0
                    while have < file.size_bytes and (piece := answer.read1(PIECE_BYTES)):
                        self._require_room(image, file.size_bytes - have)
                        target.write(piece)
                        digest.update(piece)
                        have, failures = have + len(piece), 0
                        if told != (told := _how_far(image, file, have)):
                            progress(told)
                        if time.monotonic() > deadline:
                            raise HypervisorError(Fault.TIMED_OUT, f"image {image.name}: its server is too slow")
                if have < file.size_bytes:
                    raise ConnectionError(f"the answer ended after {have} of {file.size_bytes} bytes")
            except INTERRUPTIONS as error:
                target.flush()
                failures += 1
                if failures == TRIES:
                    where = file.url or f"the API at {self._api_url}"
                    reason = getattr(error, "reason", None) or error
                    detail = f"image {image.name} cannot be fetched from {where}: {reason}"
                    raise HypervisorError(Fault.UNREACHABLE, detail) from error
                time.sleep(self._pause_seconds * 2 ** (failures - 1))
        target.flush()
        return digest.hexdigest()

    def _request(self, image: Image, file: ImageFile, offset: int) -> HTTPResponse:
        """Ask for the file from `offset` on; interruptions are raised as they are."""
        self._require_room(image, file.size_bytes - offset)
        token = ""
        if not file.url:
            if not self._api_url:
                raise _refused(image, "lies on the API, and this node does not know where that is; set API_URL")
            try:
                token = self._token().strip()
            except OSError as error:
                raise _refused(image, f"needs this node's token, which cannot be read: {error}") from error
            if not token:
                raise _refused(image, "needs this node's token; make one with 'fleet node token', set NODE_TOKEN_FILE")
        url = file.url or f"{self._api_url}/images/files/{file.sha256}"
        try:
            answer = open_url(url, offset, token=token)
        except HTTPError as error:
            error.close()
            if error.code >= HTTPStatus.INTERNAL_SERVER_ERROR or error.code == HTTPStatus.TOO_MANY_REQUESTS:
                raise ConnectionError(f"it answered {error.code} {error.reason}") from None
            if token and error.code in {HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN}:
                detail = "is refused by the API: this node's token is not valid; make a new one with 'fleet node token'"
                raise _refused(image, detail) from None
            raise _refused(image, f"is not there any more: {url} answered {error.code} {error.reason}") from None
        length = answer.length
        if answer.status != HTTPStatus.PARTIAL_CONTENT:
            offset = 0
        if length is not None and length + offset != file.size_bytes:
            answer.close()
            detail = (
                f"has changed: {url} has {length + offset} bytes, not {file.size_bytes}; remove it and add it again"
            )
            raise _refused(image, detail)
        return answer

    def _free_bytes(self) -> int:
        found = os.statvfs(self._folder)
        return found.f_bavail * found.f_frsize - self._reservation_bytes

    def _require_room(self, image: Image, wanted_bytes: int) -> None:
        free = self._free_bytes()
        if free < wanted_bytes:
            detail = (
                f"needs {wanted_bytes // MIB + 1} MiB in {self._folder}, whose disk has {max(0, free) // MIB} MiB free "
                f"beside the {self._reservation_bytes // MIB} MiB that are reserved"
            )
            raise _refused(image, detail)


def missing_bytes(folder: Path, image: Image) -> int:
    """Return the size of the image's files that the cache in `folder` does not have."""
    files = zip(image.files, (image.format, "initrd"), strict=False)
    return sum(file.size_bytes for file, kind in files if _size(folder / f"{file.sha256}.{kind}") != file.size_bytes)


def open_url(url: str, offset: int = 0, *, token: str = "", seconds: float = SILENCE_SECONDS_MAX) -> HTTPResponse:
    """Ask for a file, from `offset` on where the server can. Only without a token a proxy is used, as configured."""
    if not url.startswith(("http://", "https://")):
        raise URLError(f"{url} is neither http nor https")
    request = Request(url, headers={"User-Agent": "fleet", "Accept-Encoding": "identity"})  # noqa: S310  # see above
    if offset:
        request.add_header("Range", f"bytes={offset}-")
    if token:
        # Not sent again where the answer points to another server.
        request.add_unredirected_header("Authorization", f"Bearer {token}")
    opener = build_opener(ProxyHandler({})) if token else build_opener()
    answer: HTTPResponse = opener.open(request, timeout=seconds)
    return answer


def _lock(locks: IO[bytes], name: str, kind: int) -> bool:
    """Lock, or unlock, the byte of an image's file, without waiting; False: another holds it."""
    at = int(name[:15], 16)
    try:
        fcntl.fcntl(locks, fcntl.F_OFD_SETLK, struct.pack("hhqqi", kind, os.SEEK_SET, at, 1, 0))
    except (BlockingIOError, PermissionError):
        return False
    return True


def _size(path: Path) -> int:
    try:
        return path.stat().st_size
    except FileNotFoundError:
        return -1


def _last_use(path: Path) -> float:
    """Return when a file was held last; one that is gone by now counts as just used."""
    try:
        return path.stat().st_mtime
    except FileNotFoundError:
        return time.time()


def _how_far(image: Image, file: ImageFile, have: int) -> str:
    return f"downloading {image.name}: {max(0, have) * 100 // file.size_bytes} %"


def _refused(image: Image, problem: str) -> HypervisorError:
    return HypervisorError(Fault.REFUSED, f"image {image.name} {problem}")
