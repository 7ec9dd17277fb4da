"""r0040 gives the rows that name a worker's release the form of today."""

import json
from typing import Any

import pytest
from alembic.migration import MigrationContext
from alembic.operations import Operations

from fleet.ledger.db.database import Database
from fleet.ledger.migrations.versions import r0040_host_features
from fleet.ledger.nodes import node_registry, recovery_obstacles
from fleet.ledger.records import instances, operations
from fleet.ledger.records.control_plane import cluster_config, summaries
from fleet.ledger.records.control_plane.summaries import Subject
from fleet.model.access.actor import FLEET
from fleet.model.domains.present_virtual_hardware import features_of_guest
from fleet.model.lifecycle import OperationState
from fleet.services.base.calls import NodeScope
from fleet.services.monitoring import node_troubles, rule_check
from fleet.services.operations.engine.held_operation import interruption
from tests.support.ledger.fleet_setup import execute
from tests.support.services import placement_setup

MACHINE = {"machine": "pc-q35-7.2"}


@pytest.fixture
def uuid(db: Database) -> str:
    ctx = placement_setup.context(db)
    placement_setup.node(db, ctx, "a")
    return placement_setup.created(ctx).uuid


def upgrade_twice(db: Database) -> None:
    for _ in range(2):
        with db.migration_engine.begin() as conn, Operations.context(MigrationContext.configure(conn)):
            r0040_host_features.upgrade()


@pytest.mark.parametrize(
    ("features", "facts"),
    [
        ([], {}),
        (["addresses", "data_disks"], {"seed_version": 2}),
        (["addresses", "gateway_routes", "snapshots"], {"seed_version": 3, "own_disk": True}),
        (["addresses", "gateway_routes", "portable_seed"], {"seed_version": 5}),
        (["uefi", "tpm", "new_machine_id"], {"has_uefi": True, "had_tpm": True, "has_new_machine_id": True}),
    ],
)
def test_features_of_a_guest_become_facts(db: Database, uuid: str, features: list[str], facts: dict[str, Any]) -> None:
    execute(db, "UPDATE instances SET guest = :guest", guest=json.dumps({**MACHINE, "features": features}))

    upgrade_twice(db)

    assert instances.get(db, uuid).guest == MACHINE | facts


def test_guest_needs_of_a_host_what_it_needed_before(db: Database, uuid: str) -> None:
    guest = {
        "features": ["uefi", "addresses", "sata", "serial"],
        "virtual_hardware": {"disk_bus": "sata", "serial": "1"},
    }
    execute(db, "UPDATE instances SET guest = :guest", guest=json.dumps(guest))

    upgrade_twice(db)

    assert features_of_guest(instances.get(db, uuid).guest) == ["sata", "uefi"]


def test_nodes_and_requests_keep_only_features_of_a_host(db: Database, uuid: str) -> None:
    features = ["uefi", "drives", "increments"]
    request = {**instances.get(db, uuid).request, "features": features}
    execute(db, "UPDATE instances SET request = :request", request=json.dumps(request))
    worker = {"version": "9", "features": features, "resizes": True}
    execute(db, "UPDATE nodes SET worker = :worker", worker=json.dumps(worker))

    upgrade_twice(db)

    assert instances.get(db, uuid).request == request | {"features": ["uefi"]}
    assert node_registry.get(db, "a").worker == {"version": "9", "features": ["uefi"]}


@pytest.mark.parametrize(("body", "count"), [({"count": 2}, None), ({"count": 2, "by_namespace": {"ci": 1}}, 1)])
def test_only_summaries_that_lack_a_key_go(db: Database, body: dict[str, Any], count: int | None) -> None:
    nothing = {"items": [], "total": 0}
    db.unit(lambda conn: summaries.store(conn, Subject.BROKEN_CONSTRAINTS, body))
    db.unit(lambda conn: summaries.store(conn, Subject.NODE_TROUBLES, {"broken": nothing, "pressed": nothing}))

    upgrade_twice(db)

    assert (rule_check.last_count(db, "ci"), node_troubles.stored(db)) == (count, None)


def test_migration_that_0_1_0_has_cancelled_stays_cancelled(db: Database, uuid: str) -> None:
    (operation,) = operations.unfinished(db, uuid)
    execute(db, "UPDATE operations SET kind = 'migrate', step = 'cancel'")

    upgrade_twice(db)

    assert NodeScope(db).call(interruption, operation.uuid).state is OperationState.CANCELLED


def test_release_of_a_worker_is_no_obstacle_to_a_recovery(db: Database) -> None:
    cluster_config.store(db, "AUTO_EVACUATE", "true", by=FLEET)
    refusals = {"a": ["old_worker", ""], "b": ["manual", ""]}
    db.unit(lambda conn: summaries.store(conn, Subject.RECOVERY_OBSTACLES, refusals))

    upgrade_twice(db)

    assert list(recovery_obstacles.read(db).by_node) == ["b"]
