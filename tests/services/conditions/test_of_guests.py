"""Guests that are lost, gone, or wait for their start."""

import pytest

from fleet.ledger.checks import observed_domains
from fleet.model.access.actor import FLEET
from fleet.model.lifecycle import OperationKind
from fleet.services.audit import domain_corrections
from fleet.services.conditions import of_guests
from fleet.services.inventory import nodes
from fleet.services.operations.power.power import change_power
from fleet.services.tasks import steps
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs import watched_site
from tests.support.rigs.operation_steps import running
from tests.support.rigs.sites import OTHERS
from tests.support.services.probed import probed

pytestmark = pytest.mark.system
site = watched_site.site


def sentences(site):
    return {key: condition.sentence for key, condition in probed(site.db, of_guests.probe(site.db)).items()}


@pytest.mark.parametrize("state", ["active", "deleted"])
def test_lost_guest_is_named_once_its_node_is_no_longer_missing(site, state):
    site.schedule("cordoned", *OTHERS)
    site.step(steps.get(site.context, site.evacuate().id))
    assert site.instance(site.guest).state == "lost"
    assert sentences(site) == {}
    assert "guests_unreachable:n1" in site.watch()

    execute(site.db, f"UPDATE nodes SET state = '{state}' WHERE name = 'n1'")

    assert sentences(site) == {"guests_lost:n1": "Nothing has restarted 1 lost instance of n1: i0."}


def test_gone_domains_of_a_node_are_one_condition_without_its_failed_create(site):
    created = [site.create(name, placement={"node": "n2"}) for name in ("a", "b", "failed")]
    for one in created[:2]:
        site.carry_out(one.operation_id)
    execute(site.db, f"UPDATE operations SET state = 'failed' WHERE uuid = '{created[2].operation_id}'")
    execute(site.db, f"UPDATE instances SET state = 'error' WHERE uuid = '{created[2].uuid}'")
    (node,) = observed_domains.nodes(site.db, [nodes.get(site.db, "n2").node_id])
    entries = observed_domains.entries(site.db, node.node_id, {})
    for one in created[:2]:
        assert domain_corrections.record_absent(site.context, node, entries[one.uuid], by=FLEET)

    assert sentences(site) == {"guests_gone:n2": "Node n2 no longer has the guest of 2 instances: a, b."}


def test_start_is_named_after_ten_minutes_and_until_it_ends(site):
    uuid = running(site, "n2")
    site.stop(uuid)
    site.work()
    change_power(site.context, uuid, None, OperationKind.START, by=FLEET)
    assert sentences(site) == {}

    execute(site.db, "UPDATE operations SET created_at = created_at - 601000000")
    assert list(sentences(site)) == ["starts_waiting:n2"]
    site.work()
    assert sentences(site) == {}
