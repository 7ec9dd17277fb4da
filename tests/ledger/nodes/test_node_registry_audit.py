"""Admin actions on nodes and operations record the actor and the old value in the same transaction."""

from __future__ import annotations

import json
import uuid
from typing import Any

import pytest

from fleet.ledger.db.database import Database
from fleet.ledger.nodes import node_registry, samples
from fleet.ledger.nodes.gpu_refresh import GpuListing
from fleet.ledger.nodes.node_registry import NodeIn
from fleet.ledger.records import operations
from fleet.model.access.actor import FLEET
from fleet.model.errors import Conflict
from fleet.model.hardware.gpu_report import ReportedUnit, Unit
from fleet.model.lifecycle import OperationKind, OperationState
from tests.support.ledger import fleet_setup
from tests.support.ledger.fleet_setup import events_of, rows
from tests.support.services.operation_requests import cancel_operation, retry_operation

BY = "system/ops"


def payloads(db: Database, message: str) -> list[dict[str, Any]]:
    return [json.loads(found["payload"]) for found in events_of(db, message)]


def test_registration_records_actor_and_declared_fields(db: Database) -> None:
    node_registry.register(db, NodeIn(name="n", declared={"labels": {"rack": "r1"}}), by=BY)

    assert payloads(db, "node registered") == [{"declared": {"labels": {"rack": "r1"}}, "by": BY}]


def test_update_records_old_and_new_values_of_changed_fields_only(db: Database) -> None:
    node_registry.register(db, NodeIn(name="n", declared={"labels": {"rack": "r1"}, "region": "north"}), by=BY)

    changed = {"labels": {"rack": "r2"}, "region": "north", "max_instances": 5, "backend": "simulated"}
    node_registry.update(db, "n", changed, by=BY)
    node_registry.register(
        db, NodeIn(name="n", declared={"gpu_count": 2, "mig_profiles": {"1g.5gb": 7}}), by="system/deploy"
    )

    assert payloads(db, "node updated") == [
        {
            "old": {"labels": {"rack": "r1"}, "backend": "", "max_instances": None},
            "new": {"labels": {"rack": "r2"}, "backend": "simulated", "max_instances": 5},
            "by": BY,
        },
        {
            "old": {"gpu_count": 0, "mig_profiles": {}},
            "new": {"gpu_count": 2, "mig_profiles": {"1g.5gb": 7}},
            "by": "system/deploy",
        },
    ]


def test_no_op_update_writes_no_event(db: Database) -> None:
    declared = {"labels": {"rack": "r1"}, "arch": "amd64", "backend": "simulated", "gpu_count": 1}
    node_registry.register(db, NodeIn(name="n", declared=declared), by=BY)

    node_registry.register(db, NodeIn(name="n", declared=declared), by=BY)
    node_registry.update(db, "n", {"arch": "amd64"}, by=BY)

    assert payloads(db, "node updated") == []


def test_returning_node_is_recorded_as_registered_not_updated(db: Database) -> None:
    fleet_setup.node(db, "n", cpus=4)
    samples.remove_node(db, "n", by=BY)

    node_registry.register(db, NodeIn(name="n", declared={"region": "south"}), by=BY)

    assert payloads(db, "node removed") == [{"state": "active", "by": BY}]
    assert payloads(db, "node registered")[-1] == {"declared": {"region": "south"}, "by": BY}


def test_cordon_records_actor_and_repeat_writes_no_event(db: Database) -> None:
    fleet_setup.node(db, "n", cpus=4)

    samples.set_scheduling(db, "n", "cordoned", by=BY)
    samples.set_scheduling(db, "n", "cordoned", by=BY)
    samples.set_scheduling(db, "n", "enabled", by="ctl:ann@control")

    assert payloads(db, "node scheduling changed") == [
        {"from": "enabled", "to": "cordoned", "by": BY},
        {"from": "cordoned", "to": "enabled", "by": "ctl:ann@control"},
    ]


def test_only_declared_gpus_record_actor(db: Database) -> None:
    node_registry.register(db, NodeIn(name="n", declared={"backend": "simulated"}), by=BY)
    card = ReportedUnit(unit=Unit.CARD, uuid="GPU-1", model="A100")

    samples.set_gpus(db, "n", GpuListing(cards=[card], strict=True, by=BY))
    samples.set_gpus(db, "n", GpuListing(cards=[], by=FLEET))

    declared, measured = payloads(db, "gpu inventory changed")
    assert (declared["added_uuids"], declared["by"]) == (["GPU-1"], BY)
    assert measured["gone_uuids"] == ["GPU-1"]
    assert "by" not in measured


def operation_of(db: Database) -> str:
    made = str(uuid.uuid4())
    fleet_setup.planned(db, made, OperationKind.CREATE, str(uuid.uuid4()), "tenant", 1, attempts_max=1)
    return made


def test_retry_records_actor_and_previous_state(db: Database) -> None:
    made = operation_of(db)
    leased = operations.lease(db, made, "worker", 60)
    assert leased is not None
    assert fleet_setup.ended(db, leased, OperationState.FAILED, error="no disk")

    retry_operation(db, made, by=BY)
    with pytest.raises(Conflict):
        retry_operation(db, made, by=BY)

    (found,) = payloads(db, "operation retried")
    assert found["old"] == {"state": "failed", "attempts": 1, "error": "no disk"}
    assert found["new"] == {"state": "pending", "attempts": 0}
    assert (found["operation"], found["by"]) == (made, BY)


def test_cancel_records_actor_and_previous_state(db: Database) -> None:
    made = operation_of(db)

    cancel_operation(db, made, by=BY)
    with pytest.raises(Conflict):
        cancel_operation(db, made, by=BY)

    (found,) = payloads(db, "operation cancelled")
    assert (found["old"], found["new"], found["by"]) == (
        {"state": "pending", "attempts": 0},
        {"state": "cancelled"},
        BY,
    )


def test_refused_action_writes_no_event(db: Database) -> None:
    node_id = fleet_setup.node(db, "n", cpus=4)
    fleet_setup.admitted(db, fleet_setup.ask(node_id))
    before = rows(db, "SELECT COUNT(*) AS n FROM events")

    with pytest.raises(Conflict):
        samples.remove_node(db, "n", by=BY)

    assert rows(db, "SELECT COUNT(*) AS n FROM events") == before
