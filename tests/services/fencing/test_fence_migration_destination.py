"""n1 hangs while a guest migrates to it from n2. Only an evacuation can end that migration."""

from contextlib import closing

import pytest

from fleet.ledger.nodes import fencings
from fleet.services.tasks import steps
from tests.support.rigs.domains import ledger_state
from tests.support.rigs.fencing_site import FencingRig
from tests.support.rigs.operation_steps import begin

pytestmark = pytest.mark.system


@pytest.fixture
def site(tmp_path, mariadb_ledger_url, redis_url):
    with closing(FencingRig(tmp_path, mariadb_ledger_url, redis_url, node_count=4)) as site:
        site.prepare()
        site.revive(storage="nfs")
        yield site


def hang_at(site, step, source_storage):
    """Return the uuid of the migrating guest, after a turn of the reconciler."""
    site.publish("n2", storage=source_storage)
    site.schedule("cordoned", "n1", "n3", "n4")
    site.context.views.refresh()
    uuid = site.create("migrant").uuid
    site.work()
    site.schedule("enabled", "n1", "n3", "n4")
    site.context.views.refresh()
    operation = begin(site, uuid, "n1")
    for _ in range(["prepare", "copy", "settle"].index(step)):
        site.carry_out(operation)
    assert site.operation(operation).step == step
    site.silence("n1")
    site.turn()
    return uuid


@pytest.mark.parametrize(("step", "source_storage"), [("prepare", "nfs"), ("prepare", "other"), ("settle", "nfs")])
def test_all_guests_run_elsewhere(site, step, source_storage):
    migrant = hang_at(site, step, source_storage)

    assert (site.refusals(), site.fencing_states()) == ([], ["done"])
    task = site.run(steps.get(site.context, fencings.listing(site.db, 1)[0].task_id))
    assert task.state == "done"
    for uuid in (site.guest, migrant):
        state, node, charges = ledger_state(site, uuid)
        assert (state, charges) == ("running", 1)
        assert node != "n1"


@pytest.mark.parametrize("step", ["copy", "settle"])
def test_guest_whose_disk_may_have_been_copied_keeps_the_power_on(site, step):
    hang_at(site, step, "other")

    assert (site.refusals(), site.fencing_states()) == (["guest_cannot_restart"], [])
