"""One off-site run, on whichever control host has the lease.

| step                                  | a crash after it leaves                      | the next run                |
|---------------------------------------|----------------------------------------------|-----------------------------|
| take the lease, and hold the chains   | both, until they expire                      | waits for the lease         |
| restic copies                         | data without a set, and restic's lock        | uses the data, and unlocks  |
| tag the set as complete               | an unchecked set                             | checks the same part        |
| check a part of the repository        | one set too many                             | forgets it                  |
| forget old sets, and prune their data | unused data                                  | that forgets a set prunes it |

Nothing is forgotten or pruned unless this run has made a complete set and its check has passed.
"""

import tempfile
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from fleet.config import Settings
from fleet.ledger.backup import history, offsite
from fleet.ledger.backup.offsite import OffsiteState
from fleet.ledger.capacity.cluster import now_us
from fleet.ledger.db import migrate
from fleet.ledger.db.database import Database
from fleet.ledger.records.control_plane import leases
from fleet.ledger.records.control_plane.leases import LeaderLease, LeaseLost
from fleet.ledger.records.snapshots import snapshot_holds
from fleet.model.errors import Conflict, FleetError
from fleet.services.audit import backups
from fleet.services.offsite import selection, sets
from fleet.services.offsite.index import INDEX_FILE, LEDGER_FILE, files_of, paths_of
from fleet.services.offsite.restic import Restic
from fleet.services.offsite.sets import OffsiteSet
from fleet.telemetry import get_logger, logged_errors

LEASE: Final = leases.JOB + "offsite"
LEASE_SECONDS: Final = 300
RENEW_SECONDS = 30.0
RUN_SECONDS_MAX = 3 * 86_400  # like the unit's limit; a restic that hangs would keep the lease and the holds for ever
TURN_SECONDS = 30.0
TURNS_MAX: Final = 2400  # 20 hours, so that the timer's next night finds the unit ended
SAME_NIGHT_US: Final = 3_600_000_000  # the timers of two hosts fire within this time
SAME_DAY_US: Final = 20 * SAME_NIGHT_US
CHECK_PARTS: Final = 30
ALWAYS_KEPT: Final = "2d"  # else a second run of a day would replace the first, such as the one before an accident
NAMES_SHOWN_MAX: Final = 5

_log = get_logger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class OffsiteRun:
    db: Database
    settings: Settings
    restic: Restic
    kept: Mapping[str, int]  # the number of sets, by restic's name of the period
    host: str
    may_begin_series: bool = False

    def now(self) -> OffsiteSet:
        lease = leases.acquire_when_free(self.db, LEASE, self.host, LEASE_SECONDS)
        if lease is None:
            holder = leases.holder_of(self.db, LEASE) or "another control host"
            raise Conflict(f"{holder} is making an off-site copy; wait until it has ended", state="busy")
        with self._under(lease):
            return self._run(lease)

    def in_turn(self) -> OffsiteSet | None:
        """Wait for the other hosts, and run unless one has made tonight's set. So a host that dies is replaced."""
        fired_at_us = now_us(self.db)
        for _ in range(TURNS_MAX):
            lease = leases.acquire_when_free(self.db, LEASE, self.host, LEASE_SECONDS)
            if lease is None:
                self.restic.stop.wait(TURN_SECONDS)
                continue
            with self._under(lease):
                return self._run(lease) if _is_due(offsite.state(self.db), fired_at_us) else None
        return None

    @contextmanager
    def _under(self, lease: LeaderLease) -> Iterator[None]:
        ended = threading.Event()
        renewer = threading.Thread(target=self._renew, args=(lease, ended), name="offsite-lease", daemon=True)
        renewer.start()
        try:
            yield
        except LeaseLost:
            raise Conflict("another control host has taken over the off-site copy", state="busy") from None
        finally:
            ended.set()
            renewer.join()
            with logged_errors(_log, "offsite.lease_left"):
                snapshot_holds.release(self.db, _holder(lease))
                leases.drop(self.db, lease)

    def _renew(self, lease: LeaderLease, ended: threading.Event) -> None:
        """A lease outlasts an outage of the database, unless another host takes it afterwards."""
        while not ended.wait(RENEW_SECONDS):
            with logged_errors(_log, "offsite.renewal_postponed", "offsite.renewal_broke"):
                if not leases.renew(self.db, lease, LEASE_SECONDS):
                    self.restic.stop.set()
                    return
                snapshot_holds.renew(self.db, _holder(lease), selection.HOLD_SECONDS)

    def _run(self, lease: LeaderLease) -> OffsiteSet:
        try:
            with self.restic.within(RUN_SECONDS_MAX):
                made = self._copy_and_tidy(lease)
        except (FleetError, OSError) as error:
            offsite.record(self.db, lease, host=self.host, failure=str(error))
            raise
        except KeyboardInterrupt:  # also systemd's stop and time limit
            offsite.record(self.db, lease, host=self.host, failure="it was interrupted")
            raise
        offsite.record(self.db, lease, host=self.host, failure=None)
        return made

    def _copy_and_tidy(self, lease: LeaderLease) -> OffsiteSet:
        known = sets.listing(self.restic)
        ledger_id = history.ledger_id(self.db)
        if ledger_id is None:
            raise Conflict("the ledger is empty, so there is nothing to copy; start sf-api")
        series = [earlier for earlier in known if earlier.ledger_id == ledger_id]
        if known and known[0] not in series and not self.may_begin_series:
            raise Conflict(
                f"the newest set of the repository, {known[0].name}, is from another ledger. To get that fleet back, "
                "run rebuild-site.yml; to go on with this one, run `fleet ctl offsite run --new-series`",
                state="other_ledger",
            )
        self.restic.await_unlocked()
        began_us = now_us(self.db)
        began = datetime.fromtimestamp(began_us / 1e6, UTC)
        name = sets.name_at(began)
        lacking = self._copy(lease, began, ledger_id, series[0].restic_id if series else None)
        snapshot_holds.release(self.db, _holder(lease))
        self.restic.await_unlocked()  # the next commands need the repository alone
        made = sets.mark_complete(self.restic, name)
        offsite.record(self.db, lease, copied_at_us=began_us)
        self._check(lease)
        if lacking:  # older sets may be the only ones that have these
            further = f" and {len(lacking) - NAMES_SHOWN_MAX} more" if len(lacking) > NAMES_SHOWN_MAX else ""
            named = ", ".join(lacking[:NAMES_SHOWN_MAX]) + further
            cause = f"whose files are damaged or missing on {self.host}"
            raise Conflict(f"set {name} was made without {named}, {cause}; all older sets stay", state="missing")
        self._forget_old(ledger_id, series)
        return made

    def _copy(self, lease: LeaderLease, began: datetime, ledger_id: str, parent_id: str | None) -> list[str]:
        """Return what the set should have, and has not."""
        with tempfile.TemporaryDirectory(prefix="fleet-offsite-") as temporary:
            folder = Path(temporary)
            # Held before and after the dump, so that the set has what the dump lists, despite creates and deletes.
            selection.hold_all(self.db, _holder(lease))
            key_file = Path(self.settings.admin_key_file)
            archive = backups.write(self.db, folder, admin_key_file=key_file, host=self.host, now=began, keep=1)
            archive.rename(folder / LEDGER_FILE)
            held = selection.hold_all(self.db, _holder(lease))
            index, lacking = selection.select(self.db, self.settings, held)
            (folder / INDEX_FILE).write_text(index.model_dump_json(), encoding="utf-8")
            paths = [
                folder / INDEX_FILE,
                folder / LEDGER_FILE,
                *(index.images_path / sha256 for sha256 in index.images),
                *paths_of(files_of(index.snapshots), index.snapshots_path),
            ]
            tags = sets.tags_of_new(began, ledger_id, migrate.current(self.db) or "", len(index.snapshots))
            self.restic.back_up(paths, tags, parent_id)
        # restic skips a file that is gone at its start, and still reports success.
        if index.snapshots and not snapshot_holds.renew(self.db, _holder(lease), selection.HOLD_SECONDS):
            raise Conflict("the holds on the snapshots have expired during the copy, so the set may lack files")
        return lacking

    def _check(self, lease: LeaderLease) -> None:
        state = offsite.state(self.db)
        checks = state.checks if state else 0
        self.restic.check(checks % CHECK_PARTS + 1, CHECK_PARTS)
        offsite.record(self.db, lease, checks=checks + 1)

    def _forget_old(self, ledger_id: str, earlier_sets: Sequence[OffsiteSet]) -> None:
        incomplete = [earlier.restic_id for earlier in earlier_sets if not earlier.is_complete]
        if incomplete:
            self.restic.forget(*incomplete)
        counts = [f"--keep-{period}={count}" for period, count in self.kept.items()]
        # Without an empty grouping, restic would count the sets of each host and each list of paths separately.
        self.restic.forget(sets.of_series(ledger_id), "--group-by=", f"--keep-within={ALWAYS_KEPT}", *counts, "--prune")


def _is_due(state: OffsiteState | None, fired_at_us: int) -> bool:
    """A run that fails after its copy is not repeated until the next night: each check downloads much."""
    if state is None or state.copied_at_us is None:
        return True
    return fired_at_us - state.copied_at_us >= (SAME_NIGHT_US if state.failure is None else SAME_DAY_US)


def _holder(lease: LeaderLease) -> str:
    return f"{LEASE}-{lease.number}"
