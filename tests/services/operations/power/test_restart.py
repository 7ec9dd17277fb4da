"""Crashes and panics on simulated nodes, with and without the policy `on-failure`."""

from dataclasses import replace

import pytest

from fleet.agent.node.reporter import Reporter
from fleet.ledger.records import operations
from fleet.model.access.actor import FLEET
from fleet.model.domains.domain import DomainState, StopCause
from fleet.model.errors import ApiUnavailable, Conflict
from fleet.model.operations.operation import WorkResult
from fleet.services.operations.changes.resize_requests import resize_instance
from fleet.services.operations.deletion.delete import delete_instance
from fleet.services.operations.power import restart
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs.attempts import worker_of
from tests.support.rigs.operation_steps import domain_of, halt, power, running, watch
from tests.support.rigs.rig import Rig
from tests.support.services.update_setup import history, update

pytestmark = pytest.mark.system


@pytest.fixture
def rig(tmp_path, mariadb_ledger_url, redis_url):
    made = Rig(tmp_path, mariadb_ledger_url, redis_url)
    yield made
    made.close()


@pytest.fixture
def uuid(rig):
    return running(rig, "n1", restart="on-failure")


def crash(rig, uuid):
    """Return the restart that follows, or None."""
    halt(rig, uuid, DomainState.SHUT_OFF, stopped_by=StopCause.CRASHED)
    return next(iter(operations.unfinished(rig.db, uuid)), None)


def delay_seconds(start):
    return round((start.next_attempt_at - start.created_at) / 1e6)


def run_early(rig, start):
    execute(rig.db, "UPDATE operations SET next_attempt_at = 1 WHERE uuid = :uuid", uuid=start.uuid)
    return rig.carry_out(start.uuid)


def test_delay_grows_up_to_the_limit_and_a_manual_start_resets_it(rig, uuid):
    delays = []
    for _ in range(restart.RESTARTS_MAX):
        start = crash(rig, uuid)
        delays.append(delay_seconds(start))
        assert (rig.instance(uuid).state, rig.instance(uuid).error) == ("stopped", "guest crashed")
        assert run_early(rig, start) is WorkResult.DONE
        assert (rig.instance(uuid).state, rig.instance(uuid).error) == ("running", None)

    assert (delays, crash(rig, uuid)) == ([5, 10, 20, 40, 80], None)
    assert len(history(rig.db, uuid, "instance is not restarted again")) == 1
    rig.carry_out(power(rig, uuid, "start"))
    assert delay_seconds(crash(rig, uuid)) == 5


def test_stable_run_resets_the_delay(rig, uuid):
    run_early(rig, crash(rig, uuid))
    execute(rig.db, "UPDATE operations SET finished_at = finished_at - :age", age=restart.STABLE_SECONDS * 10**6)
    assert delay_seconds(crash(rig, uuid)) == 5


@pytest.mark.parametrize("cause", [StopCause.GUEST, StopCause.FORCED])
def test_shutdown_is_no_failure(rig, uuid, cause):
    halt(rig, uuid, DomainState.SHUT_OFF, stopped_by=cause)
    assert (rig.instance(uuid).state, operations.unfinished(rig.db, uuid)) == ("stopped", [])


@pytest.mark.parametrize(("command", "state"), [("stop", "stopped"), ("start", "running"), ("delete", "deleted")])
def test_command_during_the_delay_wins_at_once(rig, uuid, monkeypatch, command, state):
    monkeypatch.setattr(restart, "DELAY_SECONDS_FIRST", 3600)
    start = crash(rig, uuid)
    assert rig.carry_out(start.uuid) is WorkResult.NOT_TAKEN
    with pytest.raises(Conflict, match="start it instead"):
        power(rig, uuid, "reboot")

    wanted = (
        delete_instance(rig.context, uuid, None, by=FLEET).operation_id
        if command == "delete"
        else power(rig, uuid, command)
    )

    assert rig.carry_out(wanted) is WorkResult.DONE
    assert (rig.instance(uuid).state, rig.operation(start.uuid).state) == (state, "cancelled")


def test_removed_policy_ends_the_restart_and_leaves_nothing_in_the_request(rig, uuid):
    start = crash(rig, uuid)
    assert update(rig.context, uuid, restart="no").changed == ["restart"]

    assert run_early(rig, start) is WorkResult.CANCELLED
    assert "restart" not in rig.instance(uuid).request


def test_panicked_guest_is_destroyed_only_when_its_restart_is_stored(rig, uuid):
    halt(rig, uuid, DomainState.CRASHED)
    [start] = operations.unfinished(rig.db, uuid)
    assert (rig.instance(uuid).error, domain_of(rig, uuid).state) == ("guest kernel panicked", DomainState.CRASHED)

    watch(rig, uuid)
    assert domain_of(rig, uuid).state is DomainState.SHUT_OFF
    assert run_early(rig, start) is WorkResult.DONE


def test_guest_without_policy_goes_on_and_is_marked_until_it_reboots(rig, monkeypatch):
    uuid = running(rig, "n1")
    for _ in range(2):
        halt(rig, uuid, DomainState.CRASHED)
        watch(rig, uuid)
    assert (rig.instance(uuid).panicked, domain_of(rig, uuid).state) == (True, DomainState.RUNNING)
    assert len(history(rig.db, uuid, "guest kernel panicked")) == 1

    monkeypatch.setattr(rig.driver("n1"), "has_rebooted", lambda _uuid: True)
    watch(rig, uuid)
    assert (rig.instance(uuid).panicked, operations.unfinished(rig.db, uuid)) == (False, [])


def test_guest_without_policy_goes_on_while_the_api_is_down(rig, uuid):
    plain = running(rig, "n1")
    driver = rig.driver("n1")
    for domain in driver.domains():
        driver.put(replace(domain, state=DomainState.CRASHED))

    class Down:
        def call(self, *_args):
            raise ApiUnavailable("no answer")

    Reporter(replace(worker_of(rig.context, rig.drivers), control=Down(), node="n1")).step()

    assert [domain_of(rig, guest).state for guest in (plain, uuid)] == [DomainState.RUNNING, DomainState.CRASHED]


def test_crash_just_before_a_disk_resize_is_followed_by_a_restart(rig, uuid):
    resize = resize_instance(rig.context, uuid, {"disk_gb": 2}, by=FLEET).operation_id
    halt(rig, uuid, DomainState.SHUT_OFF, stopped_by=StopCause.CRASHED)

    assert rig.carry_out(resize) is WorkResult.FAILED
    assert "has just crashed" in rig.operation(resize).error
    watch(rig, uuid)
    [start] = operations.unfinished(rig.db, uuid)
    assert run_early(rig, start) is WorkResult.DONE
    assert (rig.instance(uuid).state, rig.instance(uuid).disk_gb) == ("running", 1)
