"""Sleepy instances on simulated nodes."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from fleet.agent.node.guests import GuestWatcher
from fleet.ledger.records import instances
from fleet.model.access.actor import FLEET
from fleet.model.lifecycle import OperationKind
from fleet.model.operations.operation import WorkResult
from fleet.services.operations.engine.cancel import end_overdue
from fleet.services.operations.power.power import change_power
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs.operation_steps import assert_stays, begin, carry_on, idle, running
from tests.support.rigs.rig import Rig

pytestmark = pytest.mark.system


@pytest.fixture
def rig(tmp_path: Path, mariadb_ledger_url: str, redis_url: str) -> Iterator[Rig]:
    made = Rig(tmp_path, mariadb_ledger_url, redis_url)
    yield made
    made.close()


@pytest.fixture
def uuid(rig: Rig) -> str:
    return running(rig, "n1", sleep_after_idle_seconds=60)


def test_idle_instance_sleeps_and_keeps_its_charge(rig: Rig, uuid: str) -> None:
    regular = running(rig, "n1")
    assert rig.carry_out(*idle(rig, uuid)) is WorkResult.DONE
    GuestWatcher(rig.as_node("n1"), "n1", rig.driver("n1")).poll()

    for state, expected in {"sleeping": [uuid], "stopped": [], "running": [regular]}.items():
        assert [one.uuid for one in instances.listing(rig.db, None, 10, state=state)] == expected
    assert (len(rig.charges(uuid)), rig.differences(), idle(rig, regular)) == (1, [], [])


@pytest.mark.parametrize(
    ("kind", "force", "state"),
    [("start", False, "running"), ("reboot", False, "running"), ("stop", False, "stopped"), ("stop", True, "stopped")],
)
def test_only_a_forced_stop_does_not_restore(rig: Rig, uuid: str, kind: str, force: bool, state: str) -> None:
    rig.carry_out(*idle(rig, uuid))
    operation = change_power(rig.context, uuid, None, OperationKind(kind), force=force, by=FLEET).operation_id
    if not force:
        assert rig.carry_out(operation) is WorkResult.WAITS
        assert rig.instance(uuid).shown_state == "running"

    assert rig.carry_out(operation) is WorkResult.DONE
    assert (rig.instance(uuid).shown_state, rig.driver("n1").domains()[0].stopped_by) == (state, None)


def test_migration_restores_first(rig: Rig, uuid: str) -> None:
    rig.carry_out(*idle(rig, uuid))
    operation = begin(rig, uuid, "n2")

    assert [carry_on(rig, operation), carry_on(rig, operation)] == [WorkResult.WAITS, WorkResult.DONE]
    assert_stays(rig, uuid, "n2")


@pytest.mark.parametrize("saved", [False, True])
def test_start_cancels_a_sleep_unless_the_guest_is_saved(rig: Rig, uuid: str, saved: bool) -> None:
    [sleep] = idle(rig, uuid)
    if saved:  # by a worker that died
        rig.driver("n1").save(uuid, print, lambda: False)
    assert change_power(rig.context, uuid, None, OperationKind.START, by=FLEET).operation_id != sleep

    assert rig.carry_out(sleep) is (WorkResult.DONE if saved else WorkResult.CANCELLED)
    assert rig.instance(uuid).sleeping is saved


def test_failed_sleep_is_not_repeated_at_once(rig: Rig, uuid: str) -> None:
    rig.set_faults("n1", {"script": [{"call": "save", "nth": 1, "fault": "refused"}]})

    assert rig.carry_out(*idle(rig, uuid)) is WorkResult.FAILED
    assert (rig.instance(uuid).shown_state, idle(rig, uuid)) == ("running", [])


def test_watcher_follows_the_saved_memory(rig: Rig, uuid: str) -> None:
    driver = rig.driver("n1")
    driver.save(uuid, print, lambda: False)
    GuestWatcher(rig.as_node("n1"), "n1", driver).poll()
    assert rig.instance(uuid).shown_state == "sleeping"

    driver.stop(uuid, force=True)
    GuestWatcher(rig.as_node("n1"), "n1", driver).poll()
    assert rig.instance(uuid).shown_state == "stopped"


@pytest.mark.parametrize("taken", [False, True])
def test_deadline_leaves_the_guest_running(rig: Rig, uuid: str, taken: bool) -> None:
    [sleep] = idle(rig, uuid)
    execute(rig.db, "UPDATE operations SET deadline_at = 1")
    if taken:
        rig.carry_out(sleep)
    end_overdue(rig.db)

    assert (rig.operation(sleep).state, rig.driver("n1").domains()[0].state) == ("failed", "running")
