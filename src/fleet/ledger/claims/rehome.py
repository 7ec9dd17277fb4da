"""Moves charges that the cluster pays to the active claim of their namespace.

Such charges arise when a claim is granted during an admission or a move.
"""

from sqlalchemy import Connection

from fleet.ledger.capacity.release import Credits
from fleet.ledger.claims import claim_charges
from fleet.ledger.claims.claim_charges import PAID_BY_CLUSTER
from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql, amounts_of, each
from fleet.ledger.records import events
from fleet.ledger.records.control_plane import leases
from fleet.model.access.actor import FLEET
from fleet.model.capacity.resources import Amounts

BATCH = 100
BATCHES_MAX = 1000

CLAIMS = Sql(f"""
    SELECT DISTINCT k.uuid, k.namespace FROM namespace_claims k JOIN charges ch ON ch.namespace = k.namespace
    WHERE k.active_namespace IS NOT NULL AND k.folded = 0 AND k.expires_at > {{now}}
        AND ch.role = 'primary' AND {PAID_BY_CLUSTER}
    ORDER BY k.uuid
""")
CHARGES = Sql(f"""
    SELECT id FROM charges WHERE namespace = :namespace AND role = 'primary' AND {PAID_BY_CLUSTER}
    ORDER BY id [LIMIT :limit]
""")
# By id, so that no other row is locked. The payer is checked again under the lock.
_BY_ID = f"WHERE id IN :ids AND {PAID_BY_CLUSTER}"
LOCK = Sql(f"""
    SELECT id, {each("# + ahead_# AS #")}, exclusive_cpus, exclusive_memory_mb
    FROM charges {_BY_ID} ORDER BY id {{for_update}}
""")
SET_PAYER = Sql(f"UPDATE charges SET payer = :uuid {_BY_ID}")


def rehome(db: Database, lease: leases.LeaderLease, uuid: str, namespace: str) -> int:
    """Move the charges to one claim, in batches. Return their number."""

    def move(conn: Connection) -> int:
        rows = LOCK.all(conn, ids=CHARGES.scalars(conn, namespace=namespace, limit=BATCH))
        amounts = sum(map(amounts_of, rows), Amounts())
        exclusive = sum((amounts_of(row, "exclusive_") for row in rows), Amounts())
        if not rows or (claim := claim_charges.charge(conn, uuid, amounts, exclusive)) is None:
            return 0
        SET_PAYER.run(conn, ids=[row["id"] for row in rows], uuid=uuid)
        payload = {"claim": uuid, "charges": len(rows), "cpus": amounts.cpus, "memory_mb": amounts.memory_mb}
        events.record(conn, "namespace", namespace, "charges given to the namespace claim", payload, by=FLEET)
        claim_charges.update_overage(conn, claim, before=-amounts)
        # A shortfall needs no event here: the same pass corrects the cluster's counters, and records that.
        Credits(conn, "").to_payer(None, amounts)
        return len(rows)

    return leases.in_batches(db, lease, move, BATCH, BATCHES_MAX)
