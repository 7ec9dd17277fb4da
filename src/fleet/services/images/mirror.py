"""Keeps this control host's image files equal to the ledger's list, with the help of the other hosts of `API_URL`.

Each host fetches what it lacks, so one that was down or is new needs no special case, and no state is stored.
"""

import hmac
import threading
from contextlib import closing
from dataclasses import dataclass, field
from http.client import HTTPException
from typing import Final
from urllib.error import HTTPError

from fleet.backoff import Backoff
from fleet.hypervisor.images.http import holder_first, open_url
from fleet.ledger.records import images
from fleet.ledger.records.images import NeededFile
from fleet.model.errors import Conflict
from fleet.services.base.context import Context
from fleet.services.images import registry
from fleet.services.images.image_store import PIECE_BYTES, ImageStore, PartialFile
from fleet.storage.formats.image_file import BadImage
from fleet.telemetry import get_logger, logged_errors

TURN_SECONDS: Final = 5.0
RETRY_SECONDS_MAX: Final = 300.0
ONE_ADDRESS_TURN_SECONDS: Final = 300.0  # that address is this host's own, or else a load balancer

_log = get_logger(__name__)


def token_for(auth_secret: str, sha256: str) -> str:
    """Return what lets a control host read this one file from another. A control host need not have a node's token."""
    return hmac.new(auth_secret.encode(), f"image file {sha256}".encode(), "sha256").hexdigest()


@dataclass(slots=True)
class _Retry:
    backoff: Backoff = field(default_factory=lambda: Backoff(TURN_SECONDS, RETRY_SECONDS_MAX))
    due_at: float = float("-inf")


class Mirror:
    def __init__(self, ctx: Context, auth_secret: str) -> None:
        self.stop = threading.Event()
        self._ctx = ctx
        self._auth_secret = auth_secret
        self._store = ImageStore(ctx.settings.blobs_path)
        self._needed: set[NeededFile] | None = None  # in the last turn
        self._retries: dict[NeededFile, _Retry] = {}

    def run(self) -> None:
        api_urls = self._ctx.settings.api_urls
        seconds = TURN_SECONDS if len(api_urls) > 1 else ONE_ADDRESS_TURN_SECONDS
        while api_urls and not self.stop.wait(seconds):
            with logged_errors(_log, "images.mirror_postponed", "images.mirror_broke"):
                self.turn()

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
            with self._store.turn_to_copy() as has_turn:
                if has_turn and not self._store.has(file.sha256, file.size_bytes):
                    self._fetch_from_any(file)
                    retry.due_at = ctx.elapsed() + retry.backoff.failed()  # if it is still missing then

    def _fetch_from_any(self, file: NeededFile) -> None:
        settings = self._ctx.settings
        token = token_for(self._auth_secret, file.sha256)
        urls = [f"{api_url}/images/copies/{file.sha256}" for api_url in settings.api_urls]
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
