"""What owners, operators and failures do to a node while a maintenance holds it."""

from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from typing import Any
from unittest.mock import patch

import pytest

from fleet.ledger.nodes import outages, samples
from fleet.ledger.records.task_state import tasks
from fleet.model.access.actor import FLEET
from fleet.model.errors import Conflict
from fleet.model.nodes.node import Scheduling
from fleet.services.inventory import nodes
from fleet.services.operations.changes.resize_requests import resize_instance
from fleet.services.operations.creation.fork import fork, fork_request
from fleet.services.operations.deletion.delete import delete_instance
from fleet.services.operations.engine.retry import retry
from fleet.services.operations.moves.migration_requests import migrate_instance
from fleet.services.recovery import lost_node
from fleet.services.scheduling.place import Refusal
from fleet.services.tasks import drain, maintenance, maintenance_wave, runner, steps
from tests.support.ledger.fleet_setup import execute, rows
from tests.support.rigs.domains import ADMIN
from tests.support.rigs.maintenance_steps import advance, bring_back, n1, site, start_n1, states_of_n1, stopped
from tests.support.rigs.operation_steps import power, running
from tests.support.rigs.sites import Outage, site_on_emptied_ledger
from tests.support.services import placement_setup

pytestmark = pytest.mark.system

__all__ = ["site", "site_on_emptied_ledger", "stopped"]

STATES = ("waiting", "draining", "ready", "returning")


def reach(site: Outage, state: str) -> str:
    """Take n1 to a state. Return its pinned guest, which is stopped from `ready` on."""
    uuid = running(site, "n1")
    task = start_n1(site, stop_unmovable=True)
    if state != "waiting":
        site.step(task)
    if state in {"ready", "returning"}:
        advance(site, 3)
    if state == "returning":
        maintenance.done(site.context, "n1", by=FLEET)
    assert n1(site).state == state
    return uuid


def preceded(owner: object, name: str, rival: Callable[[], object]) -> AbstractContextManager[object]:
    """Let a rival act just before the next call of a function."""
    function = getattr(owner, name)
    rivals = [rival]

    def late(*arguments: Any, **options: Any) -> Any:
        if rivals:
            rivals.pop()()
        return function(*arguments, **options)

    return patch.object(owner, name, late)


def running_domains(site: Outage) -> list[str]:
    return [domain.name for domain in site.driver("n1").domains() if domain.state.holds_capacity]


@pytest.mark.parametrize("state", ["draining", "ready"])
def test_no_create_migration_or_fork_lands_on_the_node(site: Outage, state: str) -> None:
    elsewhere = running(site, "n2")
    uuid = reach(site, state)
    assert isinstance(placement_setup.create(site.context, namespace="system", placement={"node": "n1"}), Refusal)
    assert isinstance(migrate_instance(site.context, site.instance(elsewhere), "n1", by=FLEET), Refusal)
    with suppress(Conflict):
        fork(site.context, uuid, fork_request(site.instance(uuid)), by=FLEET)
    assert site.count("charges") == 2


def test_a_create_that_was_admitted_before_the_wave_moves_away(site: Outage) -> None:
    site.schedule("cordoned", "n2", "n3", "n4")
    created = site.create()
    site.schedule("enabled", "n2")
    site.step(start_n1(site))
    maintenance_wave.advance(site.context)
    assert n1(site).state == "draining"
    advance(site)
    assert (n1(site).state, site.homes(created.uuid)) == ("ready", ["n2"])


def test_a_resize_on_a_ready_node_starts_nothing(site: Outage, stopped: str) -> None:
    resize_instance(site.context, stopped, {"cpus": 2}, by=FLEET)
    site.work()
    assert running_domains(site) == []
    bring_back(site)
    assert (site.instance(stopped).state, site.instance(stopped).cpus) == ("running", 2)


def test_a_forced_fork_runs_no_guest_on_a_ready_node(site: Outage, stopped: str) -> None:
    request = fork_request(site.instance(stopped))
    with pytest.raises(Conflict, match="in maintenance"):
        fork(site.context, stopped, request, force=True, by=FLEET)
    with patch("fleet.ledger.records.task_state.maintenance_guests.must_stay_off", return_value=False):
        fork(site.context, stopped, request, force=True, by=FLEET)  # it was checked just before the node became ready
    site.work()
    assert (running_domains(site), site.count("charges"), site.differences()) == ([], 1, [])


def test_a_retried_create_runs_no_guest_on_a_ready_node(site: Outage) -> None:
    created = site.create(placement={"node": "n1"})
    # Its worker could not prove that no domain exists, so it keeps its charge.
    execute(site.db, "UPDATE operations SET state = 'failed', finished_at = {now}")
    execute(site.db, "UPDATE instances SET state = 'error'")
    start_n1(site, stop_unmovable=True)
    advance(site, 3)
    assert n1(site).state == "ready"
    retry(site.context, site.operation(created.operation_id), by=FLEET)
    site.work()
    assert running_domains(site) == []
    bring_back(site)
    retry(site.context, site.operation(created.operation_id), by=FLEET)
    site.work()
    assert site.instance(created.uuid).state == "running"


def test_a_cordon_just_as_the_wave_begins_lasts(site: Outage) -> None:
    task = start_n1(site)
    with preceded(nodes, "schedule", lambda: site.step(task)):
        drain.set_scheduling(site.context, "n1", Scheduling.CORDONED, ADMIN)
    advance(site, 2)
    if n1(site).state == "ready":
        bring_back(site)
    assert states_of_n1(site)[1] == "cordoned"


def test_an_uncordon_just_as_the_node_becomes_ready_is_refused(site: Outage) -> None:
    site.step(start_n1(site))
    with preceded(nodes, "schedule", lambda: advance(site, 1)), pytest.raises(Conflict, match="in maintenance"):
        drain.set_scheduling(site.context, "n1", Scheduling.ENABLED, ADMIN)
    assert states_of_n1(site) == ("ready", "cordoned")


def test_an_owners_stop_just_before_that_of_the_maintenance_lasts(site: Outage) -> None:
    uuid = reach(site, "draining")
    with preceded(maintenance_wave, "_hold", lambda: site.stop(uuid)):
        advance(site, 3)
    bring_back(site)
    assert (n1(site).state, site.instance(uuid).state) == ("finished", "stopped")


@pytest.mark.parametrize("scheduling", [Scheduling.CORDONED, Scheduling.ENABLED])
def test_a_cordon_or_an_uncordon_takes_a_draining_node_out(site: Outage, scheduling: Scheduling) -> None:
    uuid = reach(site, "draining")
    drain.set_scheduling(site.context, "n1", scheduling, ADMIN)
    advance(site, 2)
    assert (*states_of_n1(site), site.instance(uuid).state) == ("skipped", scheduling, "running")


def test_an_operators_drain_holds_a_waiting_node_back_and_leaves_it_cordoned(site: Outage) -> None:
    site.fill(1)
    task = start_n1(site)
    own = site.drain()
    assert "being drained already" in site.step(task).reason
    site.run(own)
    execute(site.db, "UPDATE tasks SET params = JSON_OBJECT() WHERE node = ''")
    advance(site, 2)
    bring_back(site)
    assert states_of_n1(site) == ("finished", "cordoned")


@pytest.mark.parametrize("end", ["skip", "cancel"])
@pytest.mark.parametrize("state", STATES)
def test_skip_and_cancel_do_what_the_manual_says(site: Outage, state: str, end: str) -> None:
    uuid = reach(site, state)
    if end == "skip":
        maintenance.skip(site.context, "n1", by=FLEET)
    else:
        maintenance.cancel(site.context, by=FLEET)
    site.publish("n1")
    advance(site, 2)
    expected = {
        ("ready", "skip"): ("skipped", "cordoned", "stopped"),
        ("returning", "skip"): ("skipped", "cordoned", "stopped"),
        ("ready", "cancel"): ("ready", "cordoned", "stopped"),
        ("returning", "cancel"): ("finished", "enabled", "running"),
    }.get((state, end), ("skipped", "enabled", "running"))
    assert (*states_of_n1(site), site.instance(uuid).state) == expected
    assert tasks.activity(site.db) == []


@pytest.mark.parametrize("state", STATES)
def test_a_node_that_dies_keeps_its_state_and_goes_on_after_its_return(site: Outage, state: str) -> None:
    uuid = reach(site, state)
    site.kill("n1")
    samples.mark_missing(site.db, 100)
    advance(site, 2)
    assert n1(site).state == state
    assert n1(site).why
    assert bool(outages.read(site.db).outages) == (state in {"waiting", "draining"})
    site.revive()
    site.publish("n1")
    execute(site.db, "UPDATE tasks SET params = JSON_OBJECT() WHERE node = ''")
    advance(site, 3)
    bring_back(site)
    assert (*states_of_n1(site), site.instance(uuid).state) == ("finished", "enabled", "running")


@pytest.mark.parametrize("state", ["draining", "ready"])
def test_an_evacuated_node_stays_cordoned_and_its_guest_runs_elsewhere(site: Outage, state: str) -> None:
    uuid = reach(site, state)
    site.run(site.evacuate(rebuild=True))
    advance(site, 2)
    assert states_of_n1(site) == ("skipped" if state == "draining" else "ready", "cordoned")
    assert site.instance(uuid).state == "running"
    assert site.instance(uuid).node != "n1"


@pytest.mark.parametrize("state", STATES)
def test_a_node_that_is_given_up_is_skipped(site: Outage, state: str) -> None:
    reach(site, state)
    site.kill("n1")
    samples.mark_missing(site.db, 100)
    lost_node.give_up(site.context, "n1", ADMIN)
    advance(site, 3)
    assert (n1(site).state, maintenance.latest(site.context).task.state) == ("skipped", "done")


def test_an_owner_may_start_its_guest_once_the_work_is_done(site: Outage, stopped: str) -> None:
    maintenance.done(site.context, "n1", by=FLEET)
    power(site, stopped, "start")
    site.work()
    bring_back(site)
    assert (site.instance(stopped).state, site.count("maintenance_guests")) == ("running", 0)


def test_a_guest_that_is_deleted_while_it_stops_holds_nothing_up(site: Outage) -> None:
    uuid = reach(site, "draining")
    site.step(tasks.listing(site.db, 1, node="n1")[0])
    maintenance_wave.advance(site.context)
    assert site.count("maintenance_guests") == 1
    delete_instance(site.context, uuid, None, by=FLEET)
    advance(site, 3)
    assert (n1(site).state, site.count("maintenance_guests")) == ("ready", 0)


def test_a_reconciler_that_dies_after_each_of_its_writes_still_finishes(site: Outage) -> None:
    (movable,) = site.fill(1)
    pinned = running(site, "n1")
    task = start_n1(site, stop_unmovable=True)
    unit = type(site.db).unit

    def ledger() -> list[object]:
        return rows(site.db, "CHECKSUM TABLE tasks, task_moves, maintenance_nodes, maintenance_guests, operations")

    def write_and_die(*arguments: Any, **options: Any) -> Any:
        """A transaction that only repeats an earlier write does not count, or no pass would ever get beyond it."""
        before = ledger()
        result = unit(*arguments, **options)
        if ledger() != before:
            raise SystemExit
        return result

    for _ in range(30):
        passes = [lambda own=own: runner.advance(site.context, site.lease, own.id) for own in tasks.activity(site.db)]
        for one_pass in (*passes, lambda: maintenance_wave.advance(site.context)):
            with patch.object(type(site.db), "unit", write_and_die), suppress(SystemExit):
                one_pass()
        site.work()
        if n1(site).state == "ready":
            assert running_domains(site) == []
            maintenance.done(site.context, "n1", by=FLEET)
            site.publish("n1")
    assert (steps.get(site.context, task.id).state, *states_of_n1(site)) == ("done", "finished", "enabled")
    assert (site.instance(pinned).state, site.instance(movable).node != "n1") == ("running", True)
    assert (site.count("maintenance_guests"), site.differences()) == (0, [])
