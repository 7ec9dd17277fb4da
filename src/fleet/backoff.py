"""Pauses that keep the nodes of a fleet from acting in step."""

import hashlib
import random
from collections.abc import Callable
from dataclasses import dataclass, field


@dataclass(slots=True)
class Backoff:
    """The limit of the pause doubles with each failure. The pause is drawn from the upper half of that limit."""

    first_seconds: float
    max_seconds: float
    uniform: Callable[[float, float], float] = random.uniform
    _limit: float | None = field(default=None, init=False)

    @property
    def is_failing(self) -> bool:
        return self._limit is not None

    def failed(self) -> float:
        """Return the seconds until the next try."""
        self._limit = self.first_seconds if self._limit is None else min(self.max_seconds, 2 * self._limit)
        return self.uniform(self._limit / 2, self._limit)

    def succeeded(self) -> None:
        self._limit = None


def phase(name: str) -> float:
    """Return a part of a period, above 0 and up to 1. The parts of many names are spread evenly."""
    digest = hashlib.sha256(name.encode()).digest()
    return (int.from_bytes(digest[:2]) + 1) / 2**16
