"""Starting, stopping and restarting guests: their order, their answers, and workers that die at any step."""

from __future__ import annotations

import pytest

from fleet.ledger.records import events, operations
from fleet.model.access.actor import FLEET
from fleet.model.domains.domain import DomainState
from fleet.model.errors import Conflict, NotFound
from fleet.model.lifecycle import InstanceState, OperationKind, OperationState
from fleet.model.operations.operation import WorkResult
from fleet.services.operations.deletion.delete import delete_instance
from fleet.services.operations.power.power import change_power
from tests.support.rigs.api_load import LOST, StartApi
from tests.support.rigs.rig import SHORT_LEASE, Rig

pytestmark = pytest.mark.system

START, STOP, REBOOT = OperationKind.START, OperationKind.STOP, OperationKind.REBOOT


def running(rig: Rig) -> str:
    created = rig.create()
    assert rig.carry_out(created.operation_id) is WorkResult.DONE
    return created.uuid


def power(rig: Rig, uuid: str, kind: OperationKind, **options: bool) -> WorkResult:
    accepted = change_power(rig.context, uuid, None, kind, by=FLEET, **options)
    assert accepted.operation_id is not None
    return rig.carry_out(accepted.operation_id)


def domain_state(rig: Rig, uuid: str) -> DomainState:
    [home] = rig.homes(uuid)
    return next(domain.state for domain in rig.driver(home).domains() if domain.uuid == uuid)


def assert_state(rig: Rig, uuid: str, state: InstanceState, domain: DomainState) -> None:
    assert (rig.instance(uuid).state, domain_state(rig, uuid)) == (state, domain)
    assert (len(rig.charges(uuid)), rig.differences()) == (1, [])


def test_stopped_instance_keeps_its_charge_and_starts_again(rig: Rig) -> None:
    uuid = running(rig)
    assert power(rig, uuid, STOP) is WorkResult.DONE
    assert_state(rig, uuid, InstanceState.STOPPED, DomainState.SHUT_OFF)
    assert power(rig, uuid, START) is WorkResult.DONE
    assert power(rig, uuid, REBOOT) is WorkResult.DONE
    assert_state(rig, uuid, InstanceState.RUNNING, DomainState.RUNNING)
    messages = [event.message for event in events.listing(rig.db, "instance", uuid, newest_first=False)]
    assert [message for message in messages if message.startswith("instance ") and "placed" not in message] == [
        "instance created",
        *("instance stop requested", "instance stopped"),
        *("instance start requested", "instance started"),
        *("instance reboot requested", "instance rebooted"),
    ]


def test_redundant_power_request_creates_no_new_operation(rig: Rig) -> None:
    created = rig.create()
    assert change_power(rig.context, created.uuid, None, START, by=FLEET).operation_id == created.operation_id
    rig.carry_out(created.operation_id)
    assert change_power(rig.context, created.uuid, None, START, by=FLEET).operation_id is None
    stop = change_power(rig.context, created.uuid, None, STOP, by=FLEET).operation_id
    assert change_power(rig.context, created.uuid, None, STOP, by=FLEET).operation_id == stop is not None
    with pytest.raises(Conflict, match="is stopped; start it instead"):
        change_power(rig.context, created.uuid, None, REBOOT, by=FLEET)
    with pytest.raises(NotFound):
        change_power(rig.context, created.uuid, "another", STOP, by=FLEET)


def test_operations_of_one_instance_keep_their_order(rig: Rig) -> None:
    created = rig.create()
    stop = change_power(rig.context, created.uuid, None, STOP, by=FLEET).operation_id
    start = change_power(rig.context, created.uuid, None, START, by=FLEET).operation_id
    assert stop
    assert start

    assert [rig.carry_out(uuid) for uuid in (start, stop)] == [WorkResult.WAITS, WorkResult.WAITS]
    assert [rig.carry_out(uuid) for uuid in (created.operation_id, start, stop, start)] == [
        *(WorkResult.DONE, WorkResult.WAITS, WorkResult.DONE, WorkResult.DONE)
    ]
    assert rig.operation(start).attempts == 1
    assert_state(rig, created.uuid, InstanceState.RUNNING, DomainState.RUNNING)


def test_forced_stop_overtakes_one_that_waits_for_its_guest(rig: Rig) -> None:
    uuid = running(rig)
    graceful = change_power(rig.context, uuid, None, STOP, by=FLEET).operation_id
    assert graceful
    leased = operations.lease(rig.db, graceful, "a worker that waits for the guest", 60)
    assert leased is not None

    assert power(rig, uuid, STOP, force=True) is WorkResult.DONE
    assert not operations.heartbeat(rig.db, leased, 60)
    assert rig.operation(graceful).state is OperationState.CANCELLED
    assert_state(rig, uuid, InstanceState.STOPPED, DomainState.SHUT_OFF)


def test_delete_overtakes_waiting_stop_and_queued_start(rig: Rig) -> None:
    uuid = running(rig)
    stop = change_power(rig.context, uuid, None, STOP, by=FLEET).operation_id
    start = change_power(rig.context, uuid, None, START, by=FLEET).operation_id
    assert stop
    assert start
    assert operations.lease(rig.db, stop, "a worker that waits for the guest", 60)
    deleting = delete_instance(rig.context, uuid, None, by=FLEET)

    assert rig.carry_out(deleting.operation_id) is WorkResult.DONE
    assert {rig.operation(item).state for item in (stop, start)} == {OperationState.CANCELLED}
    assert (rig.instance(uuid).state, rig.homes(uuid), rig.charges(uuid)) == (InstanceState.DELETED, [], [])
    assert rig.differences() == []


def test_refused_start_leaves_instance_stopped_with_reason(rig: Rig) -> None:
    uuid = running(rig)
    assert power(rig, uuid, STOP) is WorkResult.DONE
    rig.set_faults(rig.homes(uuid)[0], {"failures": {"start": {"probability": 1, "fault": "refused"}}})

    assert power(rig, uuid, START) is WorkResult.FAILED
    assert_state(rig, uuid, InstanceState.STOPPED, DomainState.SHUT_OFF)
    assert "simulated failure of start" in (rig.instance(uuid).error or "")


@pytest.mark.system
@pytest.mark.parametrize("kind", [START, STOP])
@pytest.mark.parametrize(
    "point",
    [
        "worker_before_hypervisor_{}",
        "worker_after_hypervisor_{}",
        "worker_before_settle_{}_commit",
        "worker_after_settle_{}",
    ],
)
@pytest.mark.matrix
def test_next_worker_finishes_start_or_stop_of_killed_worker(rig: Rig, kind: OperationKind, point: str) -> None:
    uuid = running(rig)
    if kind is START:
        power(rig, uuid, STOP)
    change_power(rig.context, uuid, None, kind, by=FLEET)
    point = point.format(kind)
    rig.wait_for_kill(rig.start_worker(*SHORT_LEASE, faults=f"{point}:kill"), point)
    rig.wait_for_leases()
    rig.sweep()
    rig.start_worker()

    wanted = InstanceState.RUNNING if kind is START else InstanceState.STOPPED
    rig.wait_for_state(uuid, wanted)
    assert_state(rig, uuid, wanted, DomainState.RUNNING if kind is START else DomainState.SHUT_OFF)


@pytest.mark.system
@pytest.mark.parametrize("kind", [START, STOP])
def test_start_or_stop_runs_once_if_api_is_killed_before_wake_up(
    rig: Rig, start_api: StartApi, kind: OperationKind
) -> None:
    uuid = running(rig)
    if kind is START:
        power(rig, uuid, STOP)
    point = "api_after_power_commit_before_wake"
    dying = start_api(faults=f"{point}:kill")
    assert dying.client().call("POST", f"/instances/{uuid}/{kind}").status == LOST
    rig.wait_for_kill(dying.process, point)
    [operation] = [found for found in operations.listing(rig.db, 10, instance=uuid) if not found.finished_at]

    repeated = change_power(rig.context, uuid, None, kind, by=FLEET)
    assert repeated.operation_id == operation.uuid
    assert rig.sweep().woken == 1
    rig.start_worker()

    wanted = InstanceState.RUNNING if kind is START else InstanceState.STOPPED
    rig.wait_for_state(uuid, wanted)
    assert_state(rig, uuid, wanted, DomainState.RUNNING if kind is START else DomainState.SHUT_OFF)
