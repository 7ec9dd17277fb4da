"""The guard of `SURVIVE=node`: the other nodes must keep as much free as any one node uses.

The condition spans all nodes, so no single row can guard it. A transaction writes its growth, locks the cluster's row,
and then sums the nodes. Of two concurrent growths, the second to get the lock sees both.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass

from sqlalchemy import Connection

from fleet.ledger.capacity import cluster, lost_overcommit, payer, survival_proof
from fleet.ledger.capacity.one_admission import Admission, Payment
from fleet.ledger.db.statements import Record, Source, Sql, each
from fleet.ledger.plan import Growth, Outdated, Rollback
from fleet.model.capacity.admission import Refused, Stage
from fleet.model.capacity.capacity import reserve_headroom
from fleet.model.capacity.resources import CLUSTER_DIMENSIONS, DIMENSIONS, Amounts, DimensionFigure

LOCK = Sql("SELECT id FROM cluster_capacity WHERE id = 1 {for_update}")
_FREE = "usable * {greatest}(0, COALESCE(limit_# - used_#, 0))"
_UNLIMITED_USE = "CASE WHEN limit_# IS NULL AND usable THEN used_# END"
_SUMS = f"""SUM({_FREE}) AS free_#, MAX(used_# + {_FREE}) AS largest_#, SUM(used_#) AS used_#,
    COUNT({_UNLIMITED_USE}) AS unlimited_#, SUM({_UNLIMITED_USE}) AS unlimited_used_#"""
# The LIMIT keeps MariaDB from merging the two queries, which would compute `usable` again for each sum.
SUMS = Sql(f"""
    SELECT MAX(shared) AS shared, MIN(shared) AS all_shared, {each(_SUMS, DIMENSIONS)} FROM (
        SELECT {each("limit_#, used_#", ("cpus", "memory_mb", "instances"))}, storage <> '' AS shared,
            {each("CASE WHEN storage = '' THEN #_disk_gb ELSE 0 END AS #_disk_gb", ("limit", "used"))},
            (state = 'active' AND scheduling = 'enabled' AND counted = 1 AND sample_at > {{now}} - :age_us) AS usable
        FROM scheduler_node_capacity LIMIT {2**62}) c
""")


@dataclass(frozen=True, slots=True)
class Reserve:
    headroom: Mapping[str, int]  # outside the reserve; an unlimited dimension is absent
    used: Mapping[str, int]
    has_shared_storage: bool

    def beside_claims(self, row: Record) -> dict[str, int]:
        """Return the headroom that remains if all claims fill up. `row` is from `cluster.READ`."""
        # The disks of a claim may go to shared storage, which needs no reserve.
        names = (name for name in CLUSTER_DIMENSIONS if name != "disk_gb" or not self.has_shared_storage)
        unused = cluster.by_dimension(row, "claims_unused")
        return {name: self.headroom[name] - unused[name] for name in names if name in self.headroom and unused[name]}


def read(source: Source, sample_age_max_seconds: int) -> Reserve:
    row = {key: int(value or 0) for key, value in SUMS.one(source, age_us=sample_age_max_seconds * 1_000_000).items()}
    headroom = {}
    for name in DIMENSIONS:
        sums = (row[f"{part}_{name}"] for part in ("free", "largest", "unlimited", "unlimited_used"))
        if (left := reserve_headroom(*sums)) is not None:
            headroom[name] = left
    if row["all_shared"]:
        del headroom["disk_gb"]
    return Reserve(headroom, {name: row[f"used_{name}"] for name in DIMENSIONS}, bool(row["shared"]))


def check(conn: Connection, admitted: Mapping[Admission, Payment], left_out: Collection[Growth]) -> None:
    """Raise `Rollback` unless the written growths pass both guards of `SURVIVE=node`: the sum, then the proof."""
    guards = next(admission.plan.guards for admission in admitted if admission.keeps_reserve)
    assert guards is not None
    _check_sum(conn, admitted, guards.sample_age_max_seconds)
    if guards.proof is None:
        return
    # The proof may have found room for a guest beside the tags of a plan that is left out.
    if guards.proof.is_tight and any(growth.arrival for growth in left_out):
        raise Rollback(Outdated("batch"))
    survival_proof.check(conn, guards.proof, len(admitted))


def _check_sum(conn: Connection, admitted: Mapping[Admission, Payment], sample_age_max_seconds: int) -> None:
    """A limit that falls takes headroom just as use does."""
    lost = sum((admission.supplied.lost_for_good for admission in admitted), Amounts())
    paid = sum((admission.growth.paid for admission in admitted), lost)
    if paid == Amounts():
        return
    LOCK.run(conn)
    reserve = read(conn, sample_age_max_seconds)
    node_id = next(iter(admitted)).growth.node_id
    # A resize that moves is charged on two nodes now, but only its increase lasts.
    taken = sum((admission.growth.added + admission.supplied.lost.floored() for admission in admitted), Amounts())
    twice = (taken - paid).as_dict()
    left = {name: amount + twice[name] for name, amount in reserve.headroom.items()}
    # A disk on shared storage survives its node, so it needs no reserve.
    shared = Amounts(disk_gb=sum(admission.growth.paid.disk_gb for admission in admitted if admission.node.mount))
    if over := exceeded(left, {name: reserve.used[name] - twice[name] for name in left}, paid - shared):
        raise Rollback(Refused(node_id, Stage.RESERVE, over))
    # Claims cannot use the reserve either, so the other namespaces must leave room for both.
    row = cluster.require(cluster.READ.first(conn))
    left = {name: amount + twice[name] for name, amount in reserve.beside_claims(row).items()}
    unclaimed = payer.paid_by_cluster(admitted) + lost_overcommit.lost_without_claim(admitted)
    if over := exceeded(left, cluster.unclaimed(row).used, unclaimed):
        raise Rollback(Refused(node_id, Stage.CLUSTER, over, idle=cluster.by_dimension(row, "claims_unused")))
    lost_overcommit.check_claims(conn, admitted, left.get("memory_mb", 0))


def exceeded(left: Mapping[str, int], used: Mapping[str, int], added: Amounts) -> tuple[DimensionFigure, ...]:
    """Return the dimensions that grew and are overdrawn. `left` and `used` already include `added`."""
    return tuple(
        DimensionFigure.of(name, limit=used[name] + left[name], used=used[name] - amount, requested=amount)
        for name, amount in added.as_dict().items()
        if amount > 0 and left.get(name, 0) < 0
    )
