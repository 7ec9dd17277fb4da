"""Each process's mix of recent requests. It is read from the stored decisions, so a create writes nothing for it."""

import threading
from collections.abc import Callable

from fleet.ledger.db.database import Database
from fleet.ledger.records.history import decisions
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.mix import Mix, Shape
from fleet.placement.recent_requests import PER_NAMESPACE_MAX, REFRESH_SECONDS, RecentRequest, RecentRequests

OVERLAP_US = 1_000_000  # a decision that takes longer to commit is missed, which hardly changes the mix


class MixCache:
    def __init__(self, db: Database, elapsed: Callable[[], float]) -> None:
        self._db = db
        self._elapsed = elapsed
        self._lock = threading.Lock()
        self._recent = RecentRequests()
        self._mix: Mix | None = None
        self._read_at = float("-inf")
        self._since_us = 0

    def current(self, frame: FleetColumns) -> Mix:
        """One thread reads the new requests. The others use the old mix meanwhile, and wait only for the first."""
        if self._is_due() and self._lock.acquire(blocking=self._mix is None):
            try:
                if self._is_due():
                    self._read(frame)
            finally:
                self._lock.release()
        return self._mix or ()

    def _is_due(self) -> bool:
        return self._elapsed() - self._read_at >= REFRESH_SECONDS

    def _read(self, frame: FleetColumns) -> None:
        began = self._elapsed()
        creates = decisions.recent_creates(self._db, since_us=self._since_us, limit=PER_NAMESPACE_MAX)
        requests = [
            RecentRequest(
                instance=create.instance_uuid,
                namespace=create.namespace,
                at_us=create.created_at,
                shape=Shape(**create.size),
            )
            for create in creates
        ]
        self._mix = self._recent.update(requests, frame)
        self._since_us = frame.now_us - OVERLAP_US
        self._read_at = began
