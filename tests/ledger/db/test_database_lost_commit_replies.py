"""Admin actions whose database response is lost run once and report success."""

from __future__ import annotations

import uuid
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import pytest

from fleet.ledger.db.database import Database
from fleet.ledger.nodes import samples
from fleet.ledger.records import operations
from fleet.model.access.actor import FLEET
from fleet.model.errors import Conflict, DatabaseUnavailable, NodeNotFound
from fleet.model.lifecycle import OperationKind, OperationState
from tests.support.databases.error_injection import Injector, lost
from tests.support.ledger import fleet_setup
from tests.support.ledger.fleet_setup import ask
from tests.support.services.operation_requests import cancel_operation, retry_operation


@dataclass(frozen=True, slots=True)
class Act:
    """`prepare` returns the target; `message` is the action's event; `done` checks that the action took effect."""

    message: str
    prepare: Callable[[Database], str]
    do: Callable[[Database, str], Any]
    done: Callable[[Database, str], bool]


def a_node(db: Database) -> str:
    name = f"node-{uuid.uuid4()}"
    fleet_setup.node(db, name, cpus=4)
    return name


def an_operation(db: Database, state: OperationState) -> str:
    node_id = fleet_setup.node(db, cpus=4)
    instance, operation = fleet_setup.admitted(db, ask(node_id)), str(uuid.uuid4())
    create = OperationKind.CREATE
    fleet_setup.planned(db, operation, create, instance, fleet_setup.NAMESPACE, node_id)
    fleet_setup.execute(db, "UPDATE operations SET state = :state WHERE uuid = :uuid", state=str(state), uuid=operation)
    return operation


def state_of(db: Database, operation: str) -> OperationState:
    found = operations.get(db, operation)
    assert found is not None
    return found.state


def is_removed(db: Database, name: str) -> bool:
    [row] = fleet_setup.rows(db, "SELECT state FROM nodes WHERE name = :name", name=name)
    return bool(row["state"] == "deleted")


ACTS = {
    "node removed": Act("node removed", a_node, lambda db, name: samples.remove_node(db, name, by="op"), is_removed),
    "operation retried": Act(
        "operation retried",
        lambda db: an_operation(db, OperationState.FAILED),
        lambda db, name: retry_operation(db, name, by="op"),
        lambda db, name: state_of(db, name) is OperationState.PENDING,
    ),
    "operation cancelled": Act(
        "operation cancelled",
        lambda db: an_operation(db, OperationState.PENDING),
        lambda db, name: cancel_operation(db, name, by="op"),
        lambda db, name: state_of(db, name) is OperationState.CANCELLED,
    ),
}


@pytest.mark.parametrize("after", [False, True], ids=["not-carried-out", "carried-out"])
@pytest.mark.parametrize("what", ACTS)
def test_action_succeeds_once_after_disconnect_at_any_step(
    maria: Database, injector: Injector, what: str, *, after: bool
) -> None:
    act = ACTS[what]
    struck: list[str] = []
    while True:
        target = act.prepare(maria)
        fleet_setup.execute(maria, "DELETE FROM events")
        with injector.at(len(struck), lost(after=after)):
            try:
                act.do(maria, target)
            except DatabaseUnavailable:
                # A read, or its connect, is not retried: the action has either not started or completed.
                assert injector.steps[-1].startswith(("SELECT", "SET NAMES")), injector.steps
        if not act.done(maria, target):
            act.do(maria, target)
        assert act.done(maria, target)
        assert len(fleet_setup.events_of(maria, act.message)) == 1
        fleet_setup.assert_exact(maria)
        if not injector.struck:
            break
        struck.append(injector.steps[len(struck)])
    assert "commit" in struck


def test_unknown_target_or_wrong_state_is_still_refused(db: Database) -> None:
    running = an_operation(db, OperationState.DONE)

    with pytest.raises(NodeNotFound):
        samples.remove_node(db, "nobody", by=FLEET)
    for act in (retry_operation, cancel_operation):
        with pytest.raises(Conflict):
            act(db, running)
