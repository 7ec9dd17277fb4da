"""Notices that the ledger's clock has gone back, and has the times that it wrote before count from now."""

from collections.abc import Callable
from typing import Final

from fleet.ledger.checks import future_times
from fleet.ledger.db.database import Database
from fleet.ledger.records.control_plane.leases import AHEAD_US_MIN, LeaderLease
from fleet.telemetry import get_logger

CHECK_SECONDS: Final = 2.0

_log = get_logger(__name__)


class ClockWatch:
    """A leader sees a step itself. Its successor, and a step between two checks, need the times that are stored."""

    def __init__(self, db: Database, monotonic: Callable[[], float]) -> None:
        self._db = db
        self._monotonic = monotonic
        self._offset_us: float | None = None  # the ledger's clock minus the monotonic one was at least this
        self._handled: frozenset[int] = frozenset()  # events keep their times, and so stay in the future
        self._is_due = False

    def check(self, lease: LeaderLease) -> None:
        asked_us = self._monotonic() * 1e6
        clock = future_times.read_clock(self._db)
        has_stepped = self._offset_us is not None and clock.now_us - asked_us < self._offset_us - AHEAD_US_MIN
        self._offset_us = clock.now_us - self._monotonic() * 1e6
        if has_stepped or clock.ahead - self._handled:
            _log.warning("clock.stepped_back", effect="stored times in the future count from now")
            self._is_due = True
        self._handled = clock.ahead
        if self._is_due:
            stuck = future_times.bring_back(self._db, lease)
            self._is_due = bool(stuck)
            if stuck:
                _log.error("clock.times_stay", count=len(stuck), first=stuck[0].row, exc_info=stuck[0].error)
