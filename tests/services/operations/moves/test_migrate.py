"""Migrations between simulated nodes: guest, charge and record after failures, cancellations and crashes."""

from __future__ import annotations

import json

import pytest

from fleet.ledger.nodes import node_registry, samples
from fleet.ledger.nodes.node_registry import NodeIn
from fleet.ledger.records import operations
from fleet.model.access.actor import FLEET
from fleet.model.domains.domain import DomainState
from fleet.model.errors import Conflict
from fleet.model.lifecycle import InstanceState, OperationKind, OperationState
from fleet.model.nodes.node import Scheduling
from fleet.model.operations.operation import WorkResult
from fleet.services.operations.deletion.delete import delete_instance
from fleet.services.operations.engine import held_operation
from fleet.services.operations.moves.migration_requests import migrate_instance
from fleet.services.operations.power.power import change_power
from fleet.services.scheduling.place import Refusal
from tests.servers import wait_until
from tests.support.ledger import fleet_setup
from tests.support.rigs.operation_steps import assert_stays, begin, carry_on, clean
from tests.support.rigs.rig import WAIT_SECONDS_MAX, Rig, assert_made_once
from tests.support.services.operation_requests import cancel_operation

pytestmark = pytest.mark.system


def running(rig: Rig) -> str:
    created = rig.create()
    assert rig.carry_out(created.operation_id) is WorkResult.DONE
    return created.uuid


def test_running_instance_moves_with_its_charge_and_its_record(rig: Rig) -> None:
    uuid = running(rig)
    source = rig.instance(uuid).node
    operation = begin(rig, uuid)
    assert len(rig.charges(uuid)) == 2
    assert begin(rig, uuid) == operation

    steps = [rig.carry_out(operation) for _ in range(3)]

    assert steps == [WorkResult.REDIRECTED, WorkResult.REDIRECTED, WorkResult.DONE]
    assert rig.instance(uuid).node != source
    assert_made_once(rig, uuid)
    clean(rig, uuid)
    assert_made_once(rig, uuid)


def test_stopped_instance_moves_and_stays_stopped(rig: Rig) -> None:
    uuid = running(rig)
    stop = change_power(rig.context, uuid, None, OperationKind.STOP, by=FLEET).operation_id
    assert stop
    assert rig.carry_out(stop) is WorkResult.DONE

    assert carry_on(rig, begin(rig, uuid)) is WorkResult.DONE

    instance = rig.instance(uuid)
    [domain] = rig.driver(instance.node or "").domains()
    assert (instance.state, domain.state) == (InstanceState.STOPPED, DomainState.SHUT_OFF)


@pytest.mark.parametrize("verb", ["receive", "migrate"])
def test_refused_migration_leaves_all_on_source(rig: Rig, verb: str) -> None:
    uuid = running(rig)
    source = rig.instance(uuid).node
    for node in rig.described:
        rig.set_faults(node.name, {"failures": {verb: {"probability": 1, "fault": "refused"}}})
    operation = begin(rig, uuid)

    assert carry_on(rig, operation) is WorkResult.FAILED

    assert f"simulated failure of {verb}" in (rig.operation(operation).error or "")
    assert_stays(rig, uuid, source)


@pytest.mark.parametrize("verb", ["receive", "migrate"])
def test_guest_location_is_resolved_after_lost_reply(rig: Rig, verb: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(held_operation, "RETRY_SECONDS_FIRST", 0.02)
    uuid = running(rig)
    source = rig.instance(uuid).node
    for node in rig.described:
        rig.set_faults(node.name, {"script": [{"call": verb, "nth": 1, "fault": "timed_out", "effect": "done"}]})
    operation = begin(rig, uuid)

    outcomes = []
    while not outcomes or outcomes[-1] in {WorkResult.REDIRECTED, WorkResult.RETRY}:
        rig.wait_for_pauses()
        outcomes.append(rig.carry_out(operation))

    assert outcomes.count(WorkResult.RETRY) == 1
    assert outcomes[-1] is WorkResult.DONE
    assert rig.instance(uuid).node != source
    assert_made_once(rig, uuid)


@pytest.mark.parametrize("steps", [0, 1])
def test_migration_can_be_cancelled_until_guest_has_left(rig: Rig, steps: int) -> None:
    uuid = running(rig)
    source = rig.instance(uuid).node
    operation = begin(rig, uuid)
    assert [rig.carry_out(operation) for _ in range(steps)] == [WorkResult.REDIRECTED] * steps

    cancel_operation(rig.context, operation)

    if steps:  # only the source's worker knows that the guest is still there
        assert rig.carry_out(operation) is WorkResult.CANCELLED
        clean(rig, uuid)
    assert rig.operation(operation).state is OperationState.CANCELLED
    assert (rig.instance(uuid).node, operations.all_open(rig.db, uuid)) == (source, [])
    assert_made_once(rig, uuid)
    with pytest.raises(Conflict, match="has not ended"):
        cancel_operation(rig.context, operation)


def test_migration_completes_if_cancelled_after_guest_has_left(rig: Rig) -> None:
    uuid = running(rig)
    operation = begin(rig, uuid)
    assert [rig.carry_out(operation) for _ in range(2)] == [WorkResult.REDIRECTED] * 2

    with pytest.raises(Conflict, match="its guest has moved"):
        cancel_operation(rig.context, operation)

    assert rig.carry_out(operation) is WorkResult.DONE
    assert_made_once(rig, uuid)


def test_delete_ends_a_migration_that_has_not_begun(rig: Rig) -> None:
    uuid = running(rig)
    operation = begin(rig, uuid)

    assert rig.carry_out(delete_instance(rig.context, uuid, None, by=FLEET).operation_id) is WorkResult.DONE

    assert rig.operation(operation).state is OperationState.CANCELLED
    assert (rig.homes(uuid), rig.charges(uuid), rig.differences()) == ([], [], [])


@pytest.mark.parametrize("steps", [1, 2])
def test_instance_that_is_deleted_while_it_moves_leaves_nothing(rig: Rig, steps: int) -> None:
    uuid = running(rig)
    operation = begin(rig, uuid)
    assert [rig.carry_out(operation) for _ in range(steps)] == [WorkResult.REDIRECTED] * steps
    deleting = delete_instance(rig.context, uuid, None, by=FLEET).operation_id

    assert rig.carry_out(deleting) is WorkResult.WAITS
    assert carry_on(rig, operation) is (WorkResult.DONE if steps == 2 else WorkResult.CANCELLED)
    assert carry_on(rig, deleting) is WorkResult.DONE

    clean(rig, uuid)
    assert (rig.instance(uuid).state, rig.homes(uuid), rig.charges(uuid)) == (InstanceState.DELETED, [], [])
    assert rig.differences() == []


def test_stop_requested_during_migration_follows_guest(rig: Rig) -> None:
    uuid = running(rig)
    operation = begin(rig, uuid)
    assert change_power(rig.context, uuid, None, OperationKind.START, by=FLEET).operation_id is None
    stop = change_power(rig.context, uuid, None, OperationKind.STOP, by=FLEET).operation_id
    assert stop

    assert rig.carry_out(stop) is WorkResult.WAITS
    assert carry_on(rig, operation) is WorkResult.DONE
    assert carry_on(rig, stop) is WorkResult.DONE

    assert rig.instance(uuid).state is InstanceState.STOPPED
    assert rig.homes(uuid) == [rig.instance(uuid).node]


def test_instance_moves_back_when_its_old_node_is_clean(rig: Rig) -> None:
    uuid = running(rig)
    source = rig.instance(uuid).node
    assert carry_on(rig, begin(rig, uuid)) is WorkResult.DONE
    back = begin(rig, uuid, source)

    assert rig.carry_out(back) is WorkResult.WAITS
    clean(rig, uuid)

    assert carry_on(rig, back) is WorkResult.DONE
    assert_stays(rig, uuid, source)


def test_two_guests_leave_node_at_time(rig: Rig) -> None:
    made = [rig.create(f"i{number}", placement={"node": "n1"}) for number in range(3)]
    assert [rig.carry_out(created.operation_id) for created in made] == [WorkResult.DONE] * 3
    moving = [begin(rig, created.uuid, "n2") for created in made]
    assert [rig.carry_out(operation) for operation in moving] == [WorkResult.REDIRECTED] * 3
    first, _ = (operations.lease(rig.db, operation, "a worker that copies", 60) for operation in moving[:2])
    assert first is not None

    assert rig.carry_out(moving[2]) is WorkResult.WAITS
    assert fleet_setup.ended(rig.db, first, OperationState.PENDING, error="its worker stopped")
    rig.wait_for_pauses()

    assert carry_on(rig, moving[2]) is WorkResult.DONE


@pytest.mark.parametrize("left", [True, False])
def test_closed_destination_keeps_only_already_transferred_guest(
    rig: Rig, left: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(held_operation, "RETRY_SECONDS_FIRST", 0.02)
    uuid = running(rig)
    source = rig.instance(uuid).node or ""
    [destination] = {node.name for node in rig.described} - {source}
    if left:
        rig.set_faults(source, {"script": [{"call": "migrate", "nth": 1, "fault": "timed_out", "effect": "done"}]})
    operation = begin(rig, uuid)
    assert rig.carry_out(operation) is WorkResult.REDIRECTED
    if left:
        assert rig.carry_out(operation) is WorkResult.RETRY
        rig.wait_for_pauses()
    node_registry.register(rig.db, NodeIn(name=destination, declared={"backend": "libvirt"}), by=FLEET)

    assert carry_on(rig, operation) is (WorkResult.DONE if left else WorkResult.FAILED)

    assert_stays(rig, uuid, destination if left else source)


def test_impossible_migrations_are_refused_and_change_nothing(rig: Rig) -> None:
    uuid = running(rig)
    instance = rig.instance(uuid)
    assert instance.node
    [other] = {node.name for node in rig.described} - {instance.node}
    node_registry.register(rig.db, NodeIn(name="installed", declared={"backend": "libvirt"}), by=FLEET)

    for node, reason in ((instance.node, "a move goes to another node"), ("installed", "no TLS certificate")):
        with pytest.raises(Conflict, match=reason):
            migrate_instance(rig.context, instance, node, by=FLEET)
    refusals = [migrate_instance(rig.context, instance, "unknown", by=FLEET)]
    samples.set_scheduling(rig.db, other, Scheduling.CORDONED, by=FLEET)
    refusals += [migrate_instance(rig.context, instance, node, by=FLEET) for node in (other, None)]
    samples.set_scheduling(rig.db, other, Scheduling.ENABLED, by=FLEET)
    rig.create("full", disk_gb=600, placement={"node": other})
    big = rig.create("big", disk_gb=600, placement={"node": instance.node})
    assert rig.carry_out(big.operation_id) is WorkResult.DONE
    with pytest.raises(Conflict, match=f"pinned to node {instance.node}"):
        migrate_instance(rig.context, rig.instance(big.uuid), by=FLEET)
    refusals.append(migrate_instance(rig.context, rig.instance(big.uuid), other, by=FLEET))

    codes = [refusal.code for refusal in refusals if isinstance(refusal, Refusal)]
    assert codes == ["node_not_found", "pin_ineligible", "no_schedulable_nodes", "out_of_capacity"]
    assert_made_once(rig, uuid)
    assert_made_once(rig, big.uuid)


@pytest.mark.system
def test_migration_is_cancelled_while_guest_is_copied(rig: Rig) -> None:
    uuid = running(rig)
    source = rig.instance(uuid).node
    described = [
        {**node, "faults": {"delays": {"migrate": 600}}} for node in json.loads(rig.described_file.read_text())
    ]
    rig.described_file.write_text(json.dumps(described))
    rig.start_worker()
    operation = begin(rig, uuid)
    wait_until(
        lambda: rig.operation(operation).progress.startswith("copying"), seconds=WAIT_SECONDS_MAX, what="the copying"
    )

    cancel_operation(rig.context, operation)

    wait_until(
        lambda: rig.operation(operation).state is OperationState.CANCELLED, seconds=WAIT_SECONDS_MAX, what="its end"
    )
    assert rig.instance(uuid).node == source
    assert_made_once(rig, uuid)
