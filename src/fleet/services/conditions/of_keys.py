"""Keys and grants that a restore has suspended."""

from collections.abc import Iterator
from functools import partial

from fleet.ledger.db.database import Database
from fleet.ledger.records.access import suspensions
from fleet.model.conditions.condition import Condition, ConditionKind, Severity
from fleet.sentences.values import counted
from fleet.services.conditions.probes import Probe


def probe(db: Database) -> Probe:
    return Probe({ConditionKind.KEYS_SUSPENDED}, partial(_find, db))


def _find(db: Database) -> Iterator[Condition]:
    counts = {"key": len(suspensions.listing(db)), "grant": suspensions.count_grants(db)}
    if total := sum(counts.values()):
        named = " and ".join(counted(count, noun) for noun, count in counts.items() if count)
        subject = f"{named} is" if total == 1 else f"{named} are"
        yield Condition(
            kind=ConditionKind.KEYS_SUSPENDED,
            severity=Severity.WARNING,
            sentence=f"{subject} suspended, because a restore of the database could not tell what was revoked.",
            next_step=(
                "On a control host, list them with `fleet ctl confirm-keys --dry-run`, delete those that were "
                "revoked, and run `fleet ctl confirm-keys`."
            ),
        )
