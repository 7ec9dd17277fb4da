"""External instances: the ledger holds only their charge, written and released in one transaction each."""

from __future__ import annotations

import pytest

from fleet.ledger.db.database import Database
from fleet.ledger.nodes import node_registry
from fleet.ledger.records import instances, operations
from fleet.model.access.actor import FLEET
from fleet.model.capacity.capacity import EXTERNAL_SETTLES_SECONDS
from fleet.model.errors import NotFound
from fleet.model.lifecycle import InstanceState
from fleet.services.operations.creation.new_instance import NOT_MADE
from fleet.services.operations.deletion.delete import delete_instance
from tests.support.databases import time_travel
from tests.support.ledger import fleet_setup
from tests.support.services import placement_setup


def pending(db: Database, node_id: int) -> tuple[int, int]:
    row = fleet_setup.row(db, node_id)
    return row["pending_memory_mb"], row["pending_disk_gb"]


def test_external_instance_is_charged_without_operation_until_deleted(db: Database) -> None:
    ctx = placement_setup.context(db)
    node_id = placement_setup.node(db, ctx, "a")
    made = placement_setup.created(ctx, {"external": True}, disk_gb=3)

    found = instances.get(db, made.uuid)
    assert found is not None
    assert (found.state, found.node, made.state) == (InstanceState.RUNNING, "a", InstanceState.RUNNING)
    assert fleet_setup.charged_to(db) == {made.uuid: node_id}
    assert instances.guests(db, "a") == []  # its node's worker leaves it alone
    fleet_setup.assert_exact(db)

    deleted = delete_instance(ctx, made.uuid, None, by=FLEET)
    assert (deleted.state, deleted.operation_id) == (InstanceState.DELETED, None)
    with pytest.raises(NotFound):
        delete_instance(ctx, made.uuid, None, by=FLEET)
    assert operations.listing(db, 9, instance=made.uuid) == []
    assert (fleet_setup.charged_to(db), pending(db, node_id)) == ({}, (0, 0))
    assert len(fleet_setup.events_of(db, "instance placement released")) == 1
    fleet_setup.assert_exact(db)


@pytest.mark.parametrize("external", [True, False])
def test_backend_without_worker_warns_unless_instance_is_external(db: Database, *, external: bool) -> None:
    ctx = placement_setup.context(db)
    placement_setup.node(db, ctx, "a")
    node_registry.update(db, "a", {"backend": "firecracker"}, by=FLEET)
    placement_setup.created(ctx, {"external": external})

    assert [event["level"] for event in fleet_setup.events_of(db, NOT_MADE)] == ([] if external else ["warning"])


def test_external_memory_is_pending_while_vm_may_be_starting(db: Database) -> None:
    ctx = placement_setup.context(db)
    node_id = placement_setup.node(db, ctx, "a")
    with time_travel.ago(db, EXTERNAL_SETTLES_SECONDS - 60):
        placement_setup.created(ctx, {"external": True}, disk_gb=3)
    fleet_setup.publish(db, "a", cpus=9)
    assert pending(db, node_id) == (64, 3)
    fleet_setup.assert_exact(db)

    with time_travel.ago(db, -120):
        fleet_setup.publish(db, "a", cpus=9)
        assert pending(db, node_id) == (0, 0)
        fleet_setup.assert_exact(db)
