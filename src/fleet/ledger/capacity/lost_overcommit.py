"""The guard for the overcommit that locked memory loses. It runs after the charges are written.

The loss lowers the cluster's total. Unclaimed memory covers it, and where that is used up, the unused memory of the
namespace's own claim. Unclaimed memory is then negative: the cluster has a deficit.
No row says which claim has caused it.

| a growth under a hard claim | is refused if |
|---|---|
| takes memory | the claim's unused memory would cover neither the deficit nor the loss of its namespace |
| adds to the deficit | the first rule would then hold back more of another claim |
"""

from collections import defaultdict
from collections.abc import Mapping

from sqlalchemy import Connection

from fleet.ledger.capacity import cluster, payer
from fleet.ledger.capacity.one_admission import Admission, Payment
from fleet.ledger.capacity.release import LOCK_CLUSTER
from fleet.ledger.claims import claim_charges, resource_limits
from fleet.ledger.db.statements import Sql
from fleet.ledger.plan import GuardRefused, Rollback
from fleet.ledger.records.control_plane import cluster_config
from fleet.model.capacity.admission import Refused, Stage
from fleet.model.capacity.capacity import lost_overcommit_mb
from fleet.model.capacity.payer import other_claims_figure, overcommit_figure
from fleet.model.capacity.resources import LOCKED_MEMORY, Amounts

READ_CLUSTER = Sql("SELECT * FROM cluster_capacity WHERE id = 1")


def check(conn: Connection, paid: Mapping[Admission, Payment]) -> None:
    lost_mb = sum(admission.supplied.lost_for_good.memory_mb for admission in paid)
    if not lost_mb and not _by_claim(paid):
        return
    # Without a loss of its own, a growth races only with its namespace, and it holds the lock of that claim.
    row = cluster.require((LOCK_CLUSTER if lost_mb else READ_CLUSTER).first(conn))
    unclaimed_mb = cluster.unclaimed(row).left["memory_mb"]
    if unclaimed_mb is None:
        return
    # A move gets back on its source what it has locked there.
    unclaimed_mb += sum(max(0, admission.supplied.lost.memory_mb) for admission in paid) - lost_mb
    lost = lost_without_claim(paid)
    if unclaimed_mb < 0 and lost.memory_mb:
        raise GuardRefused(Stage.CLUSTER, requested=payer.paid_by_cluster(paid) + lost)
    check_claims(conn, paid, unclaimed_mb)


def lost_without_claim(paid: Mapping[Admission, Payment]) -> Amounts:
    unclaimed = (admission for admission, payment in paid.items() if payment.claim is None)
    return sum((admission.supplied.lost_for_good for admission in unclaimed), Amounts())


def check_claims(conn: Connection, paid: Mapping[Admission, Payment], unclaimed_mb: int) -> None:
    """`unclaimed_mb` is what the growths leave."""
    if unclaimed_mb >= 0:
        return
    added_loss_mb = sum(admission.supplied.lost_for_good.memory_mb for admission in paid)
    for uuid, admissions in _by_claim(paid).items():
        claim = claim_charges.READ.one(conn, uuid=uuid)
        ratio = cluster_config.load(conn).ram_overcommit_ratio
        locked_mb = resource_limits.held(conn, claim["namespace"])[LOCKED_MEMORY]
        taken = sum((admission.growth.paid + admission.supplied.lost_for_good for admission in admissions), Amounts())
        figure = overcommit_figure(
            limit_mb=claim["limit_memory_mb"],
            used_mb=claim["used_memory_mb"],
            lost_mb=lost_overcommit_mb(locked_mb, ratio),
            unclaimed_mb=unclaimed_mb,
            requested_mb=taken.memory_mb,
        )
        if not figure.exceeded and added_loss_mb and admissions[0].is_claim_hard:
            figure = other_claims_figure(
                added_loss_mb=added_loss_mb,
                unclaimed_mb=unclaimed_mb,
                lost_by_other_mb=lost_overcommit_mb(
                    resource_limits.most_locked_by_other_mb(conn, claim["namespace"]), ratio
                ),
            )
        if figure.exceeded:
            raise Rollback(Refused(admissions[0].growth.node_id, Stage.CLUSTER, (figure,)))


def _by_claim(paid: Mapping[Admission, Payment]) -> dict[str, list[Admission]]:
    """Return the growths that lock memory under a claim, or take memory from a hard claim."""
    by_claim = defaultdict(list)
    for admission, payment in paid.items():
        if payment.claim is None:
            continue
        fills_hard_claim = admission.is_claim_hard and admission.growth.paid.memory_mb > 0
        if fills_hard_claim or admission.supplied.lost_for_good.memory_mb:
            by_claim[payment.claim].append(admission)
    return by_claim
