"""Guests without a backup or below the cluster's policy, and scheduled snapshots that wait for a store."""

from collections.abc import Iterator
from functools import partial
from typing import Final

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import NOW
from fleet.ledger.records.control_plane import conditions
from fleet.ledger.records.instance_queries import namesakes
from fleet.ledger.records.snapshots import snapshot_policies, snapshot_schedules, unsaved_guests
from fleet.model.conditions.condition import Condition, Severity, as_sentence
from fleet.model.conditions.condition import ConditionKind as Kind
from fleet.model.snapshots.snapshot_coverage import RECENT_DAYS
from fleet.services.conditions.backup_severity import backup_severity_since
from fleet.services.conditions.probes import Probe
from fleet.services.disk_snapshots import undecided
from fleet.services.disk_snapshots.sharing import why_no_store

NAMES_MAX: Final = 10


def probe(db: Database) -> Probe:
    return Probe({Kind.SNAPSHOT_STORE_MISSING, Kind.GUESTS_UNSAVED, Kind.SNAPSHOTS_BELOW_POLICY}, partial(_find, db))


def _find(db: Database) -> Iterator[Condition]:
    if weaker := undecided.in_words(db, NAMES_MAX):
        yield Condition(
            kind=Kind.SNAPSHOTS_BELOW_POLICY, severity=Severity.WARNING, sentence=weaker, next_step=undecided.NEXT_STEP
        )
    store_problem = why_no_store(db)
    if store_problem and (snapshot_policies.listing(db, None, 1) or snapshot_schedules.exist(db)):
        earlier = conditions.present(db).get(Kind.SNAPSHOT_STORE_MISSING)
        yield Condition(
            kind=Kind.SNAPSHOT_STORE_MISSING,
            severity=backup_severity_since(earlier.started_at if earlier else None, NOW.scalar(db)),
            sentence=as_sentence(f"Scheduled snapshots wait for a store, so no guest is backed up: {store_problem}"),
            next_step="Mount one file system at SNAPSHOTS_PATH on all control hosts, and give it to the user sf. "
            "If fleet is to take no snapshots, run `fleet snapshot policy unset`.",
        )
    # The condition above stands for the guests that wait.
    unsaved = unsaved_guests.oldest(db, NAMES_MAX, with_scheduled=store_problem is None)
    if not unsaved.total:
        return
    names = ", ".join(namesakes.distinct_names(db, unsaved.items).values())
    if unsaved.total > NAMES_MAX:
        names += f" and {unsaved.total - NAMES_MAX} more"
    yield Condition(
        kind=Kind.GUESTS_UNSAVED,
        severity=Severity.WARNING,
        sentence=f"These guests are older than a day and have no backup from the last {RECENT_DAYS} days: {names}.",
        next_step="`fleet snapshot coverage` says what saves each guest, and "
        "`fleet snapshot policy set --every 24h` covers all that have no policy. "
        "If a guest needs no backup, run `fleet instance update NAME --snapshot-policy off` as the admin.",
    )
