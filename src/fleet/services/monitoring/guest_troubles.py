"""The guests that have halted, or wait for a pool. The search reads all guests, so the reconciler stores them."""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import Final

from fleet.ledger.checks import halted_guests
from fleet.ledger.checks.halted_guests import HaltedGuest
from fleet.ledger.db.database import Database
from fleet.ledger.db.excerpt import Excerpt
from fleet.ledger.records import leases, summaries
from fleet.ledger.records.summaries import Subject
from fleet.services.monitoring.node_troubles import SHOWN_MAX

RENEW_SECONDS_MIN: Final = 5.0
RENEW_SECONDS_MAX: Final = 120.0
AGE_SECONDS_MAX: Final = 5 * RENEW_SECONDS_MAX


@dataclass(frozen=True, slots=True)
class GuestTroubles:
    latest: Sequence[HaltedGuest]  # at most `SHOWN_MAX` of each namespace
    by_namespace: Mapping[str, int]

    def seen_by(self, namespace: str | None) -> Excerpt[HaltedGuest]:
        if namespace is None:
            return Excerpt(self.latest[:SHOWN_MAX], sum(self.by_namespace.values()))
        own = [guest for guest in self.latest if guest.namespace == namespace]
        return Excerpt(own, self.by_namespace.get(namespace, 0))


def store(db: Database, lease: leases.LeaderLease) -> None:
    by_namespace = Counter[str]()
    latest = []
    for guest in halted_guests.listing(db):
        by_namespace[guest.namespace] += 1
        if by_namespace[guest.namespace] <= SHOWN_MAX:
            latest.append(asdict(guest))
    leases.fenced(db, lease, summaries.store, Subject.GUEST_TROUBLES, {"latest": latest, "by_namespace": by_namespace})


def stored(db: Database) -> GuestTroubles | None:
    """None: no reconciler has stored them recently."""
    summary = summaries.get(db, Subject.GUEST_TROUBLES)
    if summary is None or summary.age_seconds > AGE_SECONDS_MAX:
        return None
    return GuestTroubles([HaltedGuest(**guest) for guest in summary.body["latest"]], summary.body["by_namespace"])
