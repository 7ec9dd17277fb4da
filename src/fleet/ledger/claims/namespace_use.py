"""What namespaces use. Only claims have counters, so this sums charges, as a claim would count them."""

from collections.abc import Collection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql, amounts_of, each
from fleet.ledger.records.control_plane import leases, summaries
from fleet.ledger.records.control_plane.summaries import Subject
from fleet.model.capacity.resources import CLUSTER_DIMENSIONS, EXCLUSIVE_DIMENSIONS, Amounts

SMALL_INSTANCES_MAX = 100
RENEW_SECONDS = 20.0
AGE_SECONDS_MAX = 60.0  # beyond this, no reconciler stores the sums

_SUMS = f"""
    SELECT namespace, {each("SUM(# + ahead_# + exclusive_#) AS #", EXCLUSIVE_DIMENSIONS)},
        SUM(disk_gb + ahead_disk_gb) AS disk_gb
    FROM charges"""
OF_SOME = Sql(f"""
    {_SUMS} FORCE INDEX (ix_charges_namespace_node_id)
    WHERE namespace IN :namespaces AND role = 'primary' GROUP BY namespace
""")
OF_LARGE = Sql(f"""
    {_SUMS} FORCE INDEX (PRIMARY) WHERE role = 'primary' GROUP BY namespace HAVING COUNT(*) > {SMALL_INSTANCES_MAX}
""")


def exact(db: Database, namespaces: Collection[str]) -> dict[str, Amounts]:
    """Leave out the namespaces that use nothing."""
    return {row["namespace"]: amounts_of(row) for row in OF_SOME.all(db, namespaces=namespaces)}


def recent(db: Database, namespaces: Collection[str]) -> dict[str, Amounts]:
    """Like `exact`, but with the reconciler's sums for large namespaces, so that a list does not read all charges."""
    stored = summaries.get(db, Subject.NAMESPACE_USE)
    sums = stored.body if stored is not None and stored.age_seconds <= AGE_SECONDS_MAX else {}
    of_large = {name: amounts_of(sums[name]) for name in namespaces if name in sums}
    return of_large | exact(db, [name for name in namespaces if name not in sums])


def store_large(db: Database, lease: leases.LeaderLease) -> None:
    sums = {row["namespace"]: {name: int(row[name]) for name in CLUSTER_DIMENSIONS} for row in OF_LARGE.all(db)}
    leases.under_lease(db, lease, summaries.store, Subject.NAMESPACE_USE, sums)
