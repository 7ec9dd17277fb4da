"""Reading the file at an image's URL: its facts, its digest, and a copy for the store."""

import io
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from http import HTTPStatus
from http.client import HTTPException, HTTPResponse
from typing import Final
from urllib.error import HTTPError

from fleet.image_http import open_url
from fleet.model.errors import Conflict
from fleet.model.image import ImageFile
from fleet.model.operations.copy_deadline import GRACE_SECONDS, CopyDeadline
from fleet.services.images.digests import Digests
from fleet.services.images.image_store import FILE_BYTES_MAX, PIECE_BYTES, ImageStore, PartialFile
from fleet.storage.formats.image_file import HEAD_BYTES, BadImage, Facts
from fleet.telemetry import get_logger

HAND_OVER_SECONDS: Final = 900  # for all files of an image; a client waits only a little longer

_log = get_logger(__name__)


def import_url(
    store: ImageStore, url: str, sha256: str, identify: Callable[..., Facts], hand_over_at: float, *, sha512: str = ""
) -> tuple[ImageFile, Facts]:
    """Download a file into the store.

    The file is accepted without a copy if the store is full, or if `sha256` is given and `hand_over_at` passes. The
    first node that downloads it supplies the copy then (`agent/node/image_copies.py`). Nodes verify only the SHA-256,
    so a file with `sha512` is always read to its end.
    """
    knows_digest = bool(sha256 or sha512)
    may_hand_over = bool(sha256) and not sha512
    remote = _RemoteFile(url, knows_digest=knows_digest)
    digests = Digests(url, sha256=sha256, sha512=sha512)
    deadline = CopyDeadline(time.monotonic(), GRACE_SECONDS)
    with _download_errors(url), open_url(url, knows_digest=knows_digest) as answer:
        length = answer.length
        head = _read_head(answer, url)
        if length is not None:  # refuse a file that is not an image before downloading all of it
            identify(io.BytesIO(head), length, head_only=True)
        with closing(_Copy(store, length or 0, digests)) as copy:
            copy.write(head)
            while piece := answer.read1(PIECE_BYTES):
                copy.write(piece)
                if copy.size > FILE_BYTES_MAX:
                    raise BadImage(f"{url} is larger than any image that can be added")
                now = time.monotonic()
                if may_hand_over and length and copy.size < length and now > hand_over_at:
                    return ImageFile(sha256, length, url), remote.facts(identify, head, length)
                # Only a whole MiB counts as progress, or a trickle would hold one of the API's threads for ever.
                remaining_mb = ((length or FILE_BYTES_MAX) - copy.size) // 2**20
                deadline.observe((remaining_mb,), now)
                if now > deadline.ends_at:
                    raise BadImage(f"{url} has stalled after {copy.size} bytes; try again, or use another server")
            if length is not None and copy.size < length:
                raise BadImage(f"{url} ended after {copy.size} of {length} bytes; try again")
            digests.require_match()
            facts = (
                identify(copy.partial_file.file, copy.size)
                if copy.partial_file
                else remote.facts(identify, head, copy.size)
            )
            # Without a length or chunks, a broken connection looks like the end of the file.
            is_complete = length is not None or answer.chunked or knows_digest or facts.proves_length
            if not (is_complete or remote.ends_at(copy.size)):
                problem = "may be cut off: its server does not tell its length"
                raise BadImage(f"{url} {problem}; give its SHA-256, or download it and add the file")
            copy.keep()
            return ImageFile(digests.sha256, copy.size, url), facts


def inspect_url(url: str, identify: Callable[..., Facts], *, knows_digest: bool) -> Facts | None:
    """Read only the parts that tell what a file is. None: that needs its length, which the server does not tell."""
    with _download_errors(url):
        with open_url(url, knows_digest=knows_digest) as answer:
            length = answer.length
            head = _read_head(answer, url)
        if length is None:
            return None
        identify(io.BytesIO(head), length, head_only=True)
        return _RemoteFile(url, knows_digest=knows_digest).facts(identify, head, length)


def foresee_digests(url: str, *, sha256: str, sha512: str) -> list[str]:
    """See `Digests.foresee`."""
    with _download_errors(url), open_url(url, knows_digest=True) as answer:
        return Digests(url, sha256=sha256, sha512=sha512).foresee(answer.read1)


def _read_head(answer: HTTPResponse, url: str) -> bytes:
    length = answer.length
    head = answer.read(HEAD_BYTES)
    if length is not None and len(head) < min(length, HEAD_BYTES):
        raise BadImage(f"{url} ended after {len(head)} of {length} bytes; try again")
    return head


class _Copy:
    """Measures a download, and writes it to a partial file for as long as the store has space."""

    def __init__(self, store: ImageStore, wanted_bytes: int, digests: Digests) -> None:
        self._digests = digests
        self.size = 0
        self.partial_file: PartialFile | None = None
        with self._while_possible():
            self.partial_file = PartialFile(store, wanted_bytes)

    def write(self, piece: bytes) -> None:
        self._digests.update(piece)
        self.size += len(piece)
        if self.partial_file:
            with self._while_possible():
                self.partial_file.write(piece)

    def keep(self) -> None:
        if self.partial_file:
            with self._while_possible():
                self.partial_file.keep()

    def close(self) -> None:
        if self.partial_file:
            self.partial_file.close()
        self.partial_file = None

    @contextmanager
    def _while_possible(self) -> Iterator[None]:
        try:
            yield
        except (Conflict, OSError) as error:
            _log.warning("images.not_copied", reason=str(error))
            self.close()


class _RangeMissing(Exception):
    """The server ignores range requests, or has not sent the whole range."""


@dataclass(slots=True)
class _RemoteFile:
    """Reads parts of a file that the store lacks, with one request each."""

    url: str
    knows_digest: bool
    at: int = 0

    def facts(self, identify: Callable[..., Facts], head: bytes, size: int) -> Facts:
        try:
            return identify(self, size)
        except _RangeMissing:
            return identify(io.BytesIO(head), size, head_only=True)

    def ends_at(self, size: int) -> bool:
        """Whether the server confirms that no further byte exists."""
        self.seek(size)
        with suppress(_RangeMissing):
            return not self.read(1)
        return False

    def seek(self, offset: int, /) -> None:
        self.at = offset

    def read(self, size: int, /) -> bytes:
        try:
            with open_url(self.url, self.at, knows_digest=self.knows_digest) as answer:
                if self.at and answer.status != HTTPStatus.PARTIAL_CONTENT:
                    raise _RangeMissing
                promised_bytes = 1 if answer.length is None else answer.length
                piece = answer.read(size)
        except HTTPError as error:
            if error.code != HTTPStatus.REQUESTED_RANGE_NOT_SATISFIABLE:
                raise
            error.close()
            return b""
        if len(piece) < min(size, promised_bytes):
            raise _RangeMissing
        self.at += len(piece)
        return piece


@contextmanager
def _download_errors(url: str) -> Iterator[None]:
    try:
        yield
    except BadImage:
        raise
    except HTTPError as error:
        error.close()
        raise BadImage(f"{url} answered {error.code} {error.reason}") from None
    except (OSError, HTTPException, ValueError) as error:
        raise BadImage(f"{url} cannot be fetched by the API: {getattr(error, 'reason', None) or error}") from None
