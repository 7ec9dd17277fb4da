"""The guests that have halted, or wait for a pool. The search reads all guests, so the reconciler stores them."""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import Any, Final

from fleet.ledger.checks import halted_guests
from fleet.ledger.checks.halted_guests import HaltedGuest
from fleet.ledger.db.database import Database
from fleet.ledger.db.excerpt import Excerpt
from fleet.ledger.records.control_plane import leases, summaries
from fleet.ledger.records.control_plane.summaries import Subject
from fleet.model.access.reach import Reach
from fleet.model.conditions.condition import CASES_MAX

OF_NAMESPACE_MIN: Final = 3
RENEW_SECONDS_MIN: Final = 5.0
RENEW_SECONDS_MAX: Final = 120.0
AGE_SECONDS_MAX: Final = 5 * RENEW_SECONDS_MAX


@dataclass(frozen=True, slots=True)
class GuestTroubles:
    latest: Sequence[HaltedGuest]  # the first `CASES_MAX`, and at least some of each namespace
    by_namespace: Mapping[str, int]

    def seen_by(self, db: Database, reach: Reach | None) -> Excerpt[HaltedGuest]:
        if reach is None:
            return Excerpt(self.latest[:CASES_MAX], sum(self.by_namespace.values()))
        total = self.by_namespace.get(reach.namespace, 0)
        if total and reach.tag is not None:  # the stored ones may all lack the tag, and the total counts those too
            tagged = halted_guests.listing(db, reach)
            return Excerpt(tagged[:CASES_MAX], len(tagged))
        return Excerpt([guest for guest in self.latest if guest.namespace == reach.namespace], total)


def store(db: Database, lease: leases.LeaderLease) -> int:
    """Return their number."""
    by_namespace = Counter[str]()
    latest: list[dict[str, Any]] = []
    for guest in halted_guests.listing(db):
        by_namespace[guest.namespace] += 1
        if len(latest) < CASES_MAX or by_namespace[guest.namespace] <= OF_NAMESPACE_MIN:
            latest.append(asdict(guest))
    leases.under_lease(
        db, lease, summaries.store, Subject.GUEST_TROUBLES, {"latest": latest, "by_namespace": by_namespace}
    )
    return by_namespace.total()


def stored(db: Database) -> GuestTroubles | None:
    """None: no reconciler has stored them recently."""
    summary = summaries.get(db, Subject.GUEST_TROUBLES)
    if summary is None or summary.age_seconds > AGE_SECONDS_MAX:
        return None
    return GuestTroubles([HaltedGuest(**guest) for guest in summary.body["latest"]], summary.body["by_namespace"])
