"""An identity provider that fails."""

from collections.abc import Iterator
from functools import partial

from fleet.ledger.db.database import Database
from fleet.ledger.records.access import provider_problems
from fleet.model.conditions.condition import Condition, ConditionKind, Severity
from fleet.services.conditions.probes import Probe


def probe(db: Database) -> Probe:
    return Probe({ConditionKind.IDENTITY_PROVIDER_FAILING}, partial(_find, db))


def _find(db: Database) -> Iterator[Condition]:
    problem = provider_problems.first(db)
    if problem is not None:
        yield Condition(
            kind=ConditionKind.IDENTITY_PROVIDER_FAILING,
            severity=Severity.WARNING,
            sentence=f"People cannot sign in, and lose their access within an hour: {problem}.",
            next_step="Check the provider, and its settings in `fleet identity-provider show`. Keys still work.",
        )
