"""A node dies while an instance has two open moves, of which only the newer one holds a reservation."""

import pytest

from fleet.ledger.records.queue import migration
from fleet.model.access.actor import FLEET
from fleet.model.operations.operation import WorkResult
from fleet.services.operations.changes.resize_requests import resize_instance
from fleet.services.recovery import lost_node
from tests.support.ledger.fleet_setup import rows
from tests.support.rigs import sites
from tests.support.rigs.domains import ADMIN, ledger_state
from tests.support.rigs.operation_steps import begin

pytestmark = pytest.mark.system

site = sites.site


@pytest.fixture
def uuid(site):
    """A resize has moved the guest to n2 and is still open. A migration back to n1 waits behind it."""
    (uuid,) = site.fill(1)
    site.schedule("cordoned", "n3", "n4")
    site.schedule("draining", "n1")
    site.context.views.refresh()
    resize = resize_instance(site.context, uuid, {"cpus": 2}, by=FLEET).operation_id
    for _ in range(3):
        assert site.carry_out(resize) is WorkResult.REDIRECTED
    site.schedule("enabled", "n1")
    site.context.views.refresh()
    back = begin(site, uuid, "n1")
    assert rows(site.db, "SELECT operation_uuid FROM charges WHERE role = 'incoming'") == [{"operation_uuid": back}]
    assert migration.reservation(site.db, uuid).holder == back
    return uuid


def test_evacuation_keeps_the_only_domain(site, uuid):
    site.run(site.evacuate("n2"))
    assert ledger_state(site, uuid) == ("lost", "n2", 1)

    site.revive("n2")

    assert ledger_state(site, uuid) == ("running", "n2", 1)
    assert site.homes(uuid) == ["n2"]


def test_giving_up_does_not_settle_a_move_that_never_began(site, uuid):
    lost_node.give_up(site.context, "n2", ADMIN)

    assert ledger_state(site, uuid) == ("lost", "n2", 0)
