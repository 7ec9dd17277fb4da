"""No default deadline ends a copy that advances: each new low of its remainder gives it a further `GRACE_SECONDS`.

| deadline of | is renewed by |
|---|---|
| an operation, those that wait for it, and their tasks | `records/queue/deadlines.py`, when the worker reports a low |
| a transfer inside a driver | `CopyDeadline` |
"""

from typing import Final

from fleet.model.operations.progress import Remainder

GRACE_SECONDS: Final = 3600


class LowWaterMark:
    def __init__(self) -> None:
        self._lowest: Remainder = ()

    def lower(self, remainder: Remainder) -> bool:
        """Return whether this is a new low. The first figure is not, so a copy gains nothing by starting again."""
        is_new_low = bool(remainder) and remainder < self._lowest
        if is_new_low or not self._lowest:
            self._lowest = remainder
        return is_new_low


class CopyDeadline:
    """All times are seconds on the caller's clock."""

    def __init__(self, now: float, seconds: float) -> None:
        self.ends_at = now + seconds
        self.advanced_at = now
        self._mark = LowWaterMark()

    def observe(self, remainder: Remainder, now: float) -> None:
        if self._mark.lower(remainder):
            self.advanced_at = now
            self.ends_at = max(self.ends_at, now + GRACE_SECONDS)
