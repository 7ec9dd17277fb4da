"""For how long database, Redis and an API have answered the leading reconciler without a gap.

While one of them is down, healthy nodes look dead. Nothing is stored, so a new leader begins at zero.
"""

import ssl
import threading
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from typing import Final, NamedTuple
from urllib.parse import urlsplit

from fleet.ledger.records.control_plane import leases
from fleet.ledger.records.control_plane.leases import LeaderLease, LeaseLost
from fleet.model.errors import ApiUnavailable
from fleet.model.fencing.recovery_pace import FAST
from fleet.services.base.context import Context
from fleet.telemetry import get_logger, logged_errors

PROBE_SECONDS: Final = 1.0
GAP_SECONDS: Final = 10.0  # a longer time between two good probes is a gap too: this process may have been frozen
API_SECONDS: Final = 2.0

_log = get_logger(__name__)


class _Period(NamedTuple):
    lease: LeaderLease
    first_at: float
    last_at: float


class ServiceWatch:
    def __init__(self, ctx: Context, probes: Sequence[Callable[[], object]]) -> None:
        """Each probe raises a FleetError if its service does not answer. The database needs none."""
        self._ctx = ctx
        self._probes = probes
        self._period: _Period | None = None

    def run(self, current_lease: Callable[[], LeaderLease | None], stop: threading.Event) -> None:
        while not stop.wait(PROBE_SECONDS):
            self.probe(current_lease())

    def probe(self, lease: LeaderLease | None) -> None:
        ctx = self._ctx
        period = None
        with logged_errors(_log, "fencing.service_gap", "fencing.watch_broke"), suppress(LeaseLost):
            if lease and (ctx.configuration().auto_evacuate or ctx.configuration().pace is FAST):
                # An unexpired lease shows that the database also accepts writes.
                with ctx.database.read() as conn:
                    leases.check(conn, lease)
                for probe in self._probes:
                    probe()
                now = ctx.elapsed()
                earlier = self._unbroken(lease)
                period = _Period(lease, earlier.first_at if earlier else now, now)
        self._period = period

    def steady_seconds(self, lease: LeaderLease) -> float:
        period = self._unbroken(lease)
        return period.last_at - period.first_at if period else 0.0

    def _unbroken(self, lease: LeaderLease) -> _Period | None:
        period = self._period
        if period and period.lease == lease and self._ctx.elapsed() - period.last_at <= GAP_SECONDS:
            return period
        return None


class ApiProbe:
    """Asks the hosts of `API_URL` for `/readyz`, beginning with the one that answered last."""

    def __init__(self, urls: Sequence[str], ca_file: str) -> None:
        self._urls = list(urls)
        self._ca_file = ca_file

    def __call__(self) -> None:
        for position, url in enumerate(self._urls):
            with suppress(OSError, HTTPException):
                if self._is_ready(url):
                    self._urls = self._urls[position:] + self._urls[:position]
                    return
        raise ApiUnavailable("no host of API_URL is ready")

    def _is_ready(self, url: str) -> bool:
        parts = urlsplit(url)
        if parts.scheme == "https":
            tls = ssl.create_default_context(cafile=self._ca_file or None)
            connection: HTTPConnection = HTTPSConnection(parts.netloc, timeout=API_SECONDS, context=tls)
        else:
            connection = HTTPConnection(parts.netloc, timeout=API_SECONDS)
        with closing(connection):
            connection.request("GET", f"{parts.path}/readyz")
            return connection.getresponse().status == HTTPStatus.OK
