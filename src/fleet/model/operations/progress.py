"""How far an attempt has come. Workers send it, and the ledger stores it, as `ACTIVITY` or `ACTIVITY: N %`."""

import re
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final, Self

_WITH_PERCENT: Final = re.compile(r"(?P<activity>.*): (?P<percent>[0-9]{1,3}) %")
_WITH_THROTTLE: Final = re.compile(r"(?P<activity>.*), guest throttled by (?P<percent>[0-9]{1,2}) %")

# What a copy has left to do, with the most significant figure first, such as files and then bytes. Empty: unknown.
Remainder = tuple[int, ...]


@dataclass(frozen=True, slots=True)
class ProgressReport:
    activity: str
    percent: int | None = None
    remainder: Remainder = field(default=(), compare=False)  # comparable within one activity; it is not stored
    throttle_percent: int = 0  # of its vCPUs' time that a migration takes from the guest

    def __str__(self) -> str:
        text = self.activity
        if self.throttle_percent:
            text += f", guest throttled by {self.throttle_percent} %"
        return text if self.percent is None else f"{text}: {self.percent} %"

    @classmethod
    def of_bytes(cls, activity: str, done_bytes: int, total_bytes: int) -> Self:
        return cls(activity, done_bytes * 100 // max(1, total_bytes), (total_bytes - done_bytes,))

    @classmethod
    def parse(cls, stored: str) -> Self:
        """Undo `str`. Stored operations have this format, so it cannot change."""
        activity = stored
        percent = None
        if match := _WITH_PERCENT.fullmatch(stored):
            activity = match["activity"]
            percent = int(match["percent"])
        if match := _WITH_THROTTLE.fullmatch(activity):
            return cls(match["activity"], percent, throttle_percent=int(match["percent"]))
        return cls(activity, percent)


Progress = Callable[[ProgressReport], None]
Cancelled = Callable[[], bool]


def no_progress(_report: ProgressReport) -> None:
    pass


def never() -> bool:
    return False
