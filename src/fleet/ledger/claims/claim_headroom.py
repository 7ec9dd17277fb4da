"""How much more a namespace may use. This is read without locks, for display; the guards decide."""

from fleet.ledger.capacity import cluster
from fleet.ledger.claims import resource_limits
from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql, amounts_of, each
from fleet.ledger.quotas import quota_counters
from fleet.model.capacity.payer import Claim, Payer
from fleet.model.capacity.resources import Amounts
from fleet.model.config.cluster_config import ClusterConfig

READ = Sql(f"""
    SELECT k.*, {cluster.UNUSED}, n.uuid AS claim, n.limit_resources, {each("n.limit_#, n.used_#")},
        n.exclusive_cpus, n.exclusive_memory_mb,
        EXISTS (SELECT 1 FROM namespace_quotas WHERE namespace = :namespace) AS has_quota
    FROM cluster_capacity k
    LEFT JOIN namespace_claims n ON n.active_namespace = :namespace AND n.expires_at > {{now}} WHERE k.id = 1
""")


def headroom_of(db: Database, namespace: str, config: ClusterConfig) -> Payer:
    row = cluster.require(READ.first(db, namespace=namespace))
    idle = Amounts(**cluster.by_dimension(row, "claims_unused"))
    claim = None
    if row["claim"]:
        claim = Claim(
            uuid=row["claim"],
            is_hard=config.claim_enforcement == "hard",
            limit=amounts_of(row, "limit_"),
            used=amounts_of(row, "used_"),
            exclusive=amounts_of(row, "exclusive_"),
            resource_limits=resource_limits.limits_of(row),
            held=resource_limits.held(db, namespace),
        )
        idle -= claim.idle
    return Payer(
        claim=claim,
        quota=quota_counters.find(db, namespace) if row["has_quota"] else None,
        unclaimed=cluster.unclaimed(row),
        idle_of_others=idle.as_dict(),
        ram_ratio=config.ram_overcommit_ratio,
        locked_by_other_mb=resource_limits.most_locked_by_other_mb(db, namespace) if claim and claim.is_hard else 0,
    )
