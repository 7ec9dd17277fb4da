"""Dry runs, the survival report and real moves choose the same node."""

import pytest

from fleet.ledger.nodes import node_registry
from fleet.model.access.actor import FLEET
from fleet.model.errors import Conflict
from fleet.model.request import Reason
from fleet.services.explaining.explain import explain_again
from fleet.services.operations.moves.forecast import Forecast
from fleet.services.operations.moves.migration_requests import migrate_instance
from fleet.services.tasks import drain, loss_report
from tests.support.ledger.fleet_setup import execute
from tests.support.rigs import sites

pytestmark = pytest.mark.system

site = sites.site


@pytest.mark.parametrize("failing", ["n2", "n3"])
def test_all_plans_pass_over_a_failing_node(site, failing):
    (uuid,) = site.fill(1)
    others = {node.name for node in node_registry.listing(site.db, 10)} - {"n1"}
    (healthy,) = {"n2", "n3"} - {failing}
    for name in others - {healthy}:
        site.context.failing.failed(node_registry.get(site.db, name).node_id, name, "no space", cordon_after=0)

    dry_run = Forecast(site.context).migrate(site.instance(uuid))
    explained = explain_again(site.context, uuid, Reason.MIGRATE).decision
    (planned,) = drain.preview(site.context, "n1").moves
    (loss,) = loss_report.report(site.context, "node", 1, node="n1")["items"]
    migration = migrate_instance(site.context, site.instance(uuid), by=FLEET)

    assert (dry_run, planned.destination, loss["instances"][0]["to"]) == (healthy, healthy, healthy)
    assert explained.ranked[0] == healthy
    assert site.operation(migration.operation_id).node == healthy


def test_explanation_of_a_migration_says_that_a_pin_refuses_it(site):
    (uuid,) = site.fill(1, placement={"node": "n1"})

    (warning,) = explain_again(site.context, uuid, Reason.MIGRATE).warnings

    assert "pinned to node n1" in warning
    assert explain_again(site.context, uuid, Reason.MIGRATE, node="n2").warnings == ()


def test_explanation_names_the_obstacle_of_the_real_migration(site):
    (uuid,) = site.fill(1)
    assert "obstacle" not in explain_again(site.context, uuid, Reason.MIGRATE).as_dict()
    of_tenant = explain_again(site.context, uuid, Reason.MIGRATE, node="n2", may_choose_node=False)
    assert "only the admin" in of_tenant.obstacle
    execute(site.db, "UPDATE nodes SET backend = 'qemu'")

    with pytest.raises(Conflict) as refusal:
        migrate_instance(site.context, site.instance(uuid), by=FLEET)

    assert explain_again(site.context, uuid, Reason.MIGRATE).as_dict()["obstacle"] == refusal.value.detail


@pytest.mark.parametrize("reason", [Reason.MIGRATE, Reason.EVACUATE, Reason.RESIZE])
def test_explanation_ranks_no_node_that_cannot_receive_the_guest(site, reason):
    (uuid,) = site.fill(1)
    execute(site.db, "UPDATE nodes SET backend = 'qemu' WHERE name = 'n2'")

    ranked = explain_again(site.context, uuid, reason, target={"cpus": 2}).decision

    assert not ranked.refused
    assert ranked.counts["scheduling_state"]["not_a_destination"] == 1
    assert "n2" not in ranked.ranked
