"""Keeps the revocations of the ledger and of this host's file equal, in both directions.

The file gets what any API has revoked. The ledger gets what it has lost, as after a start of Galera without a member.
Each host also enters itself into the record, so that a restore knows whose files it needs.
"""

import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

from fleet.ledger.backup import history
from fleet.ledger.capacity import cluster
from fleet.ledger.db.database import Database
from fleet.ledger.records.access import revocations
from fleet.ledger.records.access.replay import replay
from fleet.ledger.records.access.revocations import Kind, Revocation
from fleet.services.access import revocation_file
from fleet.services.access.revocation_file import Copy
from fleet.telemetry import get_logger, logged_errors

POLL_SECONDS: Final = 5.0
REFRESH_SECONDS: Final = 600.0  # the file's time shows a restore that this host has followed the ledger
FORGET_SECONDS: Final = 6 * 3600.0
WEEK_US: Final = 7 * 24 * 3600 * 1_000_000
WEEKS_LISTED: Final = 4  # after the week in which a host's API last ran; then the host counts as gone

_log = get_logger(__name__)


class RevocationKeeper:
    def __init__(
        self, db: Database, admin_key_file: Path, host: str, elapsed: Callable[[], float] = time.monotonic
    ) -> None:
        self.stop = threading.Event()
        self._db = db
        self._admin_key_file = admin_key_file
        self._host = host
        self._elapsed = elapsed
        self._copied_count: int | None = None
        self._refresh_at = float("-inf")
        self._forget_at = float("-inf")

    def run(self) -> None:
        errors = logged_errors(_log, "revocations.copy_postponed", "revocations.copy_broke")
        while not self.stop.wait(POLL_SECONDS):
            with errors:
                self.merge_if_due()

    def merge_if_due(self) -> None:
        # Not in every merge: other hosts watch the number of rows, in which a removed one would hide a new one.
        if self._elapsed() >= self._forget_at:
            self._db.unit(revocations.forget_outdated)
            self._forget_at = self._elapsed() + FORGET_SECONDS
        if self._elapsed() >= self._refresh_at or revocations.count(self._db) != self._copied_count:
            self.merge()

    def after_revocation(self) -> None:
        """The revocation has committed, so no failure here may fail its request. `run` repeats a failed merge."""
        with logged_errors(_log, "revocations.copy_postponed", "revocations.copy_broke"):
            self.merge()

    def merge(self) -> None:
        ledger_id = history.ledger_id(self._db)
        if ledger_id is None:
            return
        path = revocation_file.path_of(self._admin_key_file, ledger_id)
        try:
            self._copied_count = self._merge_with(path, ledger_id)
        except OSError as error:
            _log.error("revocations.not_copied", path=str(path), reason=str(error))
            self._copied_count = None
            with suppress(OSError):  # a restore would trust the outdated file
                path.unlink()
        self._refresh_at = self._elapsed() + REFRESH_SECONDS

    def _merge_with(self, path: Path, ledger_id: str) -> int:
        """Return the number of revocations. The database is never awaited under the lock, which all processes need."""
        db = self._db
        now_us = cluster.now_us(db)
        earlier = revocation_file.read(path)  # first, or a concurrent revocation would look forgotten
        known = revocations.read(db)
        forgotten = _current(earlier, now_us) - known
        if forgotten:
            replayed = db.unit(partial(replay, revoked=forgotten))
            _log.warning("revocations.replayed", **replayed._asdict())
            known |= forgotten
        # Whole weeks, so that a host adds only one row a week.
        own_entry = Revocation(Kind.API_HOST, self._host, (now_us // WEEK_US + 1 + WEEKS_LISTED) * WEEK_US)
        if own_entry not in known:
            db.unit(partial(revocations.add, revocations=[own_entry]))
            known |= {own_entry}
        with revocation_file.locked(path) as folder:
            merged = known | _current(revocation_file.read(path), now_us)
            copy = Copy(ledger_id=ledger_id, host=self._host, revocations=merged, copied_at_us=now_us)
            revocation_file.write(path, folder, copy)
        return len(known)


def _current(copy: Copy | None, now_us: int) -> frozenset[Revocation]:
    copied = copy.revocations if copy else frozenset()
    return frozenset(revocation for revocation in copied if not revocation.is_outdated(now_us))
