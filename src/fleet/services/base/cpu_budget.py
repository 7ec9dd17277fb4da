"""Limits the time spent on the briefs and remedies of refusals. `GET /decisions/{id}` always has both."""

import threading
from collections.abc import Callable, Sequence
from typing import Final, TypeVar

from fleet.placement.explain.counterfactuals import Remedy

REST: Final = 9  # the pause after a search, as a multiple of its duration: searches take at most a tenth of the time
Remedies = Sequence[Remedy]
T = TypeVar("T")


class CpuBudget:
    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._free_at = float("-inf")

    def spend(self, elapsed: Callable[[], float], find: Callable[[], T]) -> T | None:
        """Call `find`. Return None instead during the pause, or while another thread searches."""
        if elapsed() < self._free_at or not self._lock.acquire(blocking=False):
            return None
        try:
            began = elapsed()
            found = find()
            self._free_at = began + (1 + REST) * (elapsed() - began)
            return found
        finally:
            self._lock.release()
