"""Sends cached files of images that were added by URL to each control host that lacks them.

A host lacks a file if another host added the image, or if its store was full at the time.
"""

import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from http import HTTPStatus
from http.client import HTTPException
from pathlib import Path
from typing import Final
from urllib.error import HTTPError

from fleet.hypervisor.images.cache import ImageCache
from fleet.image_http import head_url, put_file
from fleet.services.base.calls import ControlPlane
from fleet.services.images.copies import added_by_url
from fleet.telemetry import get_logger, logged_errors

LOOK_SECONDS: Final = 30.0  # between looks at the cache's folder
RETRY_SECONDS: Final = 300.0
RECHECK_SECONDS: Final = 6 * 3600.0  # a control host may have been replaced

_log = get_logger(__name__)


@dataclass(slots=True)
class CopySender:
    control: ControlPlane
    cache: ImageCache
    clock: Callable[[], float] = time.monotonic
    _due_at: dict[str, float] = field(default_factory=dict, init=False)  # by digest

    def run(self, stop: threading.Event) -> None:
        while not stop.is_set():
            with logged_errors(_log, "images.not_sent"):
                self.send_due()
            stop.wait(LOOK_SECONDS)

    def send_due(self) -> None:
        now = self.clock()
        self._due_at = {sha256: due_at for sha256, due_at in self._due_at.items() if due_at > now}
        due = {path.stem: path for path in self.cache.complete_files() if path.stem not in self._due_at}
        if not due:
            return
        self._due_at |= dict.fromkeys(due, now + RETRY_SECONDS)
        wanted = self.control.call(added_by_url)
        for sha256, path in due.items():
            api_urls = self.cache.api_urls if sha256 in wanted else ()
            settled = [self._supply(api_url, path) for api_url in api_urls]
            if all(settled):
                self._due_at[sha256] = now + RECHECK_SECONDS

    def _supply(self, api_url: str, path: Path) -> bool:
        """Send the file unless the host has it. False: another try may succeed."""
        try:
            token = self.cache.token().strip()
            if not self._host_has(api_url, path.stem, token):
                with path.open("rb") as file:
                    put_file(f"{api_url}/images/copies/{path.stem}", file, token=token, ca_file=self.cache.ca_file)
                _log.info("images.sent", sha256=path.stem, to=api_url)
        except HTTPError as error:
            error.close()
            _log.warning("images.not_sent", sha256=path.stem, to=api_url, reason=str(error))
            return error.code == HTTPStatus.BAD_REQUEST  # the cached file is damaged
        except (OSError, HTTPException) as error:
            _log.warning("images.not_sent", sha256=path.stem, to=api_url, reason=str(error))
            return False
        return True

    def _host_has(self, api_url: str, sha256: str, token: str) -> bool:
        try:
            head_url(f"{api_url}/images/files/{sha256}", token=token, ca_file=self.cache.ca_file)
        except HTTPError as error:
            if error.code != HTTPStatus.NOT_FOUND:
                raise
            error.close()
            return False
        return True
