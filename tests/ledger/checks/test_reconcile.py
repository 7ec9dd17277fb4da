"""Reconciliation repairs and reports real drift, and preserves concurrent changes."""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import replace
from decimal import Decimal
from typing import Any

import pytest

from fleet.ledger.capacity.cluster import now_us
from fleet.ledger.checks import demand
from fleet.ledger.checks.reconcile import needs_pass, reconcile
from fleet.ledger.checks.verify import verify
from fleet.ledger.db import database
from fleet.ledger.db.database import Database
from fleet.ledger.nodes import node_rows, samples
from fleet.ledger.records.control_plane import leases
from fleet.ledger.records.control_plane.leases import LeaderLease, LeaseLost
from fleet.model.capacity.admission import Admitted
from fleet.model.config.cluster_config import ClusterConfig
from tests.servers import wait_until
from tests.support.databases import time_travel
from tests.support.databases.row_locks import open_transaction
from tests.support.ledger import claim_setup, fleet_setup
from tests.support.ledger.fleet_setup import PLAIN, ask

CORRECTED = "capacity counter corrected"
DRIFT = "UPDATE scheduler_node_capacity SET used_cpus = used_cpus + 3 WHERE node_id = :node_id"


def end(db: Database, lease: LeaderLease) -> None:
    """Expire the lease."""
    assert leases.renew(db, lease, 0)


# --- Drift and concurrent commits -----------------------------------------------------------------------------------


def create(db: Database, node_id: int) -> None:
    fleet_setup.admitted(db, ask(node_id, cpus=2))


def create_on_claim(db: Database, node_id: int) -> None:
    fleet_setup.admitted(db, ask(node_id, cpus=2, namespace="claimed"))


def delete(db: Database, node_id: int) -> None:
    instance = fleet_setup.rows(db, "SELECT MAX(instance_uuid) AS one FROM charges WHERE payer IS NULL")[0]["one"]
    fleet_setup.delete(db, instance)


def publish(db: Database, node_id: int) -> None:
    fleet_setup.publish(db, "n", cpus=70)


@pytest.mark.matrix
@pytest.mark.parametrize("meanwhile", [create, create_on_claim, delete, publish])
@pytest.mark.parametrize("drift", [True, False])
def test_commit_between_read_and_write_of_pass_survives(
    db: Database, lease: LeaderLease, meanwhile: Callable[[Database, int], None], *, drift: bool
) -> None:
    node_id = fleet_setup.node(db, "n", cpus=64)
    fleet_setup.claim(db, limit=(8, 80, 8), namespace="claimed")
    for _ in range(3):
        fleet_setup.admitted(db, ask(node_id, cpus=4))
    fleet_setup.admitted(db, ask(node_id, cpus=4, namespace="claimed"))
    if drift:
        fleet_setup.execute(db, DRIFT, node_id=node_id)
        fleet_setup.execute(db, "UPDATE namespace_claims SET used_cpus = used_cpus + 1")
    report = reconcile(db, lease, PLAIN, between=lambda: meanwhile(db, node_id))

    assert bool(report.corrections) is drift
    charged = fleet_setup.rows(db, "SELECT SUM(cpus) AS total FROM charges")[0]["total"]
    assert fleet_setup.used(db, node_id)[0] == charged
    fleet_setup.assert_exact(db)


def test_first_pass_repairs_and_reports_and_second_is_no_op(db: Database, lease: LeaderLease) -> None:
    node_id = fleet_setup.node(db, "n", cpus=64)
    fleet_setup.admitted(db, ask(node_id, cpus=9))
    fleet_setup.execute(db, DRIFT, node_id=node_id)

    first = reconcile(db, lease, PLAIN)
    second = reconcile(db, lease, PLAIN)

    assert [(item.figure, item.old, item.new, item.difference) for item in first.corrections] == [
        ("used_cpus", 12, 9, -3)
    ]
    assert (first.nodes, second.nodes) == (1, 1)
    assert second.corrections == ()
    (event,) = fleet_setup.events_of(db, CORRECTED)
    payload = json.loads(event["payload"])
    assert (event["object_type"], event["object_id"], event["level"]) == ("node", "n", "warning")
    assert {name: payload[name] for name in ("figure", "old", "new", "difference")} == {
        "figure": "used_cpus",
        "old": 12,
        "new": 9,
        "difference": -3,
    }


def test_every_figure_of_every_row_is_repaired(db: Database, lease: LeaderLease) -> None:
    node_id = fleet_setup.node(db, "n", cpus=64)
    fleet_setup.node(db, "uncounted", cpus=64, is_hypervisor=False)
    fleet_setup.claim(db, limit=(2, 20, 2), namespace="claimed")
    fleet_setup.admitted(db, ask(node_id, cpus=4, namespace="claimed"))
    fleet_setup.admitted(db, ask(node_id, cpus=4))
    broken = {
        "scheduler_node_capacity": ["used_cpus", "used_memory_mb", "used_disk_gb", "used_instances",
                                    "pending_memory_mb", "pending_disk_gb"],
        "namespace_claims": ["used_cpus", "used_memory_mb", "used_disk_gb"],
        "cluster_capacity": [f"{part}_{name}" for part in ("total", "unlimited", "claimed", "unclaimed_used", "overage")
                             for name in ("cpus", "memory_mb", "disk_gb")] + ["counted_nodes"],
    }  # fmt: skip
    for table, columns in broken.items():
        fleet_setup.execute(db, f"UPDATE {table} SET " + ", ".join(f"{name} = {name} + 7" for name in columns))
    assert len(verify(db).differences) > 20
    report = reconcile(db, lease, PLAIN)

    fleet_setup.assert_exact(db)
    assert len({(item.row, item.figure) for item in report.corrections}) == len(report.corrections)
    assert reconcile(db, lease, PLAIN).corrections == ()


def test_claim_correction_keeps_cluster_overage_exact(db: Database, lease: LeaderLease) -> None:
    node_id = fleet_setup.node(db, "n", cpus=64)
    fleet_setup.claim(db, limit=(2, 20, 2), namespace="claimed")
    fleet_setup.admitted(db, ask(node_id, cpus=4, namespace="claimed"))
    fleet_setup.execute(db, "UPDATE namespace_claims SET used_cpus = 9")
    report = reconcile(db, lease, PLAIN)

    assert [(item.figure, item.difference) for item in report.corrections if item.row != "cluster"] == [
        ("used_cpus", -5)
    ]
    fleet_setup.assert_exact(db)


# --- the lease ---------------------------------------------------------------------------------------------------


def test_pass_stops_writing_after_losing_lease(db: Database, lease: LeaderLease) -> None:
    node_id = fleet_setup.node(db, "n", cpus=64)
    fleet_setup.execute(db, DRIFT, node_id=node_id)

    def second_holder() -> None:
        end(db, lease)
        assert leases.acquire(db, "reconciler", "second", 60) is not None

    with pytest.raises(LeaseLost):
        reconcile(db, lease, PLAIN, between=second_holder)

    assert fleet_setup.used(db, node_id)[0] == 3
    assert fleet_setup.events_of(db, CORRECTED) == []


def test_expired_lease_blocks_writes_even_without_successor(db: Database, lease: LeaderLease) -> None:
    node_id = fleet_setup.node(db, "n", cpus=64)
    fleet_setup.execute(db, DRIFT, node_id=node_id)
    with pytest.raises(LeaseLost):
        reconcile(db, lease, PLAIN, between=lambda: end(db, lease))


def test_lease_has_one_holder_and_increasing_number(db: Database, lease: LeaderLease) -> None:
    assert leases.acquire(db, "reconciler", "other", 60) is None
    assert leases.acquire(db, "reconciler", "test", 60) is None
    assert leases.renew(db, lease, 60)
    leases.drop(db, lease)
    taken = leases.acquire(db, "reconciler", "other", 60)

    assert taken is not None
    assert taken.number == lease.number + 1
    assert not leases.renew(db, lease, 60)
    leases.drop(db, lease)
    assert leases.renew(db, taken, 60)


# --- expected demand ---------------------------------------------------------------------------------------------

DECAYING = replace(PLAIN, scheduler_demand_per_vcpu=Decimal("2.5"), scheduler_demand_decay_seconds=600)


def expected(db: Database, node_id: int) -> Decimal:
    return Decimal(str(fleet_setup.row(db, node_id)["expected_demand"]))


@pytest.mark.vectors
@pytest.mark.parametrize(
    ("age", "decay", "demand_of_four"),
    [(0, 600, 10.0), (100, 600, 8.333), (300, 600, 5.0), (600, 600, 0), (-5, 600, 10.0), (0, 0, 0)],
)
def test_shakenfist_v6_expected_demand_decays_linearly_with_charge_age(
    db: Database, lease: LeaderLease, age: int, decay: int, demand_of_four: float
) -> None:
    node_id = fleet_setup.node(db, cpus=8)
    now = now_us(db)
    with time_travel.still(db, now - age * 1_000_000):
        fleet_setup.admitted(db, ask(node_id, cpus=4))
    config = replace(DECAYING, scheduler_demand_decay_seconds=decay)
    with time_travel.still(db, now):
        demand.refresh(db, lease, config)

    assert expected(db, node_id) == Decimal(str(demand_of_four))


def test_admission_between_read_and_write_of_refresh_keeps_its_demand(
    db: Database, lease: LeaderLease, monkeypatch: pytest.MonkeyPatch
) -> None:
    node_id = fleet_setup.node(db, cpus=64)
    fleet_setup.execute(db, "UPDATE scheduler_node_capacity SET expected_demand = 7")
    check = leases.check

    def overtaken(conn: Any, held: LeaderLease) -> None:
        monkeypatch.undo()
        if not db.is_sqlite:
            # On SQLite the write transaction is already open, so nothing can interleave.
            fleet_setup.admitted(db, ask(node_id, cpus=2, demand=Decimal("5.0")))
        check(conn, held)

    monkeypatch.setattr(leases, "check", overtaken)
    assert demand.refresh(db, lease, DECAYING) == 1

    assert expected(db, node_id) == (0 if db.is_sqlite else 5)


def test_expected_demand_is_refreshed_without_event_and_never_below_zero(db: Database, lease: LeaderLease) -> None:
    nodes = [fleet_setup.node(db, cpus=8) for _ in range(3)]
    with time_travel.ago(db, 601):
        for node_id in nodes[:2]:
            fleet_setup.admitted(db, ask(node_id, cpus=2, demand=Decimal("5.0")))
    fleet_setup.execute(db, "UPDATE scheduler_node_capacity SET expected_demand = 3.3 WHERE node_id = :i", i=nodes[2])
    report = reconcile(db, lease, DECAYING)

    assert [expected(db, node_id) for node_id in nodes] == [0, 0, 0]
    assert report.demand_refreshed == 3
    assert report.corrections == ()


# --- counting nodes, expired claims ------------------------------------------------------------------------------


def test_pass_is_due_when_counting_nodes_or_limits_differ_from_totals(db: Database, lease: LeaderLease) -> None:
    assert not needs_pass(db)
    node_id = fleet_setup.node(db, "n", cpus=8)
    fleet_setup.admitted(db, ask(node_id, cpus=3))
    assert not needs_pass(db)
    with time_travel.still(db) as now:
        fleet_setup.publish(db, "n", age="899.999", cpus=8)
        assert not needs_pass(db)
    with time_travel.still(db, now + 1000):
        assert needs_pass(db), "the sample is 900 s old, and its node counts no more"
    wait_until(lambda: needs_pass(db), seconds=10, what="it is so by the clock that runs, too")
    reconcile(db, lease, PLAIN)
    assert not needs_pass(db)
    assert fleet_setup.cluster(db)["counted_nodes"] == 0
    assert fleet_setup.cluster(db)["total_cpus"] == 3
    (event,) = fleet_setup.events_of(db, "node capacity counted changed")
    assert event["object_id"] == "n"
    fleet_setup.assert_exact(db)

    fleet_setup.execute(db, "UPDATE cluster_capacity SET total_cpus = 99")
    assert needs_pass(db)


def test_pass_with_zero_decay_and_no_nodes_does_nothing(db: Database, lease: LeaderLease) -> None:
    report = reconcile(db, lease, ClusterConfig(scheduler_demand_decay_seconds=0))
    assert (report.nodes, report.corrections, report.claims_expired, report.demand_refreshed) == (0, (), 0, 0)


def test_expired_claim_is_folded_once_and_usage_moves_to_cluster(db: Database, lease: LeaderLease) -> None:
    node_id = fleet_setup.node(db, "n", cpus=64)
    with claim_setup.long_ago(db):
        claim = fleet_setup.claim(db, limit=(2, 20, 2), namespace="claimed")
        instance = fleet_setup.admitted(db, ask(node_id, cpus=5, memory_mb=7, namespace="claimed"))
        assert reconcile(db, lease, PLAIN).claims_expired == 0

    assert [reconcile(db, lease, PLAIN).claims_expired for _ in range(2)] == [1, 0]
    row, found = fleet_setup.claim_row(db, claim), fleet_setup.cluster(db)
    assert (row["coverage_state"], row["folded"], row["used_cpus"], row["active_namespace"]) == ("expired", 1, 0, None)
    assert (found["claimed_cpus"], found["unclaimed_used_cpus"], found["unclaimed_used_memory_mb"]) == (0, 5, 7)
    assert found["overage_cpus"] == 0
    charge = fleet_setup.rows(db, "SELECT payer FROM charges WHERE instance_uuid = :uuid", uuid=instance)
    assert charge == [{"payer": claim}], "charges are not rewritten"
    fleet_setup.assert_exact(db)


def test_cluster_charge_survives_concurrent_claim_fold(db: Database, lease: LeaderLease) -> None:
    node_id = fleet_setup.node(db, "n", cpus=64)
    with claim_setup.long_ago(db):
        claim = fleet_setup.claim(db, limit=(20, 20, 2), namespace="claimed")
        fleet_setup.admitted(db, ask(node_id, cpus=5, namespace="claimed"))
    assert fleet_setup.claim_row(db, claim)["used_cpus"] == 5
    outcome = fleet_setup.admit(db, ask(node_id, cpus=1, namespace="claimed"))
    assert isinstance(outcome, Admitted)
    assert outcome.payer is None
    reconcile(db, lease, PLAIN)

    assert fleet_setup.unclaimed(db)[0] == 6
    fleet_setup.assert_exact(db)


# --- locked rows -------------------------------------------------------------------------------------------------


def test_locked_row_does_not_block_other_corrections(maria: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    nodes = [fleet_setup.node(maria, name, cpus=64) for name in ("held", "second", "third")]
    for node_id in nodes:
        fleet_setup.admitted(maria, ask(node_id, cpus=2))
        fleet_setup.execute(maria, DRIFT, node_id=node_id)
    fleet_setup.execute(maria, "UPDATE scheduler_node_capacity SET expected_demand = 5")
    lease = leases.acquire(maria, "reconciler", "here", 60)
    assert lease is not None
    monkeypatch.setattr(database, "UNIT_ATTEMPTS_MAX", 1)

    with open_transaction(maria) as conn:
        node_rows.LOCK.run(conn, node_id=nodes[0])
        report = reconcile(maria, lease, PLAIN)

    assert {one.name for one in report.corrections if one.figure == "used_cpus"} == {"second", "third"}
    assert [stuck.row for stuck in report.stuck] == [f"node {nodes[0]}"]
    demands = fleet_setup.rows(maria, "SELECT expected_demand AS one FROM scheduler_node_capacity ORDER BY node_id")
    assert [int(row["one"]) for row in demands] == [5, 1, 1]
    reconcile(maria, lease, PLAIN)
    assert verify(maria).differences == ()


def test_locked_row_does_not_block_marking_other_nodes_missing(
    maria: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    nodes = [fleet_setup.node(maria, name, cpus=64) for name in ("held", "second")]
    monkeypatch.setattr(database, "UNIT_ATTEMPTS_MAX", 1)

    with open_transaction(maria) as conn:
        node_rows.LOCK.run(conn, node_id=nodes[0])
        missing = samples.mark_missing(maria, 0)

    assert missing == ["second"]
    assert samples.mark_missing(maria, 0) == ["held"]
