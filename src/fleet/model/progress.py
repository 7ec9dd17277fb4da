"""How far an attempt has come. Workers send it, and the ledger stores it, as `ACTIVITY` or `ACTIVITY: N %`."""

import re
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, Self

_WITH_PERCENT: Final = re.compile(r"(?P<activity>.*): (?P<percent>[0-9]{1,3}) %")


@dataclass(frozen=True, slots=True)
class ProgressReport:
    activity: str
    percent: int | None = None

    def __str__(self) -> str:
        return self.activity if self.percent is None else f"{self.activity}: {self.percent} %"

    @classmethod
    def parse(cls, stored: str) -> Self:
        """Undo `str`. Workers of older releases send the same format, so it cannot change."""
        match = _WITH_PERCENT.fullmatch(stored)
        if match is None:
            return cls(stored)
        return cls(match["activity"], int(match["percent"]))


Progress = Callable[[ProgressReport], None]
Cancelled = Callable[[], bool]


def no_progress(_report: ProgressReport) -> None:
    pass


def never() -> bool:
    return False
