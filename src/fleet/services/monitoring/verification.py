"""The reconciler's periodic verification of the ledger, which `GET /admin/resources` reports."""

from dataclasses import asdict
from typing import Any, Final

from fleet.ledger.capacity.cluster import now_us
from fleet.ledger.checks import reconcile_history
from fleet.ledger.checks.verify import verify
from fleet.ledger.db.database import Database
from fleet.ledger.records.control_plane import leases, summaries
from fleet.ledger.records.control_plane.summaries import Subject, Summary

DIFFERENCES_KEPT_MAX: Final = 20


def last(db: Database) -> Summary | None:
    """Its body has `count` and the first `differences`. None: no reconciler has verified the ledger."""
    return summaries.get(db, Subject.VERIFICATION)


def now(db: Database) -> Summary:
    return Summary(_differences(db), now_us(db), 0.0)


def store_if_due(db: Database, lease: leases.LeaderLease, interval_seconds: int) -> None:
    """Verify after the interval, or earlier if a pass may have corrected what the last verification found."""
    previous = last(db)
    if previous is not None and previous.age_seconds < interval_seconds:
        last_pass = reconcile_history.last(db) if previous.body["count"] else None
        if last_pass is None or last_pass.at_us <= previous.updated_at_us:
            return
    leases.under_lease(db, lease, summaries.store, Subject.VERIFICATION, _differences(db))


def _differences(db: Database) -> dict[str, Any]:
    differences = verify(db).differences
    kept = [asdict(difference) for difference in differences[:DIFFERENCES_KEPT_MAX]]
    return {"count": len(differences), "differences": kept}
