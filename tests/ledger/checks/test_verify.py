"""`verify-ledger` is read-only and finds every wrong counter and every orphaned row.

The tests corrupt the ledger directly: no product code path produces these states.
"""

from __future__ import annotations

from typing import Any

import pytest

from fleet.ledger.checks.expected_totals import CLAIM_COLUMNS, CLUSTER_COLUMNS, NODE_COLUMNS
from fleet.ledger.checks.reconcile import needs_pass, reconcile
from fleet.ledger.checks.verify import verify
from fleet.ledger.db import schema
from fleet.ledger.db.database import Database
from fleet.ledger.records.control_plane import leases
from fleet.model.capacity.admission import Admitted
from fleet.model.errors import InvariantViolation
from tests.support.databases.quick_schema import migrate_quickly
from tests.support.ledger import claim_setup, fleet_setup
from tests.support.ledger.fleet_setup import PLAIN, ask

COUNTERS = [
    *(("scheduler_node_capacity", name) for name in NODE_COLUMNS),
    *(("namespace_claims", name) for name in CLAIM_COLUMNS),
    *(("cluster_capacity", name) for name in CLUSTER_COLUMNS),
    ("node_resources", "used"),
]
FIGURES = {"node_resources": "used licence"}


def everything(db: Database) -> list[tuple[str, list[Any]]]:
    return [(name, fleet_setup.rows(db, f"SELECT * FROM {name}")) for name in schema.metadata.tables]


def listed(db: Database) -> list[tuple[str, str, Any, Any]]:
    """Return the findings of verification, and check that it changed nothing."""
    before = everything(db)
    found = verify(db).differences
    assert everything(db) == before
    return [(one.row, one.figure, one.stored, one.recomputed) for one in found]


def test_every_counter_that_is_wrong_by_one_is_listed(db: Database) -> None:
    node_id = fleet_setup.register(db, "n", backend="simulated", gpu_count=2, custom_resources={"licence": 2})
    fleet_setup.publish(db, "n", cpus=64)
    fleet_setup.claim(db, limit=(2, 20, 2), namespace="claimed")
    fleet_setup.admitted(db, ask(node_id, cpus=4, namespace="claimed"))
    fleet_setup.admitted(db, ask(node_id, cpus=4))
    assert listed(db) == []

    for table, name in COUNTERS:
        fleet_setup.execute(db, f"UPDATE {table} SET {name} = {name} + 1")
        found = [(figure, stored - true) for _, figure, stored, true in listed(db)]
        assert (FIGURES.get(table, name), 1) in found, (table, name, found)
        assert (("gpus_used", 1) in found) is (table == "node_resources")
        fleet_setup.execute(db, f"UPDATE {table} SET {name} = {name} - 1")
    assert listed(db) == []


def test_every_schema_counter_is_compared() -> None:
    counted = {
        (table, column.name)
        for table in ("scheduler_node_capacity", "namespace_claims", "cluster_capacity", *FIGURES)
        for column in schema.metadata.tables[table].columns
        if column.name.startswith(("used", "pending_", "sleepy_", "total_", "unlimited_", "claimed_", "unclaimed_"))
        or column.name.startswith(("overage_", "counted_", "exclusive_"))
    }

    assert counted == set(COUNTERS)


def test_pass_resets_usage_of_folded_claim(db: Database) -> None:
    lease = leases.acquire(db, "reconciler", "test", 600)
    assert lease is not None
    node_id = fleet_setup.node(db, "n", cpus=64)
    with claim_setup.long_ago(db):
        claim = fleet_setup.claim(db, limit=(2, 20, 2), namespace="claimed")
        fleet_setup.admitted(db, ask(node_id, cpus=5, namespace="claimed"))
    assert reconcile(db, lease, PLAIN).claims_expired == 1
    fleet_setup.execute(db, "UPDATE namespace_claims SET used_cpus = 9")

    assert listed(db) == [(f"claim {claim}", "used_cpus", 9, 0)]
    [corrected] = reconcile(db, lease, PLAIN).corrections
    assert (corrected.row, corrected.figure, corrected.old, corrected.new) == (f"claim {claim}", "used_cpus", 9, 0)
    assert listed(db) == []


def moving(db: Database) -> tuple[str, int, int]:
    """An instance on its way from the first node to the second, larger than it was."""
    source, destination = fleet_setup.node(db, "a", cpus=8), fleet_setup.node(db, "b", cpus=8)
    instance = fleet_setup.admitted(db, ask(source, cpus=1))
    fleet_setup.settle(db, instance)
    wanted = ask(destination, cpus=3, instance_uuid=instance, held=ask(source, cpus=1).amounts)
    assert isinstance(fleet_setup.begin(db, wanted), Admitted)
    assert listed(db) == []
    return instance, source, destination


@pytest.mark.parametrize("lost", ["primary", "incoming"])
def test_incomplete_move_is_listed(db: Database, lost: str) -> None:
    instance, source, destination = moving(db)
    fleet_setup.execute(db, "DELETE FROM charges WHERE role = :role", role=lost)

    left = f"incoming on node {destination}" if lost == "primary" else f"primary on node {source}"
    assert (f"charge {instance}", "move", left, "its other charge is absent") in listed(db)


def test_charge_on_unknown_node_is_listed(db: Database) -> None:
    node_id = fleet_setup.node(db, "n", cpus=8)
    instance = fleet_setup.admitted(db, ask(node_id))
    fleet_setup.execute(db, "UPDATE nodes SET state = 'deleted'")
    assert listed(db) == [(f"charge {instance}", "node", f"primary on node {node_id}", "removed")]
    fleet_setup.execute(db, "DELETE FROM nodes")

    assert listed(db) == [(f"charge {instance}", "node", f"primary on node {node_id}", "removed")]


def test_orphaned_charge_and_uncharged_instance_are_listed(db: Database) -> None:
    node_id, other = fleet_setup.node(db, "a", cpus=8), fleet_setup.node(db, "b", cpus=8)
    held, placed, elsewhere = (fleet_setup.admitted(db, ask(node_id)) for _ in range(3))
    fleet_setup.execute(db, "DELETE FROM instances WHERE uuid = :uuid", uuid=held)
    fleet_setup.execute(db, "DELETE FROM charges WHERE instance_uuid = :uuid", uuid=placed)
    fleet_setup.execute(db, "UPDATE instances SET node_id = :id WHERE uuid = :uuid", id=other, uuid=elsewhere)

    assert {
        (f"charge {held}", "instance", f"primary on node {node_id}", "absent"),
        (f"instance {placed}", "charge", "absent", f"node {node_id}"),
        (f"instance {elsewhere}", "node_id", str(other), f"charged to {node_id}"),
    } <= set(listed(db))


def test_missing_cluster_row_fails_verify_and_migrate_restores_it(db: Database) -> None:
    lease = leases.acquire(db, "reconciler", "test", 600)
    assert lease is not None
    fleet_setup.admitted(db, ask(fleet_setup.node(db, cpus=8), cpus=3))
    fleet_setup.execute(db, "DELETE FROM cluster_capacity")
    try:
        for look in (verify, needs_pass):
            with pytest.raises(InvariantViolation, match="migrate-db"):
                look(db)
    finally:
        migrate_quickly(db)

    assert needs_pass(db)
    reconcile(db, lease, PLAIN)
    assert listed(db) == []
    assert fleet_setup.unclaimed(db)[0] == 3
