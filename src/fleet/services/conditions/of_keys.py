"""Keys that a restore has suspended."""

from collections.abc import Iterator
from functools import partial

from fleet.ledger.db.database import Database
from fleet.ledger.records.access import suspensions
from fleet.model.conditions.condition import Condition, ConditionKind, Severity
from fleet.services.conditions.probes import Probe


def probe(db: Database) -> Probe:
    return Probe({ConditionKind.KEYS_SUSPENDED}, partial(_find, db))


def _find(db: Database) -> Iterator[Condition]:
    count = len(suspensions.listing(db))
    if count:
        keys = "1 key is" if count == 1 else f"{count} keys are"
        yield Condition(
            kind=ConditionKind.KEYS_SUSPENDED,
            severity=Severity.WARNING,
            sentence=f"{keys} suspended, because a restore of the database could not tell which keys were revoked.",
            next_step=(
                "On a control host, list them with `fleet ctl confirm-keys --dry-run`, delete those that were "
                "revoked, and run `fleet ctl confirm-keys`."
            ),
        )
