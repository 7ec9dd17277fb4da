"""How much more a namespace may use. This is read without locks, for display; the guards decide."""

from collections.abc import Mapping
from dataclasses import dataclass, replace

from fleet.ledger.capacity import cluster
from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql, each

READ = Sql(f"""
    SELECT k.*, {cluster.UNUSED}, n.uuid AS claim, {each("n.limit_#, n.used_#")} FROM cluster_capacity k
    LEFT JOIN namespace_claims n ON n.active_namespace = :namespace AND n.expires_at > {{now}} WHERE k.id = 1
""")


@dataclass(frozen=True, slots=True)
class PayerHeadroom:
    claim: str | None  # None: the cluster pays
    side: cluster.Headroom  # of the payer; an advisory claim is unlimited
    unclaimed: cluster.Headroom
    idle: Mapping[str, int]  # what claims reserve and do not use


def headroom_of(db: Database, namespace: str, *, claim_hard: bool) -> PayerHeadroom:
    row = cluster.require(READ.first(db, namespace=namespace))
    unclaimed = cluster.unclaimed(row)
    payer = cluster.headroom(row) if row["claim"] else unclaimed
    if row["claim"] and not claim_hard:
        payer = replace(payer, limit=dict.fromkeys(payer.limit))
    return PayerHeadroom(row["claim"], payer, unclaimed, cluster.by_dimension(row, "claims_unused"))
