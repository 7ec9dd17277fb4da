"""Resizes on simulated nodes: charge, record and domain agree after every ending."""

from dataclasses import replace

import pytest

from fleet.agent.node.guests import GuestWatcher
from fleet.hypervisor.simulated import state as simulated_state
from fleet.ledger.capacity import charges
from fleet.ledger.nodes import samples
from fleet.model.access.actor import FLEET
from fleet.model.capacity.resources import Amounts
from fleet.model.domains.driver_errors import refused
from fleet.model.errors import Conflict, InvalidRequest
from fleet.model.instances.sizes import Size, live_size
from fleet.model.lifecycle import OperationKind
from fleet.model.operations.operation import WorkResult
from fleet.services.operations.changes.resize_requests import Resizing, finished_resize, resize_instance
from fleet.services.operations.deletion.delete import delete_instance
from fleet.services.operations.engine.cancel import cancel, end_overdue
from fleet.services.operations.power.power import change_power
from fleet.services.scheduling.place import Refusal
from tests.support.ledger import fleet_setup
from tests.support.rigs.operation_steps import assert_sizes, begin, carry_on
from tests.support.rigs.rig import Rig
from tests.support.services.operation_requests import cancel_operation, retry_operation

pytestmark = pytest.mark.system

OLD = Size(2, 512, 1)


@pytest.fixture
def uuid(rig: Rig) -> str:
    created = rig.create(cpus=2, max_cpus=4, max_memory_mb=1024)
    assert rig.carry_out(created.operation_id) is WorkResult.DONE
    return created.uuid


def resize(rig, uuid, **wanted):
    accepted = resize_instance(rig.context, uuid, wanted, by=FLEET)
    assert isinstance(accepted, Resizing), accepted
    return accepted


def drain_its_node(rig, uuid):
    samples.set_scheduling(rig.db, rig.instance(uuid).node, "draining", by=FLEET)


def pass_deadlines(rig):
    fleet_setup.execute(rig.db, "UPDATE operations SET deadline_at = 1 WHERE deadline_at IS NOT NULL")


def test_growth_within_the_maxima_is_live_and_a_repeat_changes_nothing(rig, uuid):
    accepted = resize(rig, uuid, cpus=4, memory_mb=1024, disk_gb=2)
    assert (accepted.applies, accepted.migrates) == ("live", False)
    assert resize(rig, uuid, cpus=4) == accepted
    with pytest.raises(Conflict, match="unfinished resize"):
        resize(rig, uuid, cpus=3)

    assert rig.carry_out(accepted.operation_id) is WorkResult.DONE
    assert_sizes(rig, uuid, Size(4, 1024, 2))
    assert resize(rig, uuid, cpus=4).operation_id is None


def test_busy_node_keeps_a_resize_that_fits(rig, uuid):
    rig.publish(rig.instance(uuid).node, cpu_load_1=1000)
    assert not resize(rig, uuid, cpus=3).migrates


def test_growth_beyond_the_maxima_migrates_with_the_guest_and_applies_at_reboot(rig, uuid):
    accepted = resize(rig, uuid, cpus=5, memory_mb=256)
    assert accepted.applies == "next_start"
    migration = begin(rig, uuid)
    assert [carry_on(rig, one) for one in (accepted.operation_id, migration)] == [WorkResult.DONE] * 2
    assert_sizes(rig, uuid, Size(2, 256, 1), Size(5, 256, 1))

    rig.carry_out(change_power(rig.context, uuid, None, OperationKind.REBOOT, by=FLEET).operation_id)
    assert_sizes(rig, uuid, Size(5, 256, 1))


def test_shrink_releases_capacity_on_any_node_but_never_shrinks_a_disk(rig, uuid):
    drain_its_node(rig, uuid)
    with pytest.raises(InvalidRequest, match="would delete data"):
        resize(rig, uuid, cpus=1, disk_gb=0)
    assert rig.carry_out(resize(rig, uuid, cpus=1).operation_id) is WorkResult.DONE
    assert_sizes(rig, uuid, Size(1, 512, 1))


def test_guest_that_cannot_shrink_live_is_charged_until_it_powers_off(rig, uuid, monkeypatch):
    monkeypatch.setattr(simulated_state, "live_size", lambda *sizes, **_: live_size(*sizes))
    rig.carry_out(resize(rig, uuid, memory_mb=256).operation_id)
    assert_sizes(rig, uuid, OLD, Size(2, 256, 1))

    node = rig.instance(uuid).node
    rig.driver(node).stop(uuid)
    GuestWatcher(rig.as_node(node), node, rig.driver(node)).poll()
    assert_sizes(rig, uuid, Size(2, 256, 1))


def test_vcpus_that_a_guest_keeps_are_released_and_must_fit_again(rig, uuid, monkeypatch):
    monkeypatch.setattr(simulated_state, "live_size", lambda *sizes, **_: live_size(*sizes))
    accepted = resize(rig, uuid, cpus=1)
    assert rig.instance(uuid).cpus == 2
    rig.carry_out(accepted.operation_id)
    assert_sizes(rig, uuid, OLD, Size(1, 512, 1))
    assert rig.instance(uuid).cpus == 1
    repeated = resize(rig, uuid, cpus=1)
    assert repeated.operation_id not in {None, accepted.operation_id}
    assert rig.carry_out(repeated.operation_id) is WorkResult.DONE

    drain_its_node(rig, uuid)
    accepted = resize(rig, uuid, cpus=2)
    assert accepted.migrates
    assert carry_on(rig, accepted.operation_id) is WorkResult.DONE
    assert_sizes(rig, uuid, OLD)


def test_resize_migrates_if_its_node_fills_up_after_the_decision(rig, uuid):
    home = rig.instance(uuid).node_id

    def fill(point):
        if point == "place_after_decide":
            fleet_setup.execute(rig.db, f"UPDATE scheduler_node_capacity SET limit_cpus = 2 WHERE node_id = {home}")

    assert resize_instance(replace(rig.context, fault=fill), uuid, {"cpus": 4}, by=FLEET).migrates


def test_charge_follows_a_guest_that_takes_memory_back(rig, uuid):
    accepted = resize(rig, uuid, memory_mb=256)
    assert finished_resize(rig.context, accepted) is None
    rig.carry_out(accepted.operation_id)
    assert finished_resize(rig.context, accepted).applies == "live"
    drain_its_node(rig, uuid)

    node = rig.instance(uuid).node
    rig.driver(node).resize(uuid, OLD)
    for _ in range(2):
        GuestWatcher(rig.as_node(node), node, rig.driver(node)).poll()
    assert_sizes(rig, uuid, OLD)
    assert len(fleet_setup.rows(rig.db, "SELECT 1 FROM events WHERE message = 'guest took memory back'")) == 1


def test_resize_that_does_not_fit_reserves_the_new_size_on_another_node(rig, uuid):
    drain_its_node(rig, uuid)
    accepted = resize(rig, uuid, cpus=4, memory_mb=256, disk_gb=3)
    assert [one.amounts for one in charges.of_instance(rig.db, uuid, "incoming")] == [Amounts(4, 512, 3, 1)]
    assert resize(rig, uuid, cpus=4, memory_mb=256, disk_gb=3) == accepted

    assert carry_on(rig, accepted.operation_id) is WorkResult.DONE
    assert rig.homes(uuid) == [accepted.node]
    assert_sizes(rig, uuid, Size(4, 256, 3))


@pytest.mark.system
@pytest.mark.parametrize("migrates", [False, True])
@pytest.mark.parametrize("is_taken", [False, True])
@pytest.mark.parametrize("state", ["cancelled", "failed"])
def test_cancel_and_deadline_release_the_reservation(rig, uuid, migrates, is_taken, state):
    rig.set_faults(rig.instance(uuid).node, {"script": [{"call": "resize", "nth": 1}]})
    if migrates:
        drain_its_node(rig, uuid)
    operation = resize(rig, uuid, cpus=4, memory_mb=256, disk_gb=2).operation_id
    if is_taken:
        assert rig.carry_out(operation) in {WorkResult.RETRY, WorkResult.REDIRECTED}
        fleet_setup.execute(rig.db, "UPDATE operations SET next_attempt_at = 0")

    if state == "failed":
        pass_deadlines(rig)
        end_overdue(rig.db)
    elif migrates:
        cancel_operation(rig.context, operation)
    else:
        cancel(rig.context, rig.operation(operation), by=FLEET)

    assert rig.carry_out(operation) == (state if is_taken else WorkResult.NOT_TAKEN)
    assert rig.operation(operation).state == state
    assert_sizes(rig, uuid, OLD)


def test_refused_resize_fails_and_keeps_the_old_size(rig, uuid):
    rig.set_faults(rig.instance(uuid).node, {"script": [{"call": "resize", "nth": 1, "fault": "refused"}]})
    operation = resize(rig, uuid, cpus=4).operation_id
    assert rig.carry_out(operation) is WorkResult.FAILED
    assert_sizes(rig, uuid, OLD)
    with pytest.raises(Conflict, match="resize the instance again"):
        retry_operation(rig.db, operation)


def test_increase_stays_charged_if_its_withdrawal_cannot_reach_the_domain(rig, uuid, monkeypatch):
    def refuse(*_):
        raise refused("the domain cannot be read")

    rig.carry_out(resize(rig, uuid, cpus=5).operation_id)
    with monkeypatch.context() as patch:
        for call in ("resize", "sizes"):
            patch.setattr(type(rig.driver(rig.instance(uuid).node)), call, refuse)
        assert rig.carry_out(resize(rig, uuid, cpus=2).operation_id) is WorkResult.FAILED

    cancel(
        rig.context, rig.operation(resize(rig, uuid, cpus=1).operation_id), by=FLEET
    )  # it goes back to the stored sizes
    assert_sizes(rig, uuid, OLD, Size(5, 512, 1))


def test_cancel_after_a_lost_answer_keeps_what_the_guest_got(rig, uuid):
    rig.set_faults(rig.instance(uuid).node, {"script": [{"call": "resize", "nth": 1, "effect": "done"}]})
    operation = resize(rig, uuid, cpus=4).operation_id
    assert rig.carry_out(operation) is WorkResult.RETRY
    cancel(rig.context, rig.operation(operation), by=FLEET)
    assert rig.carry_out(operation) is WorkResult.DONE
    assert_sizes(rig, uuid, Size(4, 512, 1))


def test_delete_ends_a_resize(rig, uuid):
    resize(rig, uuid, cpus=4)
    assert rig.carry_out(delete_instance(rig.context, uuid, None, by=FLEET).operation_id) is WorkResult.DONE
    assert rig.charges(uuid) == rig.differences() == []


def test_external_instance_changes_only_its_charge_and_never_moves(rig):
    uuid = rig.create(external=True).uuid
    assert resize(rig, uuid, cpus=4).operation_id is None
    drain_its_node(rig, uuid)
    assert isinstance(resize_instance(rig.context, uuid, {"cpus": 5}, by=FLEET), Refusal)
    resize(rig, uuid, memory_mb=64)
    assert [one.amounts for one in charges.of_instance(rig.db, uuid)] == [Amounts(4, 64, 1, 1)]
