"""Calls `NOTIFY_HEARTBEAT_URL` each minute while the leader works. An outside monitor notices when the calls stop."""

import base64
import http.client
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Callable
from enum import Enum, auto
from typing import Final
from urllib.parse import unquote, urlsplit

from fleet.telemetry import get_logger
from fleet.time_limit import TimeLimit

BEAT_SECONDS: Final = 60.0
RETRY_SECONDS: Final = 15.0
TURN_SECONDS: Final = 2.0
CALL_SECONDS_MAX: Final = 10.0
FRESH_SECONDS: Final = 15.0

_log = get_logger(__name__)


class Part(Enum):
    LOOP = auto()
    TRACKER = auto()


class Heartbeat:
    def __init__(self, url: str, monotonic: Callable[[], float] = time.monotonic) -> None:
        self._url = url
        self._monotonic = monotonic
        self._worked_at = dict.fromkeys(Part, float("-inf"))
        self._due = float("-inf")
        self._time_limit = TimeLimit(CALL_SECONDS_MAX)

    def note_turn(self, part: Part) -> None:
        """Call this when the part has completed a turn as the leader."""
        self._worked_at[part] = self._monotonic()

    def run(self, stop: threading.Event) -> None:
        while not stop.wait(TURN_SECONDS):
            self.turn()

    def turn(self) -> None:
        now = self._monotonic()
        if now < self._due or now - min(self._worked_at.values()) > FRESH_SECONDS:
            return
        self._due = now + BEAT_SECONDS
        try:
            self._time_limit.run(self._call)
        except (OSError, ValueError, http.client.HTTPException) as error:
            _log.warning("heartbeat.failed", reason=_without_url(error))
            self._due = now + RETRY_SECONDS

    def _call(self) -> None:
        """Unlike urllib3, urllib logs no URL, and uses the proxy of the environment, as Apprise does."""
        parts = urlsplit(self._url)
        credentials, _, address = parts.netloc.rpartition("@")
        request = urllib.request.Request(parts._replace(netloc=address).geturl())  # noqa: S310 - the key accepts only HTTP
        if credentials:
            token = base64.b64encode(unquote(credentials).encode()).decode()
            request.add_unredirected_header("Authorization", f"Basic {token}")
        request.add_header("User-Agent", "fleet")  # some services refuse that of urllib
        try:
            urllib.request.urlopen(request, timeout=CALL_SECONDS_MAX).close()  # noqa: S310 - as above
        except urllib.error.HTTPError as error:
            error.close()
            raise


def _without_url(error: Exception) -> str:
    if isinstance(error, urllib.error.HTTPError):
        return f"HTTP {error.code}"
    cause = error.reason if isinstance(error, urllib.error.URLError) else error
    return type(cause).__name__
