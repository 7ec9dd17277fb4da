"""A release credits the payer once with exactly the charged amounts, and no counter goes below zero."""

from __future__ import annotations

from collections.abc import Callable
from decimal import Decimal
from typing import Any

import pytest

from fleet.ledger.capacity.release import NothingToRelease, Released
from fleet.ledger.checks.reconcile import reconcile
from fleet.ledger.db.database import Database
from fleet.ledger.records.control_plane import leases
from fleet.model.capacity.admission import Admitted, Refused
from fleet.model.capacity.resources import Amounts
from tests.support.ledger import claim_setup, fleet_setup
from tests.support.ledger.fleet_setup import PLAIN, ask
from tests.support.races import race_runner
from tests.support.races.race_runner import Threads
from tests.support.scale.sizes import sized


def test_second_release_reports_no_charge(db: Database) -> None:
    node_id = fleet_setup.node(db, cpus=8)
    stays = fleet_setup.admitted(db, ask(node_id, cpus=2, memory_mb=10, disk_gb=1))
    to_release = fleet_setup.admitted(db, ask(node_id, cpus=3, memory_mb=20, disk_gb=2))

    first = fleet_setup.delete(db, to_release)
    assert isinstance(first, Released)
    assert [charge.amounts for charge in first.charges] == [Amounts(3, 20, 2, 1)]
    assert isinstance(fleet_setup.delete(db, to_release), NothingToRelease)
    assert isinstance(fleet_setup.delete(db, "never-there"), NothingToRelease)

    assert fleet_setup.used(db, node_id) == (2, 10, 1, 1)
    assert fleet_setup.unclaimed(db) == (2, 10, 1)
    assert set(fleet_setup.charged_to(db)) == {stays}
    fleet_setup.assert_exact(db)


def release_it(db: Database, pause: race_runner.Pause, instance: str) -> str:
    return type(fleet_setup.delete(db, instance)).__name__


@pytest.mark.slow
def test_concurrent_releases_credit_once(maria: Database, mariadb_ledger_url: str) -> None:
    node_id = fleet_setup.node(maria, cpus=100)
    claim = fleet_setup.claim(maria, limit=(50, 50, 50), namespace="claimed")
    with Threads(mariadb_ledger_url, 6) as racers:
        for round_ in range(20):
            namespace = "claimed" if round_ % 2 else fleet_setup.NAMESPACE
            instance = fleet_setup.admitted(maria, ask(node_id, namespace=namespace))
            answers = racers.run(release_it, [(instance,)] * racers.size)
            assert sorted(answers) == ["NothingToRelease"] * 5 + ["Released"]

    assert fleet_setup.used(maria, node_id) == (0, 0, 0, 0)
    assert fleet_setup.claim_row(maria, claim)["used_cpus"] == 0
    assert fleet_setup.events_of(maria, "capacity counter clamped at zero") == []
    fleet_setup.assert_exact(maria)


def test_refusal_at_any_stage_leaves_no_trace(db: Database) -> None:
    node_id = fleet_setup.node(db, "n", cpus=8)
    claim = fleet_setup.claim(db, limit=(4, 40, 4), namespace="claimed")
    over_node = ask(node_id, cpus=9, namespace="claimed")
    over_claim = ask(node_id, cpus=5, namespace="claimed", claim_hard=True)
    over_cluster = ask(node_id, cpus=5)
    before = (fleet_setup.row(db, node_id), fleet_setup.cluster(db), fleet_setup.claim_row(db, claim))
    for _ in range(sized(3, soak=50)):
        stages = [fleet_setup.admit(db, wanted) for wanted in (over_node, over_claim, over_cluster)]
        assert [str(item.failing_stage) for item in stages if isinstance(item, Refused)] == ["node", "claim", "cluster"]
    assert (fleet_setup.row(db, node_id), fleet_setup.cluster(db), fleet_setup.claim_row(db, claim)) == before
    assert fleet_setup.charged_to(db) == {}

    whole = fleet_setup.admit(db, ask(node_id, cpus=4, memory_mb=40, disk_gb=4, namespace="claimed", claim_hard=True))
    assert isinstance(whole, Admitted)
    fleet_setup.assert_exact(db)


def test_counter_underflow_is_clamped_and_reported(db: Database) -> None:
    node_id = fleet_setup.node(db, "n", cpus=8)
    instance = fleet_setup.admitted(db, ask(node_id, cpus=1, memory_mb=1024))
    fleet_setup.execute(db, "UPDATE scheduler_node_capacity SET used_memory_mb = 512")
    fleet_setup.execute(db, "UPDATE cluster_capacity SET unclaimed_used_memory_mb = 1000")
    released = fleet_setup.delete(db, instance)

    assert isinstance(released, Released)
    assert dict(released.clamped) == {f"node {node_id} used_memory_mb": 512, "cluster unclaimed_used_memory_mb": 24}
    assert fleet_setup.used(db, node_id) == (0, 0, 0, 0)
    assert fleet_setup.unclaimed(db) == (0, 0, 0)
    events = fleet_setup.events_of(db, "capacity counter clamped at zero")
    assert [event["level"] for event in events] == ["warning"] * 2
    assert "used_memory_mb" in events[0]["payload"]
    assert "512" in events[0]["payload"]
    assert f"{node_id}" in events[0]["payload"]
    fleet_setup.assert_exact(db)


def test_claim_counter_underflow_is_clamped_and_reported(db: Database) -> None:
    node_id = fleet_setup.node(db, "n", cpus=8)
    claim = fleet_setup.claim(db, limit=(4, 4096, 4), namespace="claimed")
    instance = fleet_setup.admitted(db, ask(node_id, memory_mb=1024, namespace="claimed"))
    fleet_setup.execute(db, "UPDATE namespace_claims SET used_memory_mb = 512")
    released = fleet_setup.delete(db, instance)

    assert isinstance(released, Released)
    assert dict(released.clamped) == {f"claim {claim} used_memory_mb": 512}
    assert fleet_setup.claim_row(db, claim)["used_memory_mb"] == 0
    fleet_setup.assert_exact(db)


def test_clamp_on_uncounted_node_keeps_totals_exact(db: Database) -> None:
    node_id = fleet_setup.node(db, "n", cpus=8, is_hypervisor=False)
    instance = fleet_setup.admitted(db, ask(node_id, cpus=4, enforce=False))
    fleet_setup.execute(db, "UPDATE scheduler_node_capacity SET used_cpus = 1")
    fleet_setup.execute(db, "UPDATE cluster_capacity SET total_cpus = 1")
    fleet_setup.delete(db, instance)

    assert fleet_setup.cluster(db)["total_cpus"] == 0
    fleet_setup.assert_exact(db)


@pytest.mark.parametrize("folded", [False, True])
def test_release_after_claim_expiry_credits_current_payer(db: Database, *, folded: bool) -> None:
    node_id = fleet_setup.node(db, "n", cpus=8)
    with claim_setup.long_ago(db):
        claim = fleet_setup.claim(db, limit=(2, 40, 4), namespace="claimed")
        to_release = fleet_setup.admitted(db, ask(node_id, cpus=3, namespace="claimed"))
        fleet_setup.admitted(db, ask(node_id, cpus=1, namespace="claimed"))
    assert fleet_setup.cluster(db)["overage_cpus"] == 2
    if folded:
        lease = leases.acquire(db, "reconciler", "test", 60)
        assert lease is not None
        assert reconcile(db, lease, PLAIN).claims_expired == 1
        assert fleet_setup.unclaimed(db)[0] == 4
    fleet_setup.delete(db, to_release)

    held = (fleet_setup.claim_row(db, claim)["used_cpus"], fleet_setup.unclaimed(db)[0])
    assert held == ((0, 1) if folded else (1, 0))
    assert fleet_setup.cluster(db)["overage_cpus"] == 0
    fleet_setup.assert_exact(db)


def test_expected_demand_stays_after_release(db: Database) -> None:
    node_id = fleet_setup.node(db, cpus=8)
    fleet_setup.delete(db, fleet_setup.admitted(db, ask(node_id, demand=Decimal("0.6"))))
    assert Decimal(str(fleet_setup.row(db, node_id)["expected_demand"])) == Decimal("0.6")


# --- moves -------------------------------------------------------------------------------------------------------


def moving(db: Database) -> tuple[int, int, str, Any]:
    here, there = fleet_setup.node(db, "here", cpus=8), fleet_setup.node(db, "there", cpus=8)
    instance = fleet_setup.admitted(db, ask(here, cpus=2, memory_mb=64))
    fleet_setup.settle(db, instance)
    wanted = ask(there, cpus=2, memory_mb=64, instance_uuid=instance)
    assert isinstance(fleet_setup.begin(db, wanted), Admitted)
    return here, there, instance, wanted


def test_moving_instance_is_charged_on_both_nodes_and_paid_once(db: Database) -> None:
    here, there, _, _ = moving(db)

    assert fleet_setup.used(db, here) == fleet_setup.used(db, there) == (2, 64, 0, 1)
    assert fleet_setup.unclaimed(db) == (2, 64, 0)
    fleet_setup.assert_exact(db)


@pytest.mark.parametrize(("end", "place"), [("settle", 1), ("abort", 0)])
def test_move_ends_on_one_node_and_its_repetition_finds_nothing(db: Database, end: str, place: int) -> None:
    here, there, instance, wanted = moving(db)
    ends: dict[str, Callable[[], bool]] = {
        "settle": lambda: fleet_setup.arrive(db, instance, wanted),
        "abort": lambda: fleet_setup.abort(db, instance, "no"),
    }
    assert ends[end]()
    assert not ends["settle"]()
    assert not ends["abort"]()

    expected = [(0, 0, 0, 0), (0, 0, 0, 0)]
    expected[place] = (2, 64, 0, 1)
    assert [fleet_setup.used(db, here), fleet_setup.used(db, there)] == expected
    assert fleet_setup.unclaimed(db) == (2, 64, 0)
    fleet_setup.assert_exact(db)


def test_pass_during_four_moves_keeps_both_nodes_charged(db: Database) -> None:
    there = fleet_setup.node(db, "b", cpus=100, memory_mb=40)
    here = fleet_setup.node(db, "a", cpus=100, memory_mb=40)
    fleet_setup.admitted(db, ask(there, memory_mb=8))
    movers = [fleet_setup.admitted(db, ask(here, memory_mb=8)) for _ in range(4)]
    for instance in movers:
        fleet_setup.settle(db, instance)
        assert isinstance(fleet_setup.begin(db, ask(there, memory_mb=8, instance_uuid=instance)), Admitted)
    lease = leases.acquire(db, "reconciler", "test", 60)
    assert lease is not None

    assert reconcile(db, lease, PLAIN).corrections == ()
    assert (fleet_setup.used(db, there)[1], fleet_setup.used(db, here)[1]) == (40, 32)
    assert isinstance(fleet_setup.admit(db, ask(there, memory_mb=8)), Refused)


def test_release_during_move_frees_both_nodes(db: Database) -> None:
    here, there, instance, _ = moving(db)
    fleet_setup.delete(db, instance)

    assert fleet_setup.used(db, here) == fleet_setup.used(db, there) == (0, 0, 0, 0)
    assert fleet_setup.unclaimed(db) == (0, 0, 0)
    fleet_setup.assert_exact(db)


def test_move_of_instance_that_was_released_holds_nothing(db: Database) -> None:
    here, there = fleet_setup.node(db, "here", cpus=8), fleet_setup.node(db, "there", cpus=8)
    instance = fleet_setup.admitted(db, ask(here))
    fleet_setup.delete(db, instance)
    outcome = fleet_setup.begin(db, ask(there, instance_uuid=instance))

    assert not isinstance(outcome, Admitted)
    assert fleet_setup.used(db, there) == (0, 0, 0, 0)
    fleet_setup.assert_exact(db)


@pytest.mark.system
def test_200_cycles_without_pass_leave_no_drift(db: Database) -> None:
    nodes = [fleet_setup.node(db, name, cpus=8, memory_mb=1000, disk_gb=100) for name in ("a", "b")]
    claim = fleet_setup.claim(db, limit=(4, 400, 40), namespace="claimed")
    before = [fleet_setup.used(db, node) for node in nodes], fleet_setup.unclaimed(db), fleet_setup.claim_row(db, claim)
    for cycle in range(200 if db.is_sqlite else 40):
        namespace = "claimed" if cycle % 2 else fleet_setup.NAMESPACE
        here, there = nodes if cycle % 4 < 2 else reversed(nodes)
        instance = fleet_setup.admitted(db, ask(here, cpus=3, memory_mb=30, disk_gb=3, namespace=namespace))
        again: dict[str, Any] = {
            "cpus": 3,
            "memory_mb": 30,
            "disk_gb": 3,
            "namespace": namespace,
            "instance_uuid": instance,
        }
        assert isinstance(fleet_setup.admit(db, ask(there, source=here, **again)), Admitted)
        fleet_setup.settle(db, instance)
        back = ask(here, **again)
        assert isinstance(fleet_setup.begin(db, back), Admitted)
        assert fleet_setup.arrive(db, instance, back)
        assert isinstance(fleet_setup.admit(db, ask(here, cpus=9, namespace=namespace)), Refused)
        fleet_setup.delete(db, instance)

    after = [fleet_setup.used(db, node) for node in nodes], fleet_setup.unclaimed(db), fleet_setup.claim_row(db, claim)
    assert (before[0], before[1]) == (after[0], after[1])
    assert {**before[2], "updated_at": 0} == {**after[2], "updated_at": 0}
    fleet_setup.assert_exact(db)
