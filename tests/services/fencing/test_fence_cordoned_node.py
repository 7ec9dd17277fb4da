"""A node that fleet itself has cordoned dies."""

from contextlib import closing

import pytest

from fleet.ledger.nodes import node_registry
from fleet.ledger.records.task_state import tasks
from fleet.model.access.actor import FLEET
from fleet.model.nodes.node import Scheduling
from fleet.model.tasks.task import TaskKind
from fleet.services.fencing.recovery_forecast import Forecaster
from fleet.services.inventory import nodes
from fleet.services.tasks import drain, steps
from tests.support.rigs.domains import ADMIN, ledger_state
from tests.support.rigs.fencing_site import FencingRig
from tests.support.rigs.maintenance_steps import n1, start_n1, states_of_n1
from tests.support.rigs.sites import OTHERS

pytestmark = pytest.mark.system


@pytest.fixture
def site(tmp_path, mariadb_ledger_url, redis_url):
    with closing(FencingRig(tmp_path, mariadb_ledger_url, redis_url, node_count=4)) as site:
        site.prepare()
        yield site


def return_before_the_move(site):
    task = tasks.running(site.db, TaskKind.EVACUATE, "n1")
    site.schedule("cordoned", *OTHERS)
    site.step(task)
    site.publish("n1", storage="nfs")
    assert site.step(task).state == "failed"
    assert ledger_state(site, site.guest) == ("lost", "n1", 1)
    site.schedule("enabled", *OTHERS)


def fail_a_create(site):
    site.revive(storage="nfs")
    node_registry.create_failed(site.db, site.node_ids[0], "n1", "no bridge", cordon_after=1)
    assert nodes.get(site.db, "n1").scheduling == "cordoned"


def cordon(site):
    drain.set_scheduling(site.context, "n1", Scheduling.CORDONED, ADMIN)


def assert_recovered_after_death(site):
    assert "n1" not in Forecaster(site.context, site.devices).find()
    site.die_again()
    site.turn()
    assert site.refusals() == []
    task = site.run(tasks.running(site.db, TaskKind.EVACUATE, "n1"))
    assert ledger_state(site, site.guest) == ("running", task.moves[0].destination, 1)
    assert nodes.get(site.db, "n1").scheduling == "cordoned"


@pytest.mark.parametrize("is_guest_restored", [False, True])
def test_node_that_returns_during_its_evacuation_is_fenced_again(site, is_guest_restored):
    site.turn()
    return_before_the_move(site)
    if is_guest_restored:
        site.revive(storage="nfs")

    assert_recovered_after_death(site)

    assert site.agent.calls == ["off n1", "status n1"] * 2


def test_cordon_after_failed_creates_does_not_prevent_the_recovery(site):
    fail_a_create(site)
    assert_recovered_after_death(site)


@pytest.mark.parametrize("has_drain_ended", [False, True])
def test_wave_does_not_make_it_an_operators_cordon(site, has_drain_ended):
    fail_a_create(site)
    site.step(start_n1(site))
    assert states_of_n1(site) == ("draining", "draining")
    if has_drain_ended:
        steps.cancel(site.context, n1(site).drain_id, by=FLEET)

    assert_recovered_after_death(site)


@pytest.mark.parametrize(("close", "reason"), [(cordon, "cordoned"), (FencingRig.drain, "draining")])
def test_operator_takes_the_node_over(site, close, reason):
    fail_a_create(site)
    close(site)
    site.silence("n1")

    site.turn()

    assert (site.refusals(), site.agent.calls) == ([reason], [])


def test_cordon_of_an_operator_during_the_fencing_holds(site):
    site.turn(fault=lambda point: point == "reconciler_after_power_off" and cordon(site))
    return_before_the_move(site)
    site.die_again()

    site.turn()

    assert (site.refusals(), site.fencing_states()) == (["cordoned"], ["done"])
