"""A node fails during a resize that migrates."""

import pytest

from fleet.model.access.actor import FLEET
from fleet.services.operations.changes.resize_requests import resize_instance
from fleet.services.tasks.evacuation_verdicts import NOT_ANNOUNCED
from tests.support.rigs import sites
from tests.support.rigs.operation_steps import assert_sizes
from tests.support.rigs.sites import Outage

pytestmark = pytest.mark.system

site = sites.site


@pytest.mark.soak
@pytest.mark.parametrize("shared", [False, True])
@pytest.mark.parametrize("loses_source", [False, True])
@pytest.mark.parametrize("steps", range(5))
def test_charge_and_domain_agree_after_evacuation(site: Outage, shared: bool, loses_source: bool, steps: int) -> None:
    if shared:
        site.publish("n1", "n2", "n3", "n4", storage="nfs")
    [uuid] = site.fill(1)
    old = site.instance(uuid).size
    site.schedule("draining", "n1")
    accepted = resize_instance(site.context, uuid, {"memory_mb": 256, "disk_gb": 5}, by=FLEET)
    for _ in range(steps):
        site.carry_out(accepted.operation_id)

    lost_node = "n1" if loses_source else accepted.node
    task = site.run(site.evacuate(lost_node, rebuild=True))
    if steps == 1 and not loses_source and not shared:
        # The preview showed the guest on its source, but the copy still arrives. Its rebuild needs a new consent.
        assert site.instance(uuid).state == "lost"
        assert task.moves[0].why == NOT_ANNOUNCED
        site.run(site.evacuate(lost_node, rebuild=True))
    for _ in range(3):
        site.work()

    instance = site.instance(uuid)
    assert instance.state == "running"
    assert site.operation(accepted.operation_id).finished_at
    assert instance.disk_gb in {old.disk_gb, 5}
    assert_sizes(site, uuid, instance.size)
