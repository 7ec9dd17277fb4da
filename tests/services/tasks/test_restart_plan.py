"""A fleet that the survival report calls survivable evacuates, although the strategy alone would strand a guest."""

import pytest

from fleet.services.tasks import evacuate, loss_report
from tests.support.rigs import sites
from tests.support.rigs.domains import ON_N1
from tests.support.rigs.sites import Outage

pytestmark = pytest.mark.system

site = sites.site


def leave_free(site: Outage, **free_cpus: int) -> None:
    limit = int(site.context.views.peek().frame.limits[0, 0])
    for node, free in free_cpus.items():
        site.publish(node, storage="nfs", cpu_max_per_instance=limit)
        site.context.views.refresh()
        site.accept(external=True, cpus=limit - free, placement={"node": node})
    site.context.views.refresh()


@pytest.mark.parametrize("parallel", [16, 1])
def test_evacuation_keeps_to_the_packing_of_the_report(site: Outage, monkeypatch, parallel: int) -> None:
    """The guests of 3, 3, 2 and 2 vCPUs fit into 6 and 4 only if the two large ones share a node."""
    monkeypatch.setattr(evacuate, "PARALLEL", parallel)
    site.publish(storage="nfs")
    site.schedule("cordoned", "n4")
    for name, cpus in (("a", 3), ("b", 3), ("c", 2), ("d", 2)):
        site.carry_out(site.create(name, cpus=cpus, strategy="balanced", **ON_N1).operation_id)
    leave_free(site, n2=6, n3=4)
    (loss,) = loss_report.report(site.context, "node", 1, node="n1")["items"]

    task = site.run(site.evacuate(), rounds=20)

    expected = {"a": "n2", "b": "n2", "c": "n3", "d": "n3"}
    assert {instance["name"]: instance["to"] for instance in loss["instances"]} == expected
    assert (task.state, {move.name: move.destination for move in task.moves}) == ("done", expected)


def test_group_leaves_the_room_that_the_others_need(site: Outage) -> None:
    """Either member alone would fit beside the large guest on n2, which their strategy prefers."""
    site.publish(storage="nfs")
    site.schedule("cordoned", "n4")
    members = {"anchor": {"tags": ["anchor"]}, "follower": {"affinity": {"require_with_tag": ["anchor"]}}}
    for name, fields in members.items():
        site.carry_out(site.create(name, memory_mb=1024, strategy="balanced", **fields, **ON_N1).operation_id)
    site.carry_out(site.create("large", cpus=3, **ON_N1).operation_id)
    leave_free(site, n2=4, n3=2)

    task = site.run(site.evacuate())

    assert {move.name: move.destination for move in task.moves} == {"anchor": "n3", "follower": "n3", "large": "n2"}
