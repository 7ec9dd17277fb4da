"""Deletes the claims of deleted namespaces after a delay. The namespace's row stays, so its name is never reused."""

from dataclasses import dataclass
from typing import NamedTuple

from fleet.ledger.claims import claim_charges
from fleet.ledger.db.database import Database
from fleet.ledger.db.row_by_row import Stuck, work_on_each
from fleet.ledger.db.statements import Sql
from fleet.ledger.records.control_plane import leases
from fleet.model.access.actor import RECONCILER

ORPHANS = Sql("""
    SELECT k.uuid, k.namespace FROM namespace_claims k JOIN namespaces n ON n.name = k.namespace
    WHERE n.deleted_at <= {now} - :delay_us ORDER BY k.uuid LIMIT 500
""")


class OrphanedClaim(NamedTuple):
    uuid: str
    namespace: str


@dataclass(frozen=True, slots=True)
class Cleaned:
    gone: int = 0
    stuck: tuple[Stuck[OrphanedClaim], ...] = ()


def clean(db: Database, lease: leases.LeaderLease, delay_seconds: int) -> Cleaned:
    deleted, stuck = work_on_each(
        ORPHANS.load(OrphanedClaim, db, delay_us=delay_seconds * 1_000_000),
        lambda claim: leases.under_lease(db, lease, claim_charges.delete, claim.uuid, by=RECONCILER) is not None,
    )
    return Cleaned(sum(deleted), tuple(stuck))
