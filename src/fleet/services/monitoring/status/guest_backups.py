"""The line of the status about the guests' snapshots. It is no check: a fleet may save its guests in another way."""

from dataclasses import dataclass
from typing import Final

from fleet.ledger.db.database import Database
from fleet.ledger.records.snapshots import coverage
from fleet.model.snapshot_coverage import Coverage

_SHORTFALLS: Final = {
    Coverage.UNCOVERED: "uncovered",
    Coverage.OVERDUE: "overdue",
    Coverage.WAITING: "waiting for a first snapshot",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class GuestBackups:
    summary: str
    uncovered: int
    overdue: int
    waiting: int
    covered: int


def read(db: Database) -> GuestBackups:
    counts = coverage.counts(db)
    total = sum(counts.values()) - counts[Coverage.NO_DISK]
    parts = [f"{counts[Coverage.COVERED]} of {total} saved on schedule"]
    parts += [f"{counts[state]} {words}" for state, words in _SHORTFALLS.items() if counts[state]]
    return GuestBackups(
        summary=", ".join(parts) if total else "none has a disk",
        uncovered=counts[Coverage.UNCOVERED],
        overdue=counts[Coverage.OVERDUE],
        waiting=counts[Coverage.WAITING],
        covered=counts[Coverage.COVERED],
    )
