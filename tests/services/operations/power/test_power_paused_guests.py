"""Paused guests on simulated nodes: how they are shown, and what each operation does with them."""

from dataclasses import replace

import pytest

from fleet.agent.node import guests
from fleet.ledger.records import instances
from fleet.model.access.actor import FLEET
from fleet.model.domains.domain import DomainState, PauseReason, StopCause
from fleet.model.errors import Conflict
from fleet.model.operations.operation import WorkResult
from fleet.services.operations.changes.resize_requests import resize_instance
from fleet.services.recovery.loss import wanted_state
from tests.support.ledger.fleet_setup import rows
from tests.support.rigs.operation_steps import begin, carry_on, domain_of, forked, halt, idle, power, running, watch
from tests.support.rigs.rig import Rig
from tests.support.services.update_setup import history

pytestmark = pytest.mark.system


@pytest.fixture
def rig(tmp_path, mariadb_ledger_url, redis_url):
    made = Rig(tmp_path, mariadb_ledger_url, redis_url)
    yield made
    made.close()


@pytest.fixture
def uuid(rig):
    made = running(rig, "n1", sleep_after_idle_seconds=60)
    halt(rig, made, DomainState.PAUSED, paused_by=PauseReason.IO_ERROR)
    return made


def shown(rig, uuid):
    instance = rig.instance(uuid)
    return instance.shown_state, instance.pause_reason


def test_pause_is_shown_once_and_keeps_the_power_state(rig, uuid):
    other = running(rig, "n1")
    watch(rig, uuid)

    assert shown(rig, uuid) == ("paused", "io_error")
    assert len(history(rig.db, uuid, "guest was paused")) == 1
    assert {row["state"] for row in rows(rig.db, "SELECT state FROM instances")} == {"running"}
    for state, expected in {"paused": [uuid], "running": [other]}.items():
        assert [instance.uuid for instance in instances.listing(rig.db, None, 10, state=state)] == expected

    halt(rig, uuid, DomainState.RUNNING, paused_by=None)
    assert shown(rig, uuid) == ("running", None)
    halt(rig, uuid, DomainState.PAUSED, paused_by=PauseReason.USER)
    halt(rig, uuid, DomainState.SHUT_OFF, paused_by=None, stopped_by=StopCause.FORCED)
    assert shown(rig, uuid) == ("stopped", None)


@pytest.mark.parametrize(
    ("kind", "force", "state", "resumes"),
    [
        ("start", False, "running", False),
        ("stop", False, "stopped", True),
        ("stop", True, "stopped", False),
        ("reboot", False, "running", True),
        ("reboot", True, "running", False),
    ],
)
def test_each_power_command_ends_the_pause(rig, uuid, monkeypatch, *, kind, force, state, resumes):
    driver = rig.driver("n1")
    resumed = []
    resume = driver.resume
    monkeypatch.setattr(driver, "resume", lambda uuid: resumed.append(resume(uuid)))

    assert rig.carry_out(power(rig, uuid, kind, force=force)) is WorkResult.DONE

    watch(rig, uuid)
    assert (shown(rig, uuid), bool(resumed)) == ((state, None), resumes)


def test_failed_resume_leaves_it_paused(rig, uuid):
    rig.set_faults("n1", {"failures": {"start": {"probability": 1, "fault": "refused"}}})
    assert rig.carry_out(power(rig, uuid, "start")) is WorkResult.FAILED
    assert shown(rig, uuid) == ("paused", "io_error")


def test_fork_and_migration_leave_it_paused_and_it_neither_sleeps_nor_resizes(rig, uuid):
    assert idle(rig, uuid) == []
    with pytest.raises(Conflict, match="paused"):
        resize_instance(rig.context, uuid, {"cpus": 2}, by=FLEET)
    copy = forked(rig, uuid)
    assert rig.carry_out(copy.operation_id) is WorkResult.DONE
    assert carry_on(rig, begin(rig, uuid, "n2")) is WorkResult.DONE
    watch(rig, uuid)

    assert (shown(rig, uuid), rig.homes(uuid)) == (("paused", "io_error"), ["n2"])
    assert shown(rig, copy.uuid) == ("running", None)
    assert wanted_state(rig.instance(uuid), []) == "running"  # an evacuation boots it


def test_pause_during_an_operation_or_of_a_stopped_guest_is_not_shown(rig):
    uuid = running(rig, "n1")
    stop = power(rig, uuid, "stop")
    halt(rig, uuid, DomainState.PAUSED, paused_by=PauseReason.USER)
    assert shown(rig, uuid) == ("running", None)

    rig.carry_out(stop)
    halt(rig, uuid, DomainState.PAUSED, paused_by=PauseReason.USER)
    assert (shown(rig, uuid), domain_of(rig, uuid).state) == (("stopped", None), DomainState.PAUSED)


def test_process_that_does_not_end_is_shown_after_a_while(rig, monkeypatch):
    uuid = running(rig, "n1")
    halt(rig, uuid, DomainState.SHUTTING_DOWN)
    assert shown(rig, uuid) == ("running", None)

    monkeypatch.setattr(guests, "SHUTDOWN_SECONDS", 0)
    watch(rig, uuid)
    assert shown(rig, uuid) == ("paused", "shutting_down")


def test_adopted_guest_that_its_definition_preserves_is_left_alone(rig):
    uuid = running(rig, "n1")
    rig.driver("n1").put(replace(domain_of(rig, uuid), adopted=True))
    halt(rig, uuid, DomainState.CRASHED)

    assert (shown(rig, uuid), domain_of(rig, uuid).state) == (("paused", "panicked"), DomainState.CRASHED)
