"""The next pass moves a cluster-paid charge to its namespace's active claim."""

from __future__ import annotations

import pytest

from fleet.ledger.checks import reconcile
from fleet.ledger.claims import rehome
from fleet.ledger.db.database import Database
from fleet.ledger.records.control_plane import leases
from fleet.model.config.cluster_config import ClusterConfig
from tests.support.databases.row_locks import Other, open_transaction
from tests.support.ledger import claim_setup, fleet_setup


def _pass(db: Database) -> reconcile.PassReport:
    lease = leases.acquire(db, "reconciler", "here", 60)
    assert lease is not None
    try:
        return reconcile.reconcile(db, lease, ClusterConfig())
    finally:
        leases.drop(db, lease)


def test_charges_from_before_claim_are_rehomed_with_their_amounts(db: Database) -> None:
    node_id = fleet_setup.node(db, cpus=64)
    for _ in range(3):
        fleet_setup.admitted(db, fleet_setup.ask(node_id, cpus=2, memory_mb=100, disk_gb=1))
    claim = fleet_setup.claim(db, limit=(4, 1000, 10))

    report = _pass(db)

    assert report.charges_rehomed == 3
    assert report.corrections == ()
    assert fleet_setup.unclaimed(db) == (0, 0, 0)
    assert fleet_setup.claim_row(db, claim)["used_cpus"] == 6
    # Two over the claim's limit: the cluster row records the overage.
    assert fleet_setup.cluster(db)["overage_cpus"] == 2
    fleet_setup.assert_exact(db)
    assert _pass(db).charges_rehomed == 0


def test_release_after_rehoming_credits_claim(db: Database) -> None:
    node_id = fleet_setup.node(db, cpus=64)
    instance = fleet_setup.admitted(db, fleet_setup.ask(node_id, cpus=2))
    claim = fleet_setup.claim(db, limit=(4, 1000, 10))
    _pass(db)

    fleet_setup.delete(db, instance)

    assert fleet_setup.claim_row(db, claim)["used_cpus"] == 0
    assert fleet_setup.unclaimed(db) == (0, 0, 0)
    fleet_setup.assert_exact(db)


@pytest.mark.parametrize("former", ["folded", "gone"])
def test_charges_that_name_former_claim_are_rehomed_too(db: Database, former: str) -> None:
    node_id = fleet_setup.node(db, cpus=64)
    with claim_setup.long_ago(db):
        ended = fleet_setup.claim(db, limit=(4, 1000, 10))
        instance = fleet_setup.admitted(db, fleet_setup.ask(node_id, cpus=2))
    assert fleet_setup.claim_row(db, ended)["used_cpus"] == 2
    assert _pass(db).claims_expired == 1
    assert fleet_setup.unclaimed(db)[0] == 2
    if former == "gone":
        fleet_setup.execute(db, "DELETE FROM namespace_claims")
    claim = fleet_setup.claim(db, limit=(4, 1000, 10))

    report = _pass(db)

    assert (report.charges_rehomed, report.corrections) == (1, ())
    assert fleet_setup.claim_row(db, claim)["used_cpus"] == 2
    assert fleet_setup.unclaimed(db) == (0, 0, 0)
    fleet_setup.assert_exact(db)
    fleet_setup.delete(db, instance)
    assert fleet_setup.claim_row(db, claim)["used_cpus"] == 0
    if former == "folded":
        assert fleet_setup.claim_row(db, ended)["used_cpus"] == 0
    fleet_setup.assert_exact(db)


def test_many_charges_are_rehomed_in_batches(db: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rehome, "BATCH", 2)
    node_id = fleet_setup.node(db, cpus=64)
    for _ in range(5):
        fleet_setup.admitted(db, fleet_setup.ask(node_id, cpus=2))
    claim = fleet_setup.claim(db, limit=(4, 1000, 10))

    assert _pass(db).charges_rehomed == 5
    assert fleet_setup.claim_row(db, claim)["used_cpus"] == 10
    fleet_setup.assert_exact(db)


def test_claim_expiring_during_rehoming_leaves_charges_with_cluster(
    db: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    node_id = fleet_setup.node(db, cpus=64)
    fleet_setup.admitted(db, fleet_setup.ask(node_id, cpus=2))
    with claim_setup.long_ago(db):
        claim = fleet_setup.claim(db, limit=(4, 1000, 10))
        # The claim expires after the charges are locked and before its own row is.
        met = claim_setup.ending_before_it_pays(monkeypatch, db, claim)
        report = _pass(db)

    assert met == [claim]
    assert report.charges_rehomed == 0
    assert fleet_setup.rows(db, "SELECT payer FROM charges") == [{"payer": None}]
    assert fleet_setup.claim_row(db, claim)["used_cpus"] == 0
    fleet_setup.assert_exact(db)


def test_rehoming_locks_no_claim_of_another_namespace(maria: Database, mariadb_ledger_url: str) -> None:
    node_id = fleet_setup.node(maria, cpus=64)
    fleet_setup.admitted(maria, fleet_setup.ask(node_id, cpus=2))
    fleet_setup.claim(maria, limit=(4, 1000, 10))
    other_claim = fleet_setup.claim(maria, limit=(1, 1, 1), namespace="other")
    with open_transaction(maria) as conn:
        conn.exec_driver_sql(f"UPDATE namespace_claims SET used_cpus = 0 WHERE uuid = '{other_claim}'")
        report = Other(mariadb_ledger_url, _pass).result()

        assert report.charges_rehomed == 1
