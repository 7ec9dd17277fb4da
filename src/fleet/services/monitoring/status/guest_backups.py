"""The line of the status about the guests' snapshots. It is no check: a fleet may save its guests in another way."""

import math
import socket
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from fleet.ledger.backup import offsite
from fleet.ledger.records.snapshots import coverage, snapshot_checks
from fleet.model.errors import Conflict
from fleet.model.snapshots.snapshot_coverage import Coverage
from fleet.placement.explain.explanation import counted
from fleet.services.base.context import Context
from fleet.services.disk_snapshots.sharing import unless_hanging
from fleet.services.fencing.recovery_forecast import pause_after
from fleet.storage.mounted_folder import network_file_system

SMALL_FLEET_GUESTS: Final = 500  # counting reads the row of each guest
_SHORTFALLS: Final = {
    Coverage.UNCOVERED: "uncovered",
    Coverage.OVERDUE: "overdue",
    Coverage.WEAKER: "below the cluster's policy",
    Coverage.WAITING: "waiting for a good snapshot",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class GuestBackups:
    summary: str
    uncovered: int
    overdue: int
    weaker: int
    waiting: int
    covered: int


class GuestBackupsReader:
    """Keep one for each process, and call it from one thread at a time: it remembers the counts of a large fleet."""

    def __init__(self, ctx: Context) -> None:
        self._ctx = ctx
        self._counts: Mapping[Coverage, int] = {}
        self._counts_due = -math.inf
        self._troubles: frozenset[str] = frozenset()

    def read(self, troubles: frozenset[str] = frozenset()) -> GuestBackups:
        """`troubles` are shown beside the line, so counts from before their change would contradict them."""
        began = self._ctx.elapsed()
        if began >= self._counts_due or troubles != self._troubles:
            self._counts = coverage.counts(self._ctx.database)
            self._troubles = troubles
            if sum(self._counts.values()) > SMALL_FLEET_GUESTS:
                self._counts_due = began + pause_after(self._ctx.elapsed() - began)
        return _summarised(self._counts, self._remark())

    def _remark(self) -> str | None:
        db = self._ctx.database
        state = offsite.state(db)
        if state is None or state.copied_at_us is None:
            return _risk_of_store(self._ctx.settings.snapshots_path) if self._counts[Coverage.COVERED] else None
        if fetchable := snapshot_checks.count_spoiled_before(db, state.copied_at_us):
            return f"`fleet ctl offsite fetch` may bring back {counted(fetchable, 'damaged snapshot')}"
        return None


def _risk_of_store(snapshots_path: str) -> str | None:
    """For a store without an off-site copy. Its host may also have the guests' disks."""
    try:
        is_local = unless_hanging(lambda: network_file_system(snapshots_path)) is None
    except Conflict as error:
        return error.detail
    return f"the loss of host {socket.gethostname()} would take all snapshots with it" if is_local else None


def _summarised(counts: Mapping[Coverage, int], remark: str | None) -> GuestBackups:
    total = sum(counts.values()) - counts[Coverage.NO_DISK]
    parts = [f"{counts[Coverage.COVERED]} of {total} saved on schedule"]
    parts += [f"{counts[state]} {words}" for state, words in _SHORTFALLS.items() if counts[state]]
    if remark:
        parts.append(remark)
    return GuestBackups(
        summary=", ".join(parts) if total else "none has a disk",
        uncovered=counts[Coverage.UNCOVERED],
        overdue=counts[Coverage.OVERDUE],
        weaker=counts[Coverage.WEAKER],
        waiting=counts[Coverage.WAITING],
        covered=counts[Coverage.COVERED],
    )
