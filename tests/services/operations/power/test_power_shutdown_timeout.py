"""The shutdown timeout and the report of a power cut, on simulated nodes whose guests need 80 s."""

from dataclasses import replace

import pytest

from fleet.ledger.records import events
from fleet.model.domains.domain import DomainState
from fleet.model.instances.update import InstanceUpdate
from fleet.model.lifecycle import OperationKind
from fleet.model.operations.operation import WorkResult
from fleet.services.operations.changes.update import update_instance
from fleet.services.operations.creation import fork
from fleet.services.operations.power.power import change_power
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
    return change_power(rig.context, uuid, None, OperationKind.STOP, shutdown_seconds=seconds).operation_id


def cuts(rig, uuid):
    found = [event for event in events.listing(rig.db, "instance", uuid) if "power was cut" in event.message]
    return [(event.level, event.payload["shutdown_seconds"]) for event in found]


def test_timeout_comes_from_the_stop_or_else_from_the_instance(rig):
    uuid = running(rig, "n1")
    hasty = power(rig, uuid, "reboot")
    assert carry_out(rig, hasty) is WorkResult.DONE
    assert "of 60 s, so its power was cut" in rig.operation(hasty).warnings[0]

    update_instance(rig.context, uuid, None, InstanceUpdate(shutdown_seconds=90))
    patient = power(rig, uuid, "reboot")
    fed_watchdog = []
    assert carry_out(rig, patient, progressed=fed_watchdog.append) is WorkResult.DONE
    assert not rig.operation(patient).power_cut
    assert len(fed_watchdog) >= 80

    assert carry_out(rig, stop(rig, uuid, 5)) is WorkResult.DONE
    assert sorted(cuts(rig, uuid)) == [("warning", 5), ("warning", 60)]


def test_cut_is_recorded_once_even_if_its_attempt_never_reports(rig):
    uuid = running(rig, "n1")
    rig.set_faults("n1", {"delays": {"shutdown": 80}, "script": [{"call": "stop", "nth": 1, "effect": "done"}]})
    stopping = stop(rig, uuid, 5)

    assert carry_out(rig, stopping) is WorkResult.RETRY
    assert rig.operation(stopping).power_cut

    execute(rig.db, "UPDATE operations SET next_attempt_at = 1")
    assert carry_out(rig, stopping) is WorkResult.DONE
    assert cuts(rig, uuid) == [("warning", 5)]


def test_stop_with_a_longer_timeout_keeps_the_earlier_stop_from_cutting(rig):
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

    def deadline_of_fork():
        created = fork.fork(rig.context, uuid, fork.fork_request(rig.instance(uuid), None))
        assert rig.instance(created.uuid).shutdown_seconds == 900
        operation = rig.operation(created.operation_id)
        return (operation.deadline_at - operation.created_at) // 1_000_000

    alone = deadline_of_fork()
    power(rig, uuid, "stop")
    assert deadline_of_fork() == alone + 900
