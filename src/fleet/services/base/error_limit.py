"""The limit on a namespace's instances in state `error`. Most of them hold no capacity, so no other limit applies."""

from collections.abc import Callable
from typing import Final

from fleet.ledger.db.database import Database
from fleet.ledger.records import instances
from fleet.model.errors import RateLimited

ERRORS_MAX: Final = 1000
CACHE_SECONDS: Final = 1.0
RETRY_AFTER_SECONDS: Final = 300


class ErrorLimit:
    """Counts for each create near the limit. Far below it, one count serves all creates of a second."""

    def __init__(self, db: Database, elapsed: Callable[[], float]) -> None:
        self._db = db
        self._elapsed = elapsed
        self._far_below_until: dict[str, float] = {}  # by namespace

    def check(self, namespace: str) -> None:
        now = self._elapsed()
        if now < self._far_below_until.get(namespace, float("-inf")):
            return
        errors = instances.count_in_error(self._db, namespace)
        if errors >= ERRORS_MAX:
            problem = (
                f"namespace {namespace} has {errors} instances in state error, and the limit is {ERRORS_MAX}; "
                "delete some (`fleet instance list --state error`)"
            )
            raise RateLimited(problem, retry_after_seconds=RETRY_AFTER_SECONDS)
        if errors < ERRORS_MAX // 2:
            self._far_below_until[namespace] = now + CACHE_SECONDS
