"""Granting and changing claims: granted capacity exists, even under concurrent requests."""

from __future__ import annotations

import uuid
from typing import Any

import pytest

from fleet.ledger.claims import claim_grants
from fleet.ledger.claims.claim_grants import ClaimRefused, Granted
from fleet.ledger.db.database import Database
from fleet.ledger.records.access import namespaces
from fleet.model.access.actor import FLEET
from fleet.model.capacity.admission import Admitted
from fleet.model.capacity.resources import Amounts
from tests.support.ledger import claim_setup, fleet_setup
from tests.support.ledger.claim_setup import code, grant, granted
from tests.support.ledger.fleet_setup import NAMESPACE, ask
from tests.support.races import race_runner
from tests.support.races.race_runner import Job, Pause, Threads, until_known
from tests.support.scale.sizes import sized

ROUNDS = sized(6, soak=20)


def test_namespace_has_one_claim(db: Database) -> None:
    fleet_setup.node(db, cpus=8)
    granted(db, NAMESPACE, 2, 0, 0)

    assert code(grant(db, NAMESPACE, 2, 0, 0)) == "claim_exists"
    assert fleet_setup.cluster(db)["claimed_cpus"] == 2
    fleet_setup.assert_exact(db)


def test_new_claim_replaces_expired_claim_and_takes_over_charges(db: Database) -> None:
    node_id = fleet_setup.node(db, cpus=8)
    with claim_setup.long_ago(db):
        first = granted(db, NAMESPACE, 6, 100, 0)
        instance = fleet_setup.admitted(db, ask(node_id, cpus=3))
    assert fleet_setup.claim_row(db, first.uuid)["used_cpus"] == 3

    again = granted(db, NAMESPACE, 8, 100, 0)

    assert again.used.cpus == 3
    assert fleet_setup.unclaimed(db)[0] == 0
    fleet_setup.assert_exact(db)
    fleet_setup.delete(db, instance)
    assert fleet_setup.claim_row(db, again.uuid)["used_cpus"] == 0
    fleet_setup.assert_exact(db)


def test_grant_is_refused_without_counting_node(db: Database) -> None:
    namespaces.ensure(db, NAMESPACE)

    assert grant(db, NAMESPACE, 0, 0, 0) == ClaimRefused("no_schedulable_nodes")
    assert fleet_setup.rows(db, "SELECT uuid FROM namespace_claims") == []


def test_unlimited_dimension_is_not_checked(db: Database) -> None:
    node_id = fleet_setup.node(db, cpus=8)
    fleet_setup.execute(db, "UPDATE scheduler_node_capacity SET limit_cpus = NULL WHERE node_id = :i", i=node_id)
    fleet_setup.execute(db, "UPDATE cluster_capacity SET unlimited_cpus = 1, total_cpus = 0")

    granted(db, NAMESPACE, 1000, 10, 10)
    namespaces.ensure(db, "other")
    refused = grant(db, "other", 1000, fleet_setup.PLENTY, 0)
    assert isinstance(refused, ClaimRefused)
    assert (refused.figures[0].limit, refused.figures[0].exceeded) == (None, False)
    assert [figure.dimension for figure in refused.figures if figure.exceeded] == ["memory_mb"]
    fleet_setup.assert_exact(db)


def test_claim_below_namespace_usage_is_overdrawn_until_it_grows(db: Database) -> None:
    node_id = fleet_setup.node(db, cpus=10)
    fleet_setup.admitted(db, ask(node_id, cpus=6))

    claim = granted(db, NAMESPACE, 4, 100, 0)
    assert fleet_setup.cluster(db)["overage_cpus"] == 2
    fleet_setup.assert_exact(db)
    # 4 claimed and 2 overdrawn leave 4.
    namespaces.ensure(db, "other")
    refused = grant(db, "other", 5, 0, 0)
    assert isinstance(refused, ClaimRefused)
    figure = refused.figures[0]
    assert (refused.code, figure.limit, figure.used, figure.requested) == ("claim_capacity", 6, 2, 5)
    assert (figure.exceeded, figure.shortfall) == (True, 1)
    granted(db, "other", 4, 0, 0)

    # The overage is already counted: growing into it needs no further capacity.
    assert code(claim_grants.change(db, claim.uuid, {"cpus": 6}, by=FLEET)) == "granted"
    assert fleet_setup.cluster(db)["overage_cpus"] == 0
    assert code(claim_grants.change(db, claim.uuid, {"cpus": 7}, by=FLEET)) == "claim_capacity"
    fleet_setup.assert_exact(db)


def test_new_claim_takes_over_prepaid_growth_of_move(db: Database) -> None:
    here, there = fleet_setup.node(db, cpus=8), fleet_setup.node(db, cpus=8)
    instance = fleet_setup.admitted(db, ask(here, cpus=2))
    fleet_setup.settle(db, instance)
    grown = ask(there, cpus=5, instance_uuid=instance, held=Amounts(2, 1, 0, 1))
    assert isinstance(fleet_setup.begin(db, grown), Admitted)
    assert fleet_setup.unclaimed(db)[0] == 5

    assert granted(db, NAMESPACE, 8, 100, 0).used.cpus == 5
    assert fleet_setup.unclaimed(db)[0] == 0
    fleet_setup.assert_exact(db)


@pytest.mark.parametrize(
    ("limits", "refused"),
    [({"cpus": 11, "memory_mb": 10}, "claim_capacity"), ({"cpus": 6, "memory_mb": 1}, "claim_below_usage")],
)
def test_refused_dimension_leaves_other_dimension_unchanged(db: Database, limits: dict[str, int], refused: str) -> None:
    node_id = fleet_setup.node(db, cpus=10)
    claim = granted(db, NAMESPACE, 4, 20, 5)
    fleet_setup.admitted(db, ask(node_id, memory_mb=8))
    before = fleet_setup.claim_row(db, claim.uuid), fleet_setup.cluster(db)

    assert code(claim_grants.change(db, claim.uuid, limits, by=FLEET)) == refused
    assert (fleet_setup.claim_row(db, claim.uuid), fleet_setup.cluster(db)) == before
    both = claim_grants.change(db, claim.uuid, {"cpus": 10, "memory_mb": 8}, by=FLEET)
    assert isinstance(both, Granted)
    assert both.limits == Amounts(10, 8, 5)
    fleet_setup.assert_exact(db)


def test_claim_can_be_extended_and_shrunk_without_nodes(db: Database) -> None:
    fleet_setup.node(db, cpus=10)
    claim = granted(db, NAMESPACE, 4, 20, 5)
    fleet_setup.execute(db, "UPDATE scheduler_node_capacity SET counted = 0")
    fleet_setup.execute(
        db, "UPDATE cluster_capacity SET counted_nodes = 0, total_cpus = 0, total_memory_mb = 0, total_disk_gb = 0"
    )

    later = claim_grants.change(db, claim.uuid, {}, 7200, by=FLEET)
    assert isinstance(later, Granted)
    assert later.expires_at_us > claim.expires_at_us
    assert code(claim_grants.change(db, claim.uuid, {"cpus": 3}, by=FLEET)) == "granted"
    assert code(claim_grants.change(db, claim.uuid, {"cpus": 4}, by=FLEET)) == "no_schedulable_nodes"
    fleet_setup.assert_exact(db)


def test_overdrawn_dimension_does_not_block_change_of_another(db: Database) -> None:
    node_id = fleet_setup.node(db, cpus=10)
    claim = granted(db, NAMESPACE, 4, 20, 5)
    fleet_setup.admitted(db, ask(node_id, cpus=6))

    assert code(claim_grants.change(db, claim.uuid, {"memory_mb": 10}, by=FLEET)) == "granted"
    assert code(claim_grants.change(db, claim.uuid, {"cpus": 3}, by=FLEET)) == "claim_below_usage"
    assert fleet_setup.cluster(db)["overage_cpus"] == 2
    fleet_setup.assert_exact(db)


def test_unknown_claim_is_not_found(db: Database) -> None:
    assert claim_grants.change(db, str(uuid.uuid4()), {"cpus": 1}, by=FLEET) == ClaimRefused("not_found")


# --- races -------------------------------------------------------------------------------------------------------


def granting(db: Database, pause: Pause, namespace: str, cpus: int) -> str:
    """Retry the grant: with many writers on one SQLite file, a lock wait can time out."""
    until_known(lambda: namespaces.ensure(db, namespace))
    return until_known(lambda: code(grant(db, namespace, cpus, 100, 0)))


def deleting(db: Database, pause: Pause, instance: str) -> str:
    return until_known(lambda: type(fleet_setup.delete(db, instance)).__name__)


def creating(db: Database, pause: Pause, namespace: str, node_id: int) -> str:
    wanted = ask(node_id, namespace=namespace)
    return until_known(lambda: type(race_runner.until_decided(db, pause, race_runner.guarded, wanted)).__name__)


def either(db: Database, pause: Pause, job: Job, *arguments: Any) -> str:
    return str(job(db, pause, *arguments))


def test_one_of_two_concurrent_grants_to_namespace_wins(db: Database, db_url: str) -> None:
    node_id = fleet_setup.node(db, cpus=1000)
    with Threads(db_url, 2) as crew:
        for round_ in range(ROUNDS):
            namespace = f"tenant-{round_}"
            fleet_setup.admitted(db, ask(node_id, namespace=namespace))
            assert sorted(crew.run(granting, [(namespace, 2)] * 2)) == ["claim_exists", "granted"]
    assert fleet_setup.cluster(db)["claimed_cpus"] == 2 * ROUNDS
    fleet_setup.assert_exact(db)


def test_twenty_concurrent_grants_succeed_up_to_capacity(db: Database, db_url: str) -> None:
    fleet_setup.node(db, cpus=10)
    with Threads(db_url, 20) as crew:
        answers = crew.run(granting, [(f"tenant-{number}", 2) for number in range(20)])
    assert sorted(answers) == ["claim_capacity"] * 15 + ["granted"] * 5
    assert fleet_setup.cluster(db)["claimed_cpus"] == 10
    fleet_setup.assert_exact(db)


def test_creates_and_deletes_racing_with_grant_are_paid_once(db: Database, db_url: str) -> None:
    node_id = fleet_setup.node(db, cpus=1000)
    with Threads(db_url, 5) as crew:
        for round_ in range(ROUNDS):
            namespace = f"tenant-{round_}"
            first, _ = (fleet_setup.admitted(db, ask(node_id, namespace=namespace)) for _ in range(2))
            jobs = [(granting, namespace, 8), (deleting, first), *[(creating, namespace, node_id)] * 3]
            assert crew.run(either, jobs) == ["granted", "Released", *["Admitted"] * 3]
            fleet_setup.assert_exact(db)
