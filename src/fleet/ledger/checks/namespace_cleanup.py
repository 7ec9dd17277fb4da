"""The hard end of deleted namespaces: a while after the deletion their claims go, and what those held returns.

A claim that outlived its namespace would hold capacity that nothing can ever release. The namespace's row stays: its
name is never another's. One claim a transaction, each under the leader's number; a list that cannot be read raises, and
is never taken for an empty one. A claim that cannot be deleted is told, and keeps none of the others.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple

from sqlalchemy import Connection

from fleet.ledger.claims import claim_charges
from fleet.ledger.db.database import Database
from fleet.ledger.db.row_by_row import Stuck, work_on_each
from fleet.ledger.db.statements import Sql
from fleet.ledger.records import leases

BATCH = 500
BY = "reconciler"

LEFT = Sql("""
    SELECT k.uuid, k.namespace FROM namespace_claims k JOIN namespaces n ON n.name = k.namespace
    WHERE n.deleted_at <= {now} - :delay_us ORDER BY k.uuid LIMIT :batch
""")


class Claim(NamedTuple):
    """A claim that its namespace left."""

    uuid: str
    namespace: str


@dataclass(frozen=True, slots=True)
class Cleaned:
    """How many claims went, and which could not."""

    gone: int = 0
    stuck: tuple[Stuck[Claim], ...] = ()


def clean(db: Database, lease: leases.Lease, delay_seconds: int) -> Cleaned:
    """Delete the claims of namespaces deleted so long ago. What is left comes with the next call.

    Raises:
        leases.LeaseLost: another leads now.
        DatabaseUnavailable: nothing is known about what is left.
    """
    with db.read() as conn:
        rows = LEFT.run(conn, delay_us=delay_seconds * 1_000_000, batch=BATCH)
        found = [Claim(str(row.uuid), str(row.namespace)) for row in rows]
    worked = work_on_each(found, lambda claim: _delete(db, lease, claim.uuid))
    return Cleaned(sum(worked.done), worked.stuck)


def _delete(db: Database, lease: leases.Lease, uuid: str) -> bool:
    def work(conn: Connection) -> bool:
        leases.check(conn, lease)
        return claim_charges.delete(conn, uuid, by=BY) is not None

    return db.unit(work)
