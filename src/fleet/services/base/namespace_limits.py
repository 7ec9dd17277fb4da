"""What a namespace's new instances must meet before placement: its ceilings, and the limit on failed instances."""

from collections.abc import Callable
from typing import Final, NamedTuple

from fleet.ledger.db.database import Database
from fleet.ledger.records.access import ceilings
from fleet.model.errors import RateLimited
from fleet.model.rate_limits import RateLimits

ERRORS_MAX: Final = 1000  # most instances in state `error` hold no capacity, so no other limit applies
CACHE_SECONDS: Final = 1.0
RETRY_AFTER_SECONDS: Final = 300


class _Reading(NamedTuple):
    ceilings: RateLimits
    errors: int
    at: float


class NamespaceLimits:
    """Reads for each create near the limit on errors. Far below it, one reading serves all creates of a second."""

    def __init__(self, db: Database, elapsed: Callable[[], float]) -> None:
        self._db = db
        self._elapsed = elapsed
        self._readings: dict[str, _Reading] = {}

    def ceilings(self, namespace: str) -> RateLimits:
        return self._read(namespace).ceilings

    def require_few_errors(self, namespace: str) -> None:
        errors = self._read(namespace).errors
        if errors >= ERRORS_MAX:
            problem = (
                f"namespace {namespace} has {errors} instances in state error, and the limit is {ERRORS_MAX}; "
                "delete some (`fleet instance list --state error`)"
            )
            raise RateLimited(problem, retry_after_seconds=RETRY_AFTER_SECONDS)

    def _read(self, namespace: str) -> _Reading:
        now = self._elapsed()
        reading = self._readings.get(namespace)
        if reading is None or now - reading.at >= CACHE_SECONDS or reading.errors >= ERRORS_MAX // 2:
            reading = _Reading(*ceilings.get_with_errors(self._db, namespace), at=now)
            self._readings[namespace] = reading
        return reading
