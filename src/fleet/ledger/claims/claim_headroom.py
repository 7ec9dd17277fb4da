"""How much more a namespace may use. This is read without locks, for display; the guards decide."""

from collections.abc import Mapping
from dataclasses import dataclass, replace

from fleet.ledger.capacity import cluster, failure_reserve
from fleet.ledger.claims import quotas
from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql, each
from fleet.model.cluster_config import ClusterConfig
from fleet.model.disks import DEFAULT_POOL
from fleet.model.resources import CORES, HUGE_PAGES, Amounts, DimensionFigure

READ = Sql(f"""
    SELECT k.*, {cluster.UNUSED}, n.uuid AS claim, n.limit_resources, {each("n.limit_#, n.used_#")},
        n.exclusive_cpus, n.exclusive_memory_mb
    FROM cluster_capacity k
    LEFT JOIN namespace_claims n ON n.active_namespace = :namespace AND n.expires_at > {{now}} WHERE k.id = 1
""")


@dataclass(frozen=True, slots=True)
class PayerHeadroom:
    claim: str | None  # None: the cluster pays
    side: cluster.Headroom  # of the payer; an advisory claim is unlimited
    unclaimed: cluster.Headroom
    idle: Mapping[str, int]  # what claims reserve and do not use
    quota_limits: Mapping[str, int]  # empty for an advisory claim
    quota_use: Mapping[str, int]

    def figures(
        self, amounts: Amounts, resources: Mapping[str, int], *, grows: bool = False
    ) -> tuple[DimensionFigure, ...]:
        """Compare an increase with the payer and its quotas. In a resize, amounts and resources may be negative."""
        exclusive = Amounts(cpus=resources.get(CORES, 0), memory_mb=resources.get(HUGE_PAGES, 0))
        amounts = (amounts if self.claim is None else amounts + exclusive).floored()
        grows = grows or exclusive != Amounts()
        return self.side.figures(amounts, grows=grows) + quotas.figures(self.quota_limits, self.quota_use, resources)


def headroom_of(db: Database, namespace: str, config: ClusterConfig, root_pool: str = DEFAULT_POOL) -> PayerHeadroom:
    row = cluster.require(READ.first(db, namespace=namespace))
    unclaimed = cluster.unclaimed(row)
    if config.survive == "node":
        limits = dict(unclaimed.limit)
        for name, left in failure_reserve.read(db, config.node_metrics_max_age_seconds).beside_claims(row).items():
            limits[name] = min(limit for limit in (limits[name], unclaimed.used[name] + left) if limit is not None)
        unclaimed = replace(unclaimed, limit=limits)
    payer = cluster.headroom(row) if row["claim"] else unclaimed
    if row["claim"] and config.claim_enforcement != "hard":
        payer = replace(payer, limit=dict.fromkeys(payer.limit))
    quota_limits = quotas.hard_limits_of(row, root_pool) if row["claim"] and config.claim_enforcement == "hard" else {}
    return PayerHeadroom(
        claim=row["claim"],
        side=payer,
        unclaimed=unclaimed,
        idle=cluster.by_dimension(row, "claims_unused"),
        quota_limits=quota_limits,
        quota_use=quotas.use(db, namespace, quota_limits),
    )
