"""A host dies while a maintenance empties it."""

from contextlib import closing
from dataclasses import replace

import pytest

from fleet.agent.node.questions import answer_question
from fleet.ledger.nodes import fencings
from fleet.model.nodes.node import Scheduling
from fleet.services.fencing.recovery_forecast import Forecaster
from fleet.services.tasks import drain, steps
from tests.support.rigs.domains import ADMIN, ledger_state
from tests.support.rigs.fencing_site import FencingRig
from tests.support.rigs.maintenance_steps import advance, n1, start_n1, states_of_n1

pytestmark = pytest.mark.system


@pytest.fixture
def site(tmp_path, mariadb_ledger_url, redis_url):
    with closing(FencingRig(tmp_path, mariadb_ledger_url, redis_url, node_count=4)) as site:
        site.prepare()
        # The destination of an unfinished migration must say that it does not have the guest.
        site.context = replace(site.context, ask=lambda _node, asked: answer_question(site.drivers, "", asked))
        site.publish("n1", storage="nfs")
        site.step(start_n1(site))
        assert states_of_n1(site) == ("draining", "draining")
        yield site


@pytest.mark.parametrize("is_migrating", [False, True])
def test_guest_restarts_and_the_host_stays_cordoned(site, is_migrating):
    if is_migrating:
        site.step(steps.get(site.context, n1(site).drain_id))
        site.work()
        assert site.count("charges") == 2
    assert "n1" not in Forecaster(site.context, site.devices).find()
    site.silence("n1")

    site.turn()

    assert (site.refusals(), site.fencing_states()) == ([], ["done"])
    task = site.run(steps.get(site.context, fencings.listing(site.db, 1)[0].task_id))
    advance(site, 2)
    assert ledger_state(site, site.guest) == ("running", task.moves[0].destination, 1)
    assert states_of_n1(site) == ("skipped", "cordoned")


def test_cordon_of_an_operator_still_keeps_the_power_on(site):
    drain.set_scheduling(site.context, "n1", Scheduling.CORDONED, ADMIN)
    site.silence("n1")

    site.turn()

    assert (site.refusals(), site.agent.calls) == (["cordoned"], [])
