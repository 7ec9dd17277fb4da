"""Plans are atomic, and a use case with a stale read reads again."""

from __future__ import annotations

import uuid
from collections.abc import Callable, Sequence
from typing import Any

import pytest

from fleet.ledger.apply import apply
from fleet.ledger.db.database import Database
from fleet.ledger.plan import Outdated, Plan
from fleet.ledger.records import instances, operations
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceChange
from fleet.model.access.actor import FLEET
from fleet.model.capacity.admission import Admitted, Refused
from fleet.model.errors import Conflict, NotFound
from fleet.model.lifecycle import InstanceState, OperationKind
from fleet.services.operations.deletion.delete import delete_instance
from fleet.services.operations.engine import submit
from fleet.services.operations.power.power import change_power
from tests.support.ledger import fleet_setup
from tests.support.ledger.fleet_setup import ask
from tests.support.services import placement_setup, reschedule_setup


@pytest.fixture
def meanwhile(monkeypatch: pytest.MonkeyPatch) -> Callable[[Callable[[], object]], None]:
    """Run an action once, between reading an instance and writing its plan."""

    def arrange(do: Callable[[], object]) -> None:
        def overtaken(db: Database, plans: Sequence[Plan]) -> Any:
            monkeypatch.undo()
            do()
            return apply(db, plans)

        monkeypatch.setattr(submit, "apply", overtaken)

    return arrange


def test_refused_or_outdated_plan_does_not_affect_other_plans(db: Database) -> None:
    node_id = fleet_setup.node(db, cpus=2)
    first, too_large, last = ask(node_id), ask(node_id, cpus=3), ask(node_id)
    gone = str(uuid.uuid4())
    outdated = Plan(
        changes=(InstanceChange(uuid=gone, states={InstanceState.RUNNING}, to_state=InstanceState.STOPPED),),
        events=(Event("instance", gone, "never written", {}, by=FLEET),),
    )

    outcomes = apply(
        db, [fleet_setup.plan_of(first), outdated, fleet_setup.plan_of(too_large), fleet_setup.plan_of(last)]
    )
    assert [type(outcome) for outcome in outcomes] == [Admitted, Outdated, Refused, Admitted]
    assert fleet_setup.events_of(db, "never written") == []
    assert fleet_setup.charged_to(db).keys() == {first.instance_uuid, last.instance_uuid}
    fleet_setup.assert_exact(db)


def test_second_of_two_racing_stops_finds_first_operation(
    db: Database, meanwhile: Callable[[Callable[[], object]], None]
) -> None:
    ctx = placement_setup.context(db)
    placement_setup.node(db, ctx, "a")
    made = reschedule_setup.running(ctx, {})
    first: list[str | None] = []
    meanwhile(lambda: first.append(change_power(ctx, made.uuid, None, OperationKind.STOP, by=FLEET).operation_id))

    assert [change_power(ctx, made.uuid, None, OperationKind.STOP, by=FLEET).operation_id] == first
    assert [found.kind for found in operations.listing(db, 9, instance=made.uuid)].count(OperationKind.STOP) == 1


def test_delete_overtaken_by_redirect_goes_to_new_node(
    db: Database, meanwhile: Callable[[Callable[[], object]], None]
) -> None:
    ctx = placement_setup.context(db)
    ids = {name: placement_setup.node(db, ctx, name) for name in ("a", "b")}
    made = placement_setup.created(ctx)
    meanwhile(lambda: placement_setup.redirected(db, ctx, made))

    deleting = operations.get(db, delete_instance(ctx, made.uuid, None, by=FLEET).operation_id)
    assert deleting is not None
    assert deleting.node_id == next(node_id for name, node_id in ids.items() if name != made.node)


def test_racing_deletes_release_external_instance_once(
    db: Database, meanwhile: Callable[[Callable[[], object]], None]
) -> None:
    ctx = placement_setup.context(db)
    placement_setup.node(db, ctx, "a")
    made = placement_setup.created(ctx, {"external": True})
    meanwhile(lambda: delete_instance(ctx, made.uuid, None, by=FLEET))

    with pytest.raises(NotFound):
        delete_instance(ctx, made.uuid, None, by=FLEET)
    assert len(fleet_setup.events_of(db, "instance placement released")) == 1
    fleet_setup.assert_exact(db)


def test_constantly_changing_instance_causes_conflict(db: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    ctx = placement_setup.context(db)
    placement_setup.node(db, ctx, "a")
    made = reschedule_setup.running(ctx, {})
    monkeypatch.setattr(submit, "apply", lambda _db, _plans: [Outdated("instance")])

    with pytest.raises(Conflict, match="try again"):
        delete_instance(ctx, made.uuid, None, by=FLEET)
    found = instances.get(db, made.uuid)
    assert found is not None
    assert found.state is InstanceState.RUNNING
