"""Claims in admission: the payer, overage, and the capacity left for namespaces without a claim."""

from __future__ import annotations

import pytest

from fleet.ledger.claims import claim_charges
from fleet.ledger.db.database import Database
from fleet.ledger.records import events
from fleet.model.capacity.admission import Admitted, Refused, Stage
from tests.support.databases.row_locks import Other, open_transaction
from tests.support.ledger import claim_setup, fleet_setup, move_setup
from tests.support.ledger.fleet_setup import NAMESPACE, ask

OVER_CLAIM = "placement admitted over namespace capacity claim"


def refused_at(outcome: object) -> tuple[Stage, list[str]]:
    assert isinstance(outcome, Refused), outcome
    return outcome.failing_stage, [figure.dimension for figure in outcome.figures if figure.exceeded]


def test_claim_of_another_namespace_pays_nothing(db: Database) -> None:
    node_id = fleet_setup.node(db, cpus=8)
    claim = fleet_setup.claim(db, limit=(4, 4, 4), namespace="other")
    outcome = fleet_setup.admit(db, ask(node_id))

    assert isinstance(outcome, Admitted)
    assert outcome.payer is None
    assert fleet_setup.claim_row(db, claim)["used_cpus"] == 0
    fleet_setup.assert_exact(db)


def test_claimed_capacity_is_unavailable_to_others(db: Database) -> None:
    node_id = fleet_setup.node(db, cpus=8)
    fleet_setup.claim(db, limit=(5, 0, 0), namespace="other")
    fleet_setup.admitted(db, ask(node_id, cpus=3))

    assert refused_at(fleet_setup.admit(db, ask(node_id))) == (Stage.CLUSTER, ["cpus"])


@pytest.mark.parametrize("mode", ["advisory", "hard"])
def test_overage_reduces_capacity_for_others(db: Database, mode: str) -> None:
    node_id = fleet_setup.node(db, cpus=10)
    claim = fleet_setup.claim(db, limit=(4, 40, 4), namespace="claimed")
    fleet_setup.admitted(db, ask(node_id, cpus=4, namespace="claimed", claim_hard=mode == "hard"))
    assert fleet_setup.cluster(db)["overage_cpus"] == 0
    over = fleet_setup.admit(db, ask(node_id, cpus=3, namespace="claimed", claim_hard=mode == "hard"))
    if mode == "hard":
        assert refused_at(over) == (Stage.CLAIM, ["cpus"])
        assert fleet_setup.claim_row(db, claim)["used_cpus"] == 4
        return

    assert isinstance(over, Admitted)
    assert [(item.dimension, item.limit, item.used, item.requested) for item in over.over_claim] == [("cpus", 4, 4, 3)]
    assert fleet_setup.cluster(db)["overage_cpus"] == 3
    fleet_setup.assert_exact(db)
    # 10 in total, 4 claimed, 3 overdrawn: 3 are left.
    assert refused_at(fleet_setup.admit(db, ask(node_id, cpus=4))) == (Stage.NODE, ["cpus"])
    fleet_setup.publish(db, fleet_setup.rows(db, "SELECT name FROM nodes")[0]["name"], cpus=10)
    fleet_setup.admitted(db, ask(node_id, cpus=3))
    fleet_setup.delete(db, fleet_setup.rows(db, "SELECT MIN(instance_uuid) AS i FROM charges WHERE cpus = 4")[0]["i"])
    assert fleet_setup.cluster(db)["overage_cpus"] == 0
    fleet_setup.assert_exact(db)


def test_unclaimed_guard_counts_overage_although_node_has_room(db: Database) -> None:
    node_id = fleet_setup.node(db, cpus=10)
    fleet_setup.node(db, cpus=2)
    fleet_setup.claim(db, limit=(4, 40, 4), namespace="claimed")
    fleet_setup.admitted(db, ask(node_id, cpus=7, namespace="claimed"))

    # total 12, claimed 4, overdrawn 3: 5 left, of which 3 on this node.
    fleet_setup.admitted(db, ask(node_id, cpus=3))
    fleet_setup.execute(db, "UPDATE scheduler_node_capacity SET limit_cpus = 14 WHERE node_id = :i", i=node_id)
    stage, dimensions = refused_at(fleet_setup.admit(db, ask(node_id, cpus=3)))
    assert (stage, dimensions) == (Stage.CLUSTER, ["cpus"])
    assert isinstance(fleet_setup.admit(db, ask(node_id, cpus=2)), Admitted)


def test_cluster_pays_if_claim_expires_between_charge_and_payment(
    db: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    node_id = fleet_setup.node(db, cpus=8)
    wanted = ask(node_id, cpus=2, namespace="claimed", claim_hard=True)
    with claim_setup.long_ago(db):
        claim = fleet_setup.claim(db, limit=(4, 40, 4), namespace="claimed")
        met = claim_setup.ending_before_it_pays(monkeypatch, db, claim)
        outcome = fleet_setup.admit(db, wanted)

    assert met == [claim]
    assert isinstance(outcome, Admitted)
    assert outcome.payer is None
    assert fleet_setup.claim_row(db, claim)["used_cpus"] == 0
    assert fleet_setup.unclaimed(db)[0] == 2
    fleet_setup.assert_exact(db)


def test_claim_paid_charge_does_not_wait_for_cluster_row(maria: Database, mariadb_ledger_url: str) -> None:
    node_id = fleet_setup.node(maria, cpus=8)
    fleet_setup.claim(maria, limit=(4, 40, 4), namespace="claimed")
    wanted = ask(node_id, cpus=2, namespace="claimed")
    with open_transaction(maria) as conn:
        conn.exec_driver_sql("SELECT id FROM cluster_capacity WHERE id = 1 FOR UPDATE")
        outcome = Other(mariadb_ledger_url, lambda db: fleet_setup.admit(db, wanted)).result()

        assert isinstance(outcome, Admitted)
    fleet_setup.assert_exact(maria)


def test_namespace_cannot_have_two_active_claims(db: Database) -> None:
    first = fleet_setup.claim(db, limit=(1, 1, 1), seconds=1)
    with pytest.raises(Exception, match=r"(?i)unique|duplicate"):
        fleet_setup.claim(db, limit=(1, 1, 1))
    claim_setup.until_past(db, first)
    assert db.unit(lambda conn: claim_charges.fold_expired(conn, first))
    fleet_setup.claim(db, limit=(1, 1, 1))
    fleet_setup.assert_exact(db)


@pytest.mark.parametrize("how", ["in place", "by a move"])
def test_growth_over_claim_is_recorded_on_instance_and_namespace(db: Database, how: str) -> None:
    here, there = fleet_setup.node(db, f"here-{how[:2]}", cpus=8), fleet_setup.node(db, f"there-{how[:2]}", cpus=8)
    fleet_setup.claim(db, limit=(4, 40, 4))
    instance = fleet_setup.admitted(db, ask(here, cpus=3))
    fleet_setup.settle(db, instance)
    assert fleet_setup.events_of(db, OVER_CLAIM) == []

    if how == "in place":
        outcome = fleet_setup.grow(db, ask(here, instance_uuid=instance, cpus=5))
    else:
        outcome = move_setup.begun(db, move_setup.to(db, there, instance, cpus=5))

    assert isinstance(outcome, Admitted)
    recorded = [
        event for where in (("instance", instance), ("namespace", NAMESPACE)) for event in events.listing(db, *where)
    ]
    found = [event for event in recorded if event.message == OVER_CLAIM]
    assert [(event.level, event.payload["namespace"]) for event in found] == [("warning", NAMESPACE)] * 2
    assert {event.payload["node"] for event in found} == {("here-" if how == "in place" else "there-") + how[:2]}
    for event in found:
        (over,) = event.payload["claim_dimensions"]
        assert (over["dimension"], over["limit"], over["used"], over["requested"]) == ("cpus", 4, 3, 2)
    fleet_setup.assert_exact(db)
