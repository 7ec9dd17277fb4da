"""The shutdown timeout and what follows it, on simulated nodes whose guests need 80 s."""

from dataclasses import replace

import pytest

from fleet.agent.node.guests import GuestWatcher
from fleet.ledger.records import events, operations
from fleet.model.access.actor import FLEET
from fleet.model.domains.domain import DomainState, StopCause
from fleet.model.instances.update import InstanceUpdate
from fleet.model.lifecycle import OperationKind
from fleet.model.operations.operation import WorkResult
from fleet.services.operations.changes.update import update_instance
from fleet.services.operations.creation import fork
from fleet.services.operations.engine.retry import retry
from fleet.services.operations.node import guests
from fleet.services.operations.power.power import change_power
from fleet.services.recovery import returned_instances
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs.operation_steps import domain_of, power, running
from tests.support.rigs.rig import Rig

pytestmark = pytest.mark.system


@pytest.fixture
def rig(tmp_path, mariadb_ledger_url, redis_url):
    made = Rig(tmp_path, mariadb_ledger_url, redis_url, faults={"delays": {"shutdown": 80}})
    yield made
    made.close()


def carry_out(rig, operation, meanwhile=lambda: None, **means):
    """The guest's time passes at once."""
    driver = replace(rig.driver("n1"), sleep=lambda _seconds: meanwhile())
    return rig.carry_out(operation, hypervisor_of=lambda _node: driver, **means)


def stop(rig, uuid, seconds):
    return change_power(rig.context, uuid, None, OperationKind.STOP, shutdown_seconds=seconds, by=FLEET).operation_id


def cuts(rig, uuid):
    found = [event for event in events.listing(rig.db, "instance", uuid) if "power was cut" in event.message]
    return [(event.level, event.payload["shutdown_seconds"]) for event in found]


def change_domain(rig, uuid, **fields):
    rig.driver("n1").put(replace(domain_of(rig, uuid), **fields))


def power_off_from_inside(rig, uuid):
    change_domain(rig, uuid, state=DomainState.SHUT_OFF, stopped_by=StopCause.GUEST)
    GuestWatcher(rig.as_node("n1"), "n1", rig.driver("n1")).poll()


@pytest.mark.parametrize("kind", ["stop", "reboot"])
def test_slow_guest_runs_on_until_it_is_forced(rig, kind):
    uuid = running(rig, "n1")
    hasty = power(rig, uuid, kind)

    assert carry_out(rig, hasty) is WorkResult.FAILED

    instance = rig.instance(uuid)
    failed = rig.operation(hasty)
    assert "timeout of 60 s, and still runs" in failed.error
    assert f"`fleet instance {kind} {instance.uuid} --force`" in failed.error
    assert (failed.attempts, failed.warnings, cuts(rig, uuid)) == (1, [], [])
    assert (instance.state, instance.error, domain_of(rig, uuid).state) == ("running", None, DomainState.RUNNING)

    retry(rig.context, failed, by=FLEET)
    assert carry_out(rig, hasty) is WorkResult.FAILED
    assert carry_out(rig, power(rig, uuid, kind, force=True)) is WorkResult.DONE


def test_timeout_comes_from_the_stop_or_else_from_the_instance(rig):
    uuid = running(rig, "n1")
    update_instance(rig.context, uuid, None, InstanceUpdate(shutdown_seconds=90), by=FLEET)
    fed_watchdog = []
    assert carry_out(rig, power(rig, uuid, "reboot"), progressed=fed_watchdog.append) is WorkResult.DONE
    assert len(fed_watchdog) >= 80

    hasty = stop(rig, uuid, 5)
    assert carry_out(rig, hasty) is WorkResult.FAILED
    assert "timeout of 5 s" in rig.operation(hasty).error


def test_guest_that_obeys_a_stop_late_stays_off_despite_its_restart_policy(rig):
    uuid = running(rig, "n1", restart="on-failure")
    carry_out(rig, stop(rig, uuid, 5))

    power_off_from_inside(rig, uuid)

    instance = rig.instance(uuid)
    assert (instance.state, instance.error, operations.unfinished(rig.db, uuid)) == ("stopped", None, [])


@pytest.mark.parametrize(("late_seconds", "starts"), [(3500, 1), (3700, 0)])
def test_guest_that_obeys_a_reboot_late_is_started_once(rig, late_seconds, starts):
    uuid = running(rig, "n1")
    carry_out(rig, power(rig, uuid, "reboot"))
    execute(rig.db, f"UPDATE operations SET finished_at = finished_at - {late_seconds * 10**6}")

    power_off_from_inside(rig, uuid)

    queue = operations.unfinished(rig.db, uuid)
    assert [(start.kind, carry_out(rig, start.uuid)) for start in queue] == starts * [("start", WorkResult.DONE)]
    power_off_from_inside(rig, uuid)
    assert (rig.instance(uuid).state, operations.unfinished(rig.db, uuid)) == ("stopped", [])


@pytest.mark.parametrize("dumps_memory", [False, True])
def test_panicked_guest_loses_its_power(rig, dumps_memory):
    uuid = running(rig, "n1")
    instance = rig.instance(uuid)
    if dumps_memory:
        rig.as_node("n1").call(guests.report_panic, instance.node_id, uuid, instance.updated_at_us, has_rebooted=False)
    else:
        change_domain(rig, uuid, state=DomainState.CRASHED)
    stopping = stop(rig, uuid, 5)

    assert carry_out(rig, stopping) is WorkResult.DONE
    assert "had crashed, so its power was cut" in rig.operation(stopping).warnings[0]
    assert domain_of(rig, uuid).state is DomainState.SHUT_OFF


def test_cut_of_a_recovery_is_recorded_once_even_if_its_attempt_never_reports(rig):
    uuid = running(rig, "n1")
    rig.set_faults("n1", {"delays": {"shutdown": 80}, "script": [{"call": "stop", "nth": 1, "effect": "done"}]})
    execute(rig.db, "UPDATE instances SET state = 'lost', lost_from = 'stopped'")
    returned_instances.resume_returned(rig.context)
    (stopping,) = operations.unfinished(rig.db, uuid)

    assert carry_out(rig, stopping.uuid) is WorkResult.RETRY
    assert rig.operation(stopping.uuid).power_cut

    execute(rig.db, "UPDATE operations SET next_attempt_at = 1")
    assert carry_out(rig, stopping.uuid) is WorkResult.DONE
    assert (cuts(rig, uuid), domain_of(rig, uuid).state) == ([("warning", 60)], DomainState.SHUT_OFF)


def test_stop_with_a_longer_timeout_keeps_the_earlier_stop_from_failing(rig):
    uuid = running(rig, "n1")
    later = set()

    # Its clock stands still, so the worker does not ask for a cancel again.
    result = carry_out(rig, stop(rig, uuid, 1), lambda: later.add(stop(rig, uuid, 90)), monotonic=lambda: 0.0)

    assert (result, domain_of(rig, uuid).state) == (WorkResult.LEASE_LOST, DomainState.RUNNING)
    assert later == {stop(rig, uuid, None)}
    assert carry_out(rig, *later) is WorkResult.DONE
    assert cuts(rig, uuid) == []


def test_fork_inherits_it_and_its_deadline_grows_behind_a_stop(rig):
    uuid = running(rig, "n1", shutdown_seconds=900)

    def deadline_of_fork(name):
        created = fork.fork(rig.context, uuid, fork.fork_request(rig.instance(uuid), name), by=FLEET)
        assert rig.instance(created.uuid).shutdown_seconds == 900
        operation = rig.operation(created.operation_id)
        return (operation.deadline_at - operation.created_at) // 1_000_000

    alone = deadline_of_fork("first")
    power(rig, uuid, "stop")
    assert deadline_of_fork("second") == alone + 900
