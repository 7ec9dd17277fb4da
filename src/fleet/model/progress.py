"""How far an attempt has come. Workers send it, and the ledger stores it, as `ACTIVITY` or `ACTIVITY: N %`."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class ProgressReport:
    activity: str
    percent: int | None = None

    def __str__(self) -> str:
        return self.activity if self.percent is None else f"{self.activity}: {self.percent} %"
