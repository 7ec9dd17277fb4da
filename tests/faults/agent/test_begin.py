"""An operation takes two calls, and a crash in or after the first leaves what the separate calls left."""

import shutil
import threading
from dataclasses import dataclass, field, replace
from typing import Any
from unittest.mock import Mock

import pytest
from pymysql.connections import Connection

from fleet.agent.creation import preflight
from fleet.agent.engine.dispatch import carry_out
from fleet.ledger.nodes import samples
from fleet.ledger.records import operations
from fleet.model.access.actor import FLEET
from fleet.model.domains.domain import DomainState
from fleet.model.errors import ApiUnavailable, DatabaseUnavailable
from fleet.model.lifecycle import OperationKind
from fleet.model.nodes.node import Scheduling
from fleet.model.operations.operation import WorkResult
from fleet.services.operations.creation import create
from fleet.services.operations.deletion.delete import delete_instance
from fleet.services.operations.engine.held_operation import HeldOperation
from fleet.services.operations.power.power import change_power
from fleet.services.recovery.loss import may_have_domain
from tests.support.hosts.measured_host import Host, install
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs.attempts import AsNode, worker_of
from tests.support.rigs.operation_steps import running
from tests.support.rigs.rig import WAIT_SECONDS_MAX, Rig, assert_made_once


class Crash(BaseException):
    pass


@dataclass
class Recording(AsNode):
    names: list[str] = field(default_factory=list)

    def call(self, call, /, *args, **kwargs):
        self.names.append(call.name)
        return super().call(call, *args, **kwargs)


class LosesFirstReply(AsNode):
    def call(self, call, /, *args, **kwargs):
        super().call(call, *args, **kwargs)
        raise ApiUnavailable("the reply was lost")


@pytest.fixture
def host(monkeypatch: pytest.MonkeyPatch) -> Host:
    return install(monkeypatch)


def calls_of(rig: Rig, operation: str, expected: WorkResult = WorkResult.DONE, **means: Any) -> list[str]:
    """The worker's clock stands still, so that a busy machine does not look like a stalled worker."""
    control = Recording(rig.as_node(rig.operation(operation).node).scope)
    assert rig.carry_out(operation, control=control, **{"monotonic": lambda: 0.0, **means}) is expected
    return control.names


def raising_at(point: str, error: BaseException):
    def fault(reached: str) -> None:
        if reached == point:
            raise error

    return fault


def expire_leases(rig: Rig) -> None:
    execute(rig.db, "UPDATE operations SET lease_expires_at = 0 WHERE state = 'running'")


@pytest.mark.parametrize("is_measured", [False, True])
def test_common_operations_take_two_calls(rig: Rig, host: Host, is_measured: bool) -> None:
    machine = host if is_measured else None
    created = rig.create()
    assert calls_of(rig, created.operation_id, machine=machine) == ["operation.begin", "create.done"]
    for kind in (OperationKind.STOP, OperationKind.START, OperationKind.REBOOT):
        operation = change_power(rig.context, created.uuid, None, kind, by=FLEET).operation_id
        assert calls_of(rig, operation, machine=machine) == ["operation.begin", "power.done"]
    operation = delete_instance(rig.context, created.uuid, None, by=FLEET).operation_id
    assert calls_of(rig, operation, machine=machine) == ["operation.begin", "delete.done"]


def test_create_needs_few_round_trips_to_the_database(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    created = rig.create()
    configuration = rig.context.configuration()
    rig.context = replace(rig.context, configuration=lambda: configuration, failing=Mock())  # two caches that expire
    control = rig.as_node(created.node)
    sent = []

    def query(connection: Connection, text: str) -> int:
        if not text.startswith(("SET ", "SELECT @@")):  # a new connection sends these
            sent.append(text.split(maxsplit=1)[0])
        return real_query(connection, text)

    real_query = Connection.query
    worker = worker_of(rig.context, rig.drivers)
    worker = replace(worker, control=control, node=created.node, monotonic=lambda: 0.0)
    with monkeypatch.context() as patch:
        patch.setattr(Connection, "query", query)
        assert carry_out(worker, created.operation_id) is WorkResult.DONE
    # The lease, the instance and the mark; then the lease again, the result and the next operation.
    assert sent == ["UPDATE", "SELECT", "UPDATE", "SELECT", "SELECT", "SELECT"]


def test_result_wakes_the_operation_that_was_requested_meanwhile(rig: Rig) -> None:
    created = rig.create()
    woken = []
    stops = []
    rig.context = replace(rig.context, wake=lambda wake_up: woken.append(wake_up.operation_uuid))

    def request_stop(point: str) -> None:
        if point == "worker_after_hypervisor_create":
            stops.append(change_power(rig.context, created.uuid, None, OperationKind.STOP, by=FLEET).operation_id)
            woken.clear()

    assert rig.carry_out(created.operation_id, fault=request_stop) is WorkResult.DONE
    assert woken == stops


def test_result_wakes_the_operation_that_began_to_wait_during_its_call(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    created = rig.create()
    woken = []
    stops = []
    rig.context = replace(rig.context, wake=lambda wake_up: woken.append(wake_up.operation_uuid))

    def read_lease_and_stall(*arguments):
        monkeypatch.setattr(operations, "held", read_lease)
        leased = read_lease(*arguments)
        stops.append(change_power(rig.context, created.uuid, None, OperationKind.STOP, by=FLEET).operation_id)
        assert rig.carry_out(stops[0]) is WorkResult.WAITS
        woken.clear()
        return leased

    read_lease = operations.held
    monkeypatch.setattr(operations, "held", read_lease_and_stall)
    assert calls_of(rig, created.operation_id) == ["operation.begin", "create.done"]
    assert woken == stops != []


@pytest.mark.parametrize("kind", [OperationKind.DELETE, OperationKind.STOP])
def test_operation_wakes_itself_if_the_one_before_ends_just_before_it_waits(
    rig: Rig, monkeypatch: pytest.MonkeyPatch, kind: OperationKind
) -> None:
    created = rig.create()
    leased = operations.lease(rig.db, created.operation_id, "a worker at work", 600)
    if kind is OperationKind.DELETE:
        waiting = delete_instance(rig.context, created.uuid, None, by=FLEET).operation_id
    else:
        waiting = change_power(rig.context, created.uuid, None, kind, by=FLEET).operation_id
    woken = []
    rig.context = replace(rig.context, wake=lambda wake_up: woken.append(wake_up.operation_uuid))

    def end_create_and_wait(operation: HeldOperation, why: str) -> WorkResult:
        rig.as_node(created.node).call(create.failed, leased, "cancelled", is_absent=True)
        assert rig.carry_out(waiting) is WorkResult.NOT_TAKEN
        woken.clear()
        return wait(operation, why)

    wait = HeldOperation.wait
    monkeypatch.setattr(HeldOperation, "wait", end_create_and_wait)
    assert rig.carry_out(waiting) is WorkResult.WAITS
    assert woken == [waiting]


def test_create_is_marked_before_the_hypervisor_hears_of_it(rig: Rig, host: Host) -> None:
    created = rig.create()
    with pytest.raises(Crash):
        rig.carry_out(created.operation_id, machine=host, fault=raising_at("worker_before_hypervisor_create", Crash()))
    assert may_have_domain(rig.db, created.uuid)

    samples.set_scheduling(rig.db, created.node, Scheduling.CORDONED, by=FLEET)
    host.available_mb = 0
    expire_leases(rig)
    assert calls_of(rig, created.operation_id, machine=host) == ["operation.begin", "create.done"]
    assert rig.homes(created.uuid) == [created.node]


@pytest.mark.parametrize("flaw", ["cordon", "memory", "libvirt"])
@pytest.mark.parametrize("accident", ["worker killed", "reply lost"])
def test_create_on_unfit_node_can_still_leave_after_an_accident(rig: Rig, host: Host, flaw: str, accident: str) -> None:
    created = rig.create()
    if flaw == "cordon":
        samples.set_scheduling(rig.db, created.node, Scheduling.CORDONED, by=FLEET)
    elif flaw == "memory":
        host.available_mb -= 1
    else:
        host.networks = None
    means = {
        "worker killed": {"fault": raising_at("worker_after_lease", Crash())},
        "reply lost": {"control": LosesFirstReply(rig.as_node(created.node).scope)},
    }
    with pytest.raises((Crash, ApiUnavailable)):
        rig.carry_out(created.operation_id, machine=host, **means[accident])
    assert not may_have_domain(rig.db, created.uuid)

    expire_leases(rig)
    assert calls_of(rig, created.operation_id, WorkResult.REDIRECTED, machine=host)[1:] == ["create.decline"]


def test_create_that_ends_at_once_is_not_marked(rig: Rig) -> None:
    cancelled = rig.create()
    execute(rig.db, "UPDATE operations SET cancel_requested_at = 1")
    exhausted = rig.create()
    execute(rig.db, "UPDATE operations SET attempts = attempts_max WHERE uuid = :uuid", uuid=exhausted.operation_id)
    deleted = rig.create()
    delete_instance(rig.context, deleted.uuid, None, by=FLEET)

    for created in (cancelled, exhausted, deleted):
        assert rig.carry_out(created.operation_id) in {WorkResult.CANCELLED, WorkResult.FAILED}
        assert (may_have_domain(rig.db, created.uuid), rig.homes(created.uuid)) == (False, [])


def test_worker_makes_the_calls_itself_after_an_error_of_the_database(rig: Rig) -> None:
    created = rig.create()
    rig.context = replace(rig.context, fault=raising_at("worker_after_preflight", DatabaseUnavailable("down")))

    made = calls_of(rig, created.operation_id)
    assert made == ["operation.begin", "create.begin", "operation.renew", "operation.mark_creating", "create.done"]
    assert rig.operation(created.operation_id).attempts == 1
    assert_made_once(rig, created.uuid)


def test_worker_that_stalls_after_its_first_call_leaves_the_guest_alone(rig: Rig) -> None:
    uuid = running(rig, "n1")
    stop = change_power(rig.context, uuid, None, OperationKind.STOP, by=FLEET).operation_id
    times = [0.0]

    def stall(point: str) -> None:
        if point == "worker_after_lease":
            times.append(60)
            expire_leases(rig)
            assert operations.lease(rig.db, stop, "another worker", 600)

    made = calls_of(rig, stop, WorkResult.LEASE_LOST, fault=stall, monotonic=lambda: times[-1])
    assert made == ["operation.begin", "operation.renew"]
    assert [domain.state for domain in rig.driver("n1").domains()] == [DomainState.RUNNING]


def test_forced_stops_get_past_a_file_system_that_hangs(rig: Rig, host: Host, monkeypatch: pytest.MonkeyPatch) -> None:
    uuids = [running(rig, "n1") for _ in range(2)]
    recovered = threading.Event()
    hanging = []

    def disk_usage(_path: object) -> None:
        hanging.append(threading.current_thread())
        recovered.wait(WAIT_SECONDS_MAX)
        hanging.clear()
        raise OSError

    monkeypatch.setattr(shutil, "disk_usage", disk_usage)
    monkeypatch.setattr(preflight, "MEASURE_SECONDS", 0.01)
    measuring = threading.Lock()
    for uuid in uuids:
        stop = change_power(rig.context, uuid, None, OperationKind.STOP, force=True, by=FLEET).operation_id
        assert rig.carry_out(stop, machine=host, measuring=measuring) is WorkResult.DONE
    assert measuring.locked()
    assert len(hanging) <= 1
    recovered.set()
    assert measuring.acquire(timeout=WAIT_SECONDS_MAX)
