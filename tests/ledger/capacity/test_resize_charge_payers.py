"""The payer of growth in place: the recorded payer, or the cluster if the claim has expired."""

from __future__ import annotations

from typing import Any

import pytest

from fleet.ledger.capacity import charges
from fleet.ledger.checks.reconcile import reconcile
from fleet.ledger.db.database import Database
from fleet.ledger.records.control_plane import leases
from fleet.model.capacity.admission import Admitted, Stage
from tests.support.ledger import claim_setup, fleet_setup
from tests.support.ledger.fleet_setup import PLAIN, grow
from tests.support.ledger.growth_setup import over, placed, to

CLAIMED = "claimed"


@pytest.mark.parametrize("mode", ["advisory", "hard"])
def test_active_claim_pays_increase(db: Database, mode: str) -> None:
    node_id = fleet_setup.node(db, cpus=20)
    claim = fleet_setup.claim(db, limit=(4, 40, 4), namespace=CLAIMED)
    how: dict[str, Any] = {"namespace": CLAIMED, "claim_hard": mode == "hard"}
    instance = placed(db, node_id, cpus=2, memory_mb=10, **how)

    outcome = grow(db, to(node_id, instance, cpus=4, memory_mb=40, **how))
    assert outcome == Admitted(node_id, payer=claim)
    over_it = grow(db, to(node_id, instance, cpus=7, memory_mb=5, **how))
    if mode == "hard":
        assert over(over_it) == (Stage.CLAIM, [("cpus", 4, 4, 3)])
        assert fleet_setup.claim_row(db, claim)["used_cpus"] == 4
    else:
        assert isinstance(over_it, Admitted)
        assert [(item.dimension, item.used, item.requested) for item in over_it.over_claim] == [("cpus", 4, 3)]
        assert fleet_setup.cluster(db)["overage_cpus"] == 3
        assert len(fleet_setup.events_of(db, "placement admitted over namespace capacity claim")) == 2
    assert fleet_setup.unclaimed(db) == (0, 0, 0)
    fleet_setup.assert_exact(db)
    fleet_setup.delete(db, instance)
    assert fleet_setup.claim_row(db, claim)["used_cpus"] == fleet_setup.cluster(db)["overage_cpus"] == 0
    fleet_setup.assert_exact(db)


def test_hard_claim_checks_only_growing_dimensions(db: Database) -> None:
    node_id = fleet_setup.node(db, cpus=20)
    claim = fleet_setup.claim(db, limit=(4, 40, 4), namespace=CLAIMED)
    instance = placed(db, node_id, cpus=6, memory_mb=10, namespace=CLAIMED)
    hard: dict[str, Any] = {"namespace": CLAIMED, "claim_hard": True}

    assert isinstance(grow(db, to(node_id, instance, cpus=6, memory_mb=20, **hard)), Admitted)
    assert isinstance(grow(db, to(node_id, instance, cpus=5, memory_mb=30, **hard)), Admitted)
    row = fleet_setup.claim_row(db, claim)
    assert (row["used_cpus"], row["used_memory_mb"], fleet_setup.cluster(db)["overage_cpus"]) == (5, 30, 1)
    assert over(grow(db, to(node_id, instance, cpus=5, memory_mb=50, **hard))) == (
        Stage.CLAIM,
        [("memory_mb", 40, 30, 20)],
    )
    fleet_setup.assert_exact(db)


@pytest.mark.parametrize("folded", [False, True])
def test_cluster_pays_growth_after_claim_expiry(db: Database, lease: leases.LeaderLease, *, folded: bool) -> None:
    node_id = fleet_setup.node(db, cpus=20)
    with claim_setup.long_ago(db):
        claim = fleet_setup.claim(db, limit=(4, 40, 4), namespace=CLAIMED)
        instance = placed(db, node_id, settled=False, cpus=6, memory_mb=10, namespace=CLAIMED)
        stays = placed(db, node_id, settled=False, cpus=1, namespace=CLAIMED)
    assert fleet_setup.settle(db, instance)
    assert fleet_setup.settle(db, stays)
    assert fleet_setup.claim_row(db, claim)["used_cpus"] == 7
    if folded:
        assert reconcile(db, lease, PLAIN).claims_expired == 1

    outcome = grow(db, to(node_id, instance, cpus=8, memory_mb=5, namespace=CLAIMED, claim_hard=True))
    assert outcome == Admitted(node_id, payer=None)
    assert charges.of_instance(db, instance)[0].payer is None
    assert fleet_setup.claim_row(db, claim)["used_cpus"] == (0 if folded else 1)
    assert fleet_setup.unclaimed(db) == ((9, 6, 0) if folded else (8, 5, 0))
    assert fleet_setup.cluster(db)["overage_cpus"] == 0
    fleet_setup.assert_exact(db)
    reconcile(db, lease, PLAIN)
    fleet_setup.delete(db, instance)
    fleet_setup.delete(db, stays)
    assert fleet_setup.unclaimed(db) == (0, 0, 0)
    fleet_setup.assert_exact(db)


def test_shrink_after_claim_expiry_credits_current_payer(db: Database) -> None:
    node_id = fleet_setup.node(db, cpus=20)
    with claim_setup.long_ago(db):
        claim = fleet_setup.claim(db, limit=(4, 40, 4), namespace=CLAIMED)
        instance = placed(db, node_id, settled=False, cpus=6, namespace=CLAIMED)
    assert fleet_setup.settle(db, instance)
    assert fleet_setup.claim_row(db, claim)["used_cpus"] == 6

    assert isinstance(grow(db, to(node_id, instance, cpus=5, namespace=CLAIMED)), Admitted)
    assert (fleet_setup.claim_row(db, claim)["used_cpus"], fleet_setup.cluster(db)["overage_cpus"]) == (5, 1)
    assert fleet_setup.unclaimed(db) == (0, 0, 0)
    fleet_setup.assert_exact(db)


def test_recorded_payer_pays_until_pass_rehomes_charge(db: Database, lease: leases.LeaderLease) -> None:
    node_id = fleet_setup.node(db, cpus=20)
    instance = placed(db, node_id, cpus=2, namespace=CLAIMED)
    claim = fleet_setup.claim(db, limit=(8, 80, 8), namespace=CLAIMED)

    assert grow(db, to(node_id, instance, cpus=3, namespace=CLAIMED)) == Admitted(node_id, payer=None)
    assert fleet_setup.unclaimed(db)[0] == 3
    fleet_setup.assert_exact(db)
    assert reconcile(db, lease, PLAIN).charges_rehomed == 1
    assert grow(db, to(node_id, instance, cpus=4, namespace=CLAIMED)) == Admitted(node_id, payer=claim)
    assert (fleet_setup.claim_row(db, claim)["used_cpus"], fleet_setup.unclaimed(db)[0]) == (4, 0)
    fleet_setup.assert_exact(db)
