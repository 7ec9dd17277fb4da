"""Maintenances on simulated nodes. The tests run the reconciler's passes and the workers' attempts themselves."""

from dataclasses import replace
from unittest.mock import patch

import pytest

from fleet.agent.node.guests import GuestWatcher
from fleet.ledger.nodes import maintenance_nodes
from fleet.ledger.records import operations
from fleet.ledger.records.task_state import tasks
from fleet.model.access.actor import FLEET
from fleet.model.domains.domain import DomainState, StopCause
from fleet.model.errors import Conflict
from fleet.model.lifecycle import OperationKind
from fleet.model.nodes.node import Scheduling
from fleet.model.tasks.task import TaskKind
from fleet.services.audit.after_backup import discard_open_work
from fleet.services.inventory import nodes
from fleet.services.monitoring import node_metrics
from fleet.services.operations.deletion.delete import delete_instance
from fleet.services.operations.power.power import change_power
from fleet.services.tasks import drain, maintenance, maintenance_restart, maintenance_wave, steps
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs.domains import ADMIN
from tests.support.rigs.maintenance_steps import advance, bring_back, n1, site, start_n1, states_of_n1, stopped
from tests.support.rigs.operation_steps import domain_of, power, running
from tests.support.rigs.sites import OTHERS, REFUSES, Outage, site_on_emptied_ledger

pytestmark = pytest.mark.system

__all__ = ["site", "site_on_emptied_ledger", "stopped"]


def test_a_wave_waits_for_the_last_one_and_a_cordoned_node_stays_so(site: Outage) -> None:
    guests = site.fill(2)
    site.schedule("cordoned", "n4")
    plan = maintenance.start(site.context, nodes_at_once="50%", dry_run=True, by=FLEET)
    assert ([member.wave for member in plan.members], plan.expected_moves, site.count("tasks")) == ([2, 1, 1, 2], 2, 0)

    task = maintenance.start(site.context, nodes_at_once="50%", by=FLEET).task
    for ready in (["n2", "n3"], ["n3"], ["n1", "n4"], ["n4"]):
        advance(site)
        assert sorted(maintenance_nodes.in_maintenance(site.db)) == ready
        bring_back(site, ready[0])

    (ended,) = tasks.listing(site.db, 9, kind=TaskKind.MAINTENANCE)
    assert (ended.id, ended.state, "fleet rebalance" in ended.reason) == (task.id, "done", True)
    assert len(tasks.listing(site.db, 9, kind=TaskKind.DRAIN)) == 4
    assert (states_of_n1(site), nodes.get(site.db, "n4").scheduling) == (("finished", "enabled"), "cordoned")
    assert {site.instance(uuid).node for uuid in guests} <= {"n2", "n3"}
    assert site.differences() == []


def test_a_second_start_and_an_early_done_are_refused(site: Outage) -> None:
    start_n1(site)
    with pytest.raises(Conflict, match="already running"):
        start_n1(site)
    with pytest.raises(Conflict, match="not ready"):
        maintenance.done(site.context, "n1", by=FLEET)
    assert states_of_n1(site) == ("waiting", "enabled")


@pytest.mark.parametrize("starts_late", [False, True])
def test_no_guest_is_stopped_without_consent(site: Outage, starts_late: bool) -> None:
    uuid = running(site, "n1")
    if starts_late:
        site.stop(uuid)
        site.work()
    start_n1(site)
    advance(site, 1)
    power(site, uuid, "start")
    advance(site)
    assert (*states_of_n1(site), site.instance(uuid).state) == ("left_out", "enabled", "running")
    assert "pinned" in n1(site).unmovable[0]["why"]
    assert ("--ignore-pins" in n1(site).unmovable[0]["why"]) is not starts_late
    assert n1(site).why.endswith("on it; --ignore-pins moves such guests away and back")


def test_a_node_opens_only_with_a_new_sample_and_an_answer(site: Outage, stopped: str) -> None:
    assert b'node_in_maintenance{node="n1"} 1.0\n' in b"".join(node_metrics.exposition(site.db))
    maintenance.done(site.context, "n1", by=FLEET)
    advance(site, 1)
    site.publish("n1")
    maintenance.done(site.context, "n1", by=FLEET)  # a repeat needs no further sample
    maintenance_wave.advance(replace(site.context, ask=lambda *_: {"error": "libvirtd is down"}))
    assert states_of_n1(site) == ("returning", "cordoned")
    advance(site, 2)
    maintenance.done(site.context, "n1", by=FLEET)
    assert (*states_of_n1(site), site.instance(stopped).state) == ("finished", "enabled", "running")


def test_a_ready_node_outlasts_a_cancel(site: Outage, stopped: str) -> None:
    maintenance.cancel(site.context, by=FLEET)
    advance(site, 1)
    assert (*states_of_n1(site), site.instance(stopped).state) == ("ready", "cordoned", "stopped")
    with pytest.raises(Conflict, match="still ready"):
        start_n1(site)
    bring_back(site)
    assert (*states_of_n1(site), site.instance(stopped).state) == ("finished", "enabled", "running")
    assert start_n1(site).state == "running"


@pytest.mark.parametrize("rounds", [0, 1, 2])
def test_a_cancel_before_ready_undoes_everything(site: Outage, rounds: int) -> None:
    uuid = running(site, "n1")
    task = start_n1(site, stop_unmovable=True)
    advance(site, rounds)
    steps.cancel(site.context, task.id, by=FLEET)
    advance(site, 2)
    assert (*states_of_n1(site), site.instance(uuid).state) == ("skipped", "enabled", "running")


def test_its_shutdown_timeout_overrides_that_of_the_guest(site: Outage) -> None:
    uuid = running(site, "n1", shutdown_seconds=90)
    start_n1(site, stop_unmovable=True, shutdown_seconds=600)
    advance(site)
    (stop,) = operations.listing(site.db, 1, instance=uuid)
    assert (stop.kind, stop.shutdown_seconds) == ("stop", 600)


@pytest.fixture
def slow(site: Outage) -> str:
    """A guest on n1 that has not obeyed the maintenance's stop."""
    uuid = running(site, "n1", shutdown_seconds=1)
    site.set_faults("n1", {"delays": {"shutdown": 1.01}})
    start_n1(site, stop_unmovable=True)
    advance(site)
    return uuid


def test_it_waits_for_a_guest_that_does_not_shut_down(site: Outage, slow: str) -> None:
    advance(site, 2)
    guest = site.instance(slow)
    stops = [operation for operation in operations.listing(site.db, 10, instance=slow) if operation.kind == "stop"]
    assert (n1(site).state, guest.state, [stop.state for stop in stops]) == ("draining", "running", ["failed"])
    assert f"`fleet instance stop {slow} --force`" in n1(site).why

    maintenance.skip(site.context, "n1", by=FLEET)
    advance(site, 2)
    assert (*states_of_n1(site), domain_of(site, slow).state) == ("skipped", "enabled", "running")


@pytest.mark.parametrize(("ended_by", "afterwards"), [("admin", "running"), ("guest", "running"), ("owner", "stopped")])
def test_it_goes_on_once_that_guest_is_off(site: Outage, slow: str, ended_by: str, afterwards: str) -> None:
    if ended_by == "guest":
        site.driver("n1").put(replace(domain_of(site, slow), state=DomainState.SHUT_OFF, stopped_by=StopCause.GUEST))
        GuestWatcher(site.as_node("n1"), "n1", site.driver("n1")).poll()
    else:
        scope = site.instance(slow).namespace if ended_by == "owner" else None
        change_power(site.context, slow, scope, OperationKind.STOP, force=True, by=FLEET)
    advance(site, 2)
    assert (n1(site).state, site.instance(slow).state) == ("ready", "stopped")

    bring_back(site)
    assert (n1(site).state, site.instance(slow).state) == ("finished", afterwards)


def test_it_names_the_panicked_guest_whose_power_was_cut(site: Outage) -> None:
    panicked = site.instance(running(site, "n1"))
    site.driver("n1").put(replace(domain_of(site, panicked.uuid), state=DomainState.CRASHED))
    running(site, "n1")
    site.set_faults("n1", {"delays": {"shutdown": 0.01}})
    start_n1(site, stop_unmovable=True)
    advance(site)
    (warning,) = maintenance.latest(site.context).warnings
    assert f"{panicked.name} on n1: the guest had crashed, so its power was cut" in warning


def test_deadline_of_its_drain_grows_once_by_a_shutdown(site: Outage) -> None:
    uuid = running(site, "n1", shutdown_seconds=900)
    power(site, uuid, "reboot")
    site.elect()
    site.step(start_n1(site, ignore_pins=True))
    task = steps.get(site.context, n1(site).drain_id)
    site.step(task)

    for passed_seconds, state in ((7200, "running"), (800, "running"), (100, "failed")):
        execute(site.db, f"UPDATE tasks SET deadline_at = deadline_at - {passed_seconds * 10**6}")
        site.step(task)
        assert steps.get(site.context, task.id).state == state


def test_a_skipped_ready_node_waits_for_its_uncordon(site: Outage, stopped: str) -> None:
    with pytest.raises(Conflict, match="in maintenance"):
        drain.set_scheduling(site.context, "n1", Scheduling.ENABLED, ADMIN)
    maintenance.skip(site.context, "n1", by=FLEET)
    with pytest.raises(Conflict, match="skipped"):
        maintenance.done(site.context, "n1", by=FLEET)
    advance(site, 1)
    assert (*states_of_n1(site), site.instance(stopped).state) == ("skipped", "cordoned", "stopped")
    drain.set_scheduling(site.context, "n1", Scheduling.ENABLED, ADMIN)
    advance(site, 1)
    assert site.instance(stopped).state == "running"


def test_an_operators_cordon_outlasts_the_maintenance(site: Outage, stopped: str) -> None:
    drain.set_scheduling(site.context, "n1", Scheduling.CORDONED, ADMIN)
    bring_back(site)
    assert (*states_of_n1(site), site.instance(stopped).state) == ("finished", "cordoned", "running")


def test_an_owner_cannot_start_on_a_ready_node_and_its_stop_lasts(site: Outage, stopped: str) -> None:
    with pytest.raises(Conflict, match="in maintenance"):
        power(site, stopped, "start")
    with patch("fleet.ledger.records.task_state.maintenance_guests.must_stay_off", return_value=False):
        power(site, stopped, "start")  # it was checked just before the node became ready
    site.work()
    assert site.instance(stopped).state == "stopped"
    site.stop(stopped)
    bring_back(site)
    assert site.instance(stopped).state == "stopped"


def test_a_deleted_guest_and_a_removed_node_hold_nothing_up(site: Outage, stopped: str) -> None:
    delete_instance(site.context, stopped, None, by=FLEET)
    site.work()
    nodes.remove(site.db, "n1", ADMIN)
    advance(site, 2)
    assert (maintenance.latest(site.context).task.state, site.count("maintenance_guests")) == ("done", 0)


def test_a_crash_before_the_stop_or_the_start_leaves_no_guest_off(site: Outage) -> None:
    uuid = running(site, "n1")
    start_n1(site, stop_unmovable=True)
    for act, module, state in ((advance, maintenance_wave, "stopped"), (bring_back, maintenance_restart, "running")):
        with patch.object(module, "queue_power_change", side_effect=SystemExit), pytest.raises(SystemExit):
            act(site)
        advance(site, 2)
        assert site.instance(uuid).state == state


def test_a_foreign_domain_holds_the_node_and_no_guest_stops(site: Outage) -> None:
    uuid = running(site, "n1")
    site.driver("n1").put(replace(domain_of(site, uuid), uuid=site.context.new_uuid(), name="alien", owned=False))
    start_n1(site, stop_unmovable=True)
    advance(site)
    assert (n1(site).state, "alien" in n1(site).why, site.instance(uuid).state) == ("draining", True, "running")


def test_a_failed_drain_holds_the_wave_until_it_is_repeated(site: Outage) -> None:
    site.fill(1)
    for name in OTHERS:
        site.set_faults(name, REFUSES)
    start_n1(site, stop_unmovable=True)
    advance(site, 9)
    assert (n1(site).state, "its drain failed" in n1(site).why) == ("draining", True)
    for name in OTHERS:
        site.set_faults(name, {})
    site.drain()
    advance(site)
    bring_back(site)
    assert states_of_n1(site) == ("finished", "enabled")


def test_the_task_says_why_no_node_can_go_and_continues_later(site: Outage) -> None:
    site.fill(1)
    site.schedule("cordoned", *OTHERS)
    task = site.step(start_n1(site))
    assert task.reason.startswith("no node can go: n1")
    site.schedule("enabled", "n2")
    execute(site.db, "UPDATE tasks SET params = JSON_OBJECT()")
    advance(site)
    assert n1(site).state == "ready"


def test_a_former_leader_begins_no_wave(site: Outage) -> None:
    task = start_n1(site)
    execute(site.db, "UPDATE tasks SET lease_number = lease_number + 1")
    maintenance.step(site.context, task)
    assert states_of_n1(site) == ("waiting", "enabled")


@pytest.mark.parametrize(("rounds", "state"), [(2, "draining"), (3, "ready")])
def test_a_restored_backup_undoes_the_wave_once_its_node_answers(site: Outage, rounds: int, state: str) -> None:
    uuid = running(site, "n1")
    start_n1(site, stop_unmovable=True)
    advance(site, rounds)
    assert n1(site).state == state
    discard_open_work(site.db, "test")
    advance(site, 1)
    assert (*states_of_n1(site), site.instance(uuid).state) == ("returning", "cordoned", "stopped")
    site.publish("n1")
    advance(site, 2)
    assert (*states_of_n1(site), site.instance(uuid).state) == ("finished", "enabled", "running")


def test_a_sibling_settles_until_the_operator_proceeds(site: Outage) -> None:
    """The statements on MariaDB. `tests/overlap/test_maintenance_siblings.py` has the rules."""
    running(site, "n1", tags={"role": "db"})
    second = running(site, "n2", affinity={"prefer_without_tag": ["role=db"]})
    task = maintenance.start(
        site.context, exclude=["n3", "n4"], stop_unmovable=True, settle_seconds=3600, by=FLEET
    ).task
    advance(site, 3)
    bring_back(site)
    assert "gets 3600 s to settle" in site.step(task).reason
    maintenance.proceed(site.context, "n2", by=FLEET)
    advance(site, 2)
    assert site.instance(second).state == "stopped"
