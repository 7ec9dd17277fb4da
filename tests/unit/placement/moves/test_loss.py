"""Destinations after the loss of a node or a rack."""

import pytest

from fleet.model.hardware.gpu_inventory import GpuDevice, GpuInventory, MigInstance
from fleet.placement.moves.loss import failure_domains, foresee
from tests.support.placement.move_planning import World, request_for
from tests.support.placement.surviving import destinations_of


def world_of(nodes, *requests):
    """All instances are on the first node."""
    world = World()
    for attributes in nodes:
        world.add_node(**{"cpus": 8, "memory_mb": 8192, "backend": "libvirt", **attributes})
    for request in requests:
        world.add("n0", request)
    return world


def restarts(world, lost=(0,)):
    return foresee(destinations_of(world), [f"n{at}" for at in lost])


def test_largest_goes_first_and_takes_capacity_from_the_rest():
    large, small = restarts(world_of([{}, {"cpus": 5}], request_for(2, 64), request_for(4, 64)))

    assert (large.guest.uuid, *large[1:]) == ("i1", "n1", ["root"], None)
    assert small.destination is None
    assert "1 sufficient_idle_cpu" in small.why


def test_rules_see_the_earlier_restarts():
    rule = {"resource": "virtual_machine", "operator": "has_not", "tags": {"app": "db"}}
    request = request_for(1, 64, tags={"app": "db"}, placement_rules=[rule])

    assert {one.destination for one in restarts(world_of([{}] * 3, *[request] * 3))} == {"n1", "n2", None}


def test_shared_disk_needs_a_node_of_its_storage_but_no_space():
    nfs = {"storage": "nfs", "disk_gb": 10, "labels": {"rack": "a"}}
    world = world_of([nfs, nfs, {"cpus": 64}], request_for(1, 64, disk_gb=10))

    assert [restart[1:] for restart in restarts(world)] == [("n1", [], None)]
    assert failure_domains(world.frame(), "rack") == {"n2": [2], "rack=a": [0, 1]}
    assert restarts(world, [0, 1])[0].destination is None


@pytest.mark.parametrize(
    ("inventory", "profile"),
    [
        (GpuInventory(count=1), ""),
        (GpuInventory(devices=(GpuDevice("card"),)), ""),
        (GpuInventory(profiles={"1g.10gb": 1}), "1g.10gb"),
        (GpuInventory(instances=(MigInstance("slice", "1g.10gb"),)), "1g.10gb"),
    ],
)
def test_gpu_goes_to_one_instance(inventory, profile):
    request = request_for(1, 64, gpus=1, gpu_profile=profile)

    assert [one.destination for one in restarts(world_of([{}, {"gpu": inventory}], request, request))] == ["n1", None]


def test_instance_leaves_the_best_node_to_one_that_has_no_other():
    nodes = [{}, {"cpus": 4}, {"cpus": 5, "labels": {"disk": "nvme"}}]
    anywhere = request_for(4, 128, strategy="spread")
    only_nvme = request_for(2, 64, placement={"labels": {"disk": "nvme"}})

    assert [restart.destination for restart in restarts(world_of(nodes, anywhere, only_nvme))] == ["n1", "n2"]


def test_instances_that_require_each_other_restart_on_one_node():
    web = request_for(2, 64, tags=["web"], affinity={"require_with_tag": ["cache"]})
    cache = request_for(2, 64, tags=["cache"], affinity={"require_with_tag": ["web"]})

    together = restarts(world_of([{}, {"cpus": 3}, {"cpus": 4}], web, cache))
    apart = restarts(world_of([{}, {"cpus": 3}, {"cpus": 3}], web, cache))

    assert [restart.destination for restart in together] == ["n2", "n2"]
    assert [restart.destination for restart in apart] == [None, None]


def test_rebuilt_disks_add_up_on_a_shared_storage():
    nfs = {"storage": "nfs", "disk_gb": 10}
    request = request_for(1, 64, disk_gb=6)

    assert [bool(restart.destination) for restart in restarts(world_of([{}, nfs, nfs], request, request))] == [
        True,
        False,
    ]


@pytest.mark.parametrize(("cpus_of_n2", "destination"), [(2, "n2"), (1, "n1")])
def test_restart_breaks_the_rule_of_a_neighbour_only_without_another_node(cpus_of_n2, destination):
    world = world_of([{}, {"cpus": 64}, {"cpus": cpus_of_n2}], request_for(2, 64, tags=["noisy"], strategy="balanced"))
    world.add("n1", request_for(1, 64, affinity={"require_without_tag": ["noisy"]}))

    assert [restart.destination for restart in restarts(world)] == [destination]
