"""Keeps this control host's image files equal to the ledger's list, with the help of the other hosts of `API_URL`.

Each host fetches what it lacks, so one that was down or is new needs no special case, and no state is stored.
One API process of a host holds the store's lock, and reads the list:

| when                            | how it learns of that                                                  |
|---------------------------------|------------------------------------------------------------------------|
| it has got the lock             | the other processes try the lock every `LOOK_SECONDS`                  |
| an image was added or removed   | `announce` reaches any process of the host, which leaves it a marker   |
| a failed copy is due again      | its own clock                                                          |
| `POLL_SECONDS` have passed      | its own clock; this makes up for a lost announcement                   |
"""

import hmac
import threading
from contextlib import closing
from dataclasses import dataclass, field
from functools import partial
from http.client import HTTPException
from typing import Final
from urllib.error import HTTPError

from fleet.backoff import Backoff
from fleet.image_http import holder_first, open_url, post_url
from fleet.ledger.records import images
from fleet.ledger.records.images import NeededFile
from fleet.model.errors import Conflict
from fleet.services.base.context import Context
from fleet.services.images import registry
from fleet.services.images.image_store import PIECE_BYTES, ImageStore, PartialFile
from fleet.storage.formats.image_file import BadImage
from fleet.telemetry import get_logger, logged_errors
from fleet.time_limit import in_thread

LOOK_SECONDS: Final = 5.0  # at the lock or the marker, without a query
POLL_SECONDS: Final = 300.0
RETRY_SECONDS_MAX: Final = 300.0

_log = get_logger(__name__)


def token_for(auth_secret: str, sha256: str) -> str:
    """Return what lets a control host read this one file from another. A control host need not have a node's token."""
    return hmac.new(auth_secret.encode(), f"image file {sha256}".encode(), "sha256").hexdigest()


def announce(ctx: Context, auth_secret: str, sha256: str) -> None:
    """Tell the control hosts that an image with this file was added or removed, without waiting for them."""

    def tell(url: str) -> None:
        try:
            post_url(url, token=token_for(auth_secret, sha256), ca_file=ctx.settings.api_ca_file)
        except (OSError, HTTPException) as error:
            if isinstance(error, HTTPError):
                error.close()
            _log.warning("images.not_announced", url=url, reason=str(error))

    if _knows_peers(ctx):
        for url in _copy_urls(ctx, sha256):
            in_thread("image-announcement", partial(tell, url))


def _knows_peers(ctx: Context) -> bool:
    """A single address is this host's own, or else a load balancer."""
    return len(ctx.settings.api_urls) > 1


def _copy_urls(ctx: Context, sha256: str) -> list[str]:
    return [f"{api_url}/images/copies/{sha256}" for api_url in ctx.settings.api_urls]


@dataclass(slots=True)
class _Retry:
    backoff: Backoff = field(default_factory=lambda: Backoff(LOOK_SECONDS, RETRY_SECONDS_MAX))
    due_at: float = float("-inf")


class Mirror:
    def __init__(self, ctx: Context, auth_secret: str) -> None:
        self.stop = threading.Event()
        self._ctx = ctx
        self._auth_secret = auth_secret
        self._store = ImageStore(ctx.settings.blobs_path)
        self._needed: set[NeededFile] | None = None  # in the last turn
        self._retries: dict[NeededFile, _Retry] = {}
        self._due_at = float("-inf")

    def run(self) -> None:
        seconds = LOOK_SECONDS if _knows_peers(self._ctx) else POLL_SECONDS
        errors = logged_errors(_log, "images.mirror_postponed", "images.mirror_broke")
        while self._ctx.settings.api_urls and not self.stop.wait(seconds):
            with errors, self._store.turn_to_copy() as has_turn:
                while has_turn and not self.stop.is_set():
                    with errors:
                        self.turn_if_due()
                    self.stop.wait(seconds)

    def turn_if_due(self) -> None:
        """A turn that raises stays due."""
        now = self._ctx.elapsed()
        if self._store.take_outdated_marker():
            self._due_at = now
        if now >= self._due_at:
            self.turn()
            self._due_at = min([now + POLL_SECONDS, *(retry.due_at for retry in self._retries.values())])

    def turn(self) -> None:
        ctx = self._ctx
        needed = images.needed_files(ctx.database)
        if self._needed is None or self._needed.difference(needed):
            registry.delete_unneeded(ctx)
        self._needed = set(needed)
        missing = [file for file in needed if not self._store.has(file.sha256, file.size_bytes)]
        self._retries = {file: self._retries.get(file) or _Retry() for file in missing}
        for file, retry in self._retries.items():
            if self.stop.is_set() or ctx.elapsed() < retry.due_at:
                continue
            if not self._store.has(file.sha256, file.size_bytes):  # the copies before it may have taken minutes
                self._fetch_from_any(file)
                retry.due_at = ctx.elapsed() + retry.backoff.failed()  # if it is still missing then

    def _fetch_from_any(self, file: NeededFile) -> None:
        settings = self._ctx.settings
        token = token_for(self._auth_secret, file.sha256)
        urls = _copy_urls(self._ctx, file.sha256)
        problems = []
        for url in holder_first(urls, token=token, ca_file=settings.api_ca_file):
            try:
                self._fetch(file, url, token)
            except (OSError, HTTPException, BadImage, Conflict) as error:
                if isinstance(error, HTTPError):
                    error.close()
                problems.append(f"{url}: {error}")
            else:
                _log.info("images.copied", sha256=file.sha256, source=url)
                return
        _log.warning("images.not_copied", sha256=file.sha256, reason="; ".join(problems))

    def _fetch(self, file: NeededFile, url: str, token: str) -> None:
        with (
            open_url(url, token=token, ca_file=self._ctx.settings.api_ca_file) as answer,
            closing(PartialFile(self._store, file.size_bytes)) as partial_file,
        ):
            while partial_file.size < file.size_bytes:
                piece = answer.read(PIECE_BYTES)
                if not piece or self.stop.is_set():
                    raise ConnectionError(f"the copy ended after {partial_file.size} of {file.size_bytes} bytes")
                partial_file.write(piece)
            partial_file.keep(file.sha256, added_at_us=file.added_at_us)
