"""Each guard checks each dimension: one full dimension causes a refusal, and an exact fit is admitted."""

from __future__ import annotations

from typing import Any

import pytest

from fleet.ledger.db.database import Database
from fleet.model.capacity.admission import Refused, Stage
from fleet.model.capacity.resources import CLUSTER_DIMENSIONS
from tests.support.ledger import fleet_setup
from tests.support.ledger.charge_requests import NodeAsk
from tests.support.ledger.fleet_setup import PLENTY, ask

LIMIT = 3


def refused_at(db: Database, wanted: NodeAsk) -> tuple[Stage, list[str]]:
    outcome = fleet_setup.admit(db, wanted)
    assert isinstance(outcome, Refused), outcome
    return outcome.failing_stage, [figure.dimension for figure in outcome.figures if figure.exceeded]


def assert_binds(db: Database, node_id: int, name: str, stage: Stage, **more: Any) -> None:
    """Two of three are taken: two more are refused there, for that dimension, and one more fits."""
    fleet_setup.admitted(db, ask(node_id, **{name: 2}, **more))
    assert refused_at(db, ask(node_id, **{name: 2}, **more)) == (stage, [name])
    fleet_setup.admitted(db, ask(node_id, **{name: 1}, **more))
    assert refused_at(db, ask(node_id, **{name: 1}, **more)) == (stage, [name])


@pytest.mark.parametrize("name", CLUSTER_DIMENSIONS)
def test_node_guard_checks_each_dimension(db: Database, name: str) -> None:
    offered: dict[str, Any] = {"cpus": PLENTY, name: LIMIT}
    node_id = fleet_setup.node(db, **offered)

    assert_binds(db, node_id, name, Stage.NODE)
    fleet_setup.assert_exact(db)


def test_node_guard_checks_slots(db: Database) -> None:
    node_id = fleet_setup.node(db, cpus=PLENTY, max_instances=LIMIT)
    for _ in range(LIMIT):
        fleet_setup.admitted(db, ask(node_id))

    assert refused_at(db, ask(node_id)) == (Stage.NODE, ["instances"])
    fleet_setup.assert_exact(db)


@pytest.mark.parametrize("name", CLUSTER_DIMENSIONS)
def test_enforced_claim_checks_each_dimension(db: Database, name: str) -> None:
    node_id = fleet_setup.node(db, cpus=PLENTY)
    wide = dict.fromkeys(CLUSTER_DIMENSIONS, 1000) | {name: LIMIT}
    fleet_setup.claim(db, limit=(wide["cpus"], wide["memory_mb"], wide["disk_gb"]), namespace="claimed")

    assert_binds(db, node_id, name, Stage.CLAIM, namespace="claimed", claim_hard=True)
    fleet_setup.assert_exact(db)


@pytest.mark.parametrize("name", CLUSTER_DIMENSIONS)
def test_cluster_guard_checks_each_dimension_with_claims_and_overage(db: Database, name: str) -> None:
    node_id = fleet_setup.node(db, cpus=PLENTY)
    at = CLUSTER_DIMENSIONS.index(name)
    promised, overdrawn = 4, 7
    limit, used = ([amount if one == at else 0 for one in range(3)] for amount in (promised, overdrawn))
    fleet_setup.claim(db, limit=(limit[0], limit[1], limit[2]), used=(used[0], used[1], used[2]), namespace="claimed")
    fleet_setup.execute(db, f"UPDATE cluster_capacity SET total_{name} = {overdrawn + LIMIT}")

    assert_binds(db, node_id, name, Stage.CLUSTER)
