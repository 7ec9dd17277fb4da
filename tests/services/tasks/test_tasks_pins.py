"""A pin follows its instance when a move settles, and only then."""

import pytest

from fleet.model.access.actor import FLEET
from fleet.services.operations.moves.migration_requests import migrate_instance
from fleet.services.recovery import lost_node
from fleet.services.tasks import drain
from tests.support.rigs import sites
from tests.support.rigs.domains import ADMIN
from tests.support.rigs.operation_steps import carry_on
from tests.support.rigs.sites import REFUSES

pytestmark = pytest.mark.system

site = sites.site_on_emptied_ledger
PINNED = {"placement": {"node": "n1"}, "metadata": {"note": 'ü "😀"', "placement": {"node": "n1"}}}


def place_and_pin(site, uuid):
    instance = site.instance(uuid)
    return instance.node, instance.pin


def test_named_migration_moves_only_the_pin_and_an_aborted_one_leaves_it(site):
    (pinned,) = site.fill(1, **PINNED)
    (free,) = site.fill(1)
    before = site.instance(pinned).request
    site.set_faults("n2", REFUSES)

    carry_on(site, migrate_instance(site.context, site.instance(pinned), "n2", by=FLEET).operation_id)
    assert place_and_pin(site, pinned) == ("n1", "n1")

    for uuid in (pinned, free):
        carry_on(site, migrate_instance(site.context, site.instance(uuid), "n3", by=FLEET).operation_id)
    assert site.instance(pinned).request == {**before, "placement": {"node": "n3"}}
    assert place_and_pin(site, free) == ("n3", None)


def test_drain_moves_a_pin_only_if_told_to(site):
    (uuid,) = site.fill(1, **PINNED)
    (refused,) = drain.preview(site.context, "n1").moves
    assert (refused.state, "--ignore-pins" in refused.why) == ("failed", True)

    task = site.drain(destinations=["n2"], ignore_pins=True)
    assert task.moves[0].destination == "n2"
    assert site.run(task).state == "done"
    assert place_and_pin(site, uuid) == ("n2", "n2")


def test_evacuation_moves_the_pin(site):
    site.publish("n1", "n2", storage="nfs")
    (uuid,) = site.fill(1, **PINNED)

    assert site.run(site.evacuate()).state == "done"
    assert place_and_pin(site, uuid) == ("n2", "n2")


@pytest.mark.parametrize("dies", ["n1", "n2"])
@pytest.mark.parametrize("recovery", ["evacuate", "give up"])
def test_move_that_a_recovery_settles_moves_the_pin(site, recovery, dies):
    (uuid,) = site.fill(1, **PINNED)
    move = migrate_instance(site.context, site.instance(uuid), "n2", by=FLEET).operation_id
    site.carry_out(move)
    site.carry_out(move)
    assert site.operation(move).step == "settle"

    if recovery == "evacuate":
        site.run(site.evacuate(dies))
    else:
        site.kill(dies)
        lost_node.give_up(site.context, dies, ADMIN)

    assert place_and_pin(site, uuid) == ("n2", "n2")
