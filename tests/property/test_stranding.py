"""The shortcuts of `SURVIVE=node` on random fleets with rules, labels, GPUs, architectures, storages and pools.

Each is compared with planning every loss. The plans themselves are checked by the pipeline, one restart at a time.
"""

import random
from collections import Counter
from dataclasses import replace

import pytest

from fleet.model.config.cluster_config import ClusterConfig
from fleet.model.hardware.gpu_inventory import GpuInventory
from fleet.placement.moves.loss import foresee
from fleet.placement.moves.margins import Margins
from fleet.placement.moves.restarts import is_room_certain, plan_restarts
from fleet.placement.moves.stranding import Arrival
from tests.support.placement import surviving
from tests.support.placement.move_planning import World, pools, random_disks, random_pools, request_for
from tests.support.placement.surviving import destinations_of, guest_of, stranding_of
from tests.support.scale.sizes import sized


class GpuWorld(World):
    def frame(self):
        used = Counter()
        for one in self.residents.values():
            used[one.record.node] += one.request.gpus
        nodes = [(replace(node, gpu=replace(node.gpu, used=used[node.name])), limits) for node, limits in self.nodes]
        return World(nodes, self.residents, self.config).frame()


def random_request(draw, with_pools):
    body = {"tags": {"app": draw.choice("abcdef")}}
    link = {"resource": "virtual_machine", "operator": "has_not", "tags": {"app": draw.choice("abcdef")}}
    special = [
        {"placement_rules": [link]},
        {"placement_rules": [{**link, "within": "rack"}]},
        {"placement_rules": [{**link, "operator": "has", "within": "rack"}]},
        {"affinity": {"require_without_tag": [f"app={draw.choice('abcdef')}"]}},
        {"placement": {"labels": {"disk": "nvme"}}},
        {"gpus": 1},
    ]
    body |= draw.choice(special + [{}] * 8)
    if with_pools and draw.random() < 0.7:
        body["data_disks"] = random_disks(draw)
    return request_for(draw.choice([1, 1, 2, 4]), draw.choice([1024, 2048, 4096]), disk_gb=draw.randint(0, 9), **body)


def random_world(draw, with_pools):
    world = GpuWorld(config=ClusterConfig(instance_overhead_mb=0, ram_overcommit_ratio=1, disk_overcommit_ratio=1))
    storages = draw.choice([[""], ["nfs"], ["", "nfs", "ceph"]])
    for number in range(draw.choice([3, 6, 24])):
        world.add_node(
            draw.choice([6, 12]),
            draw.choice([8192, 16384]),
            disk_gb=60,
            backend="simulated",
            arch=draw.choice(["amd64"] * 5 + ["arm64"]),
            storage=draw.choice(storages),
            labels={"rack": f"r{number // 3}", "disk": draw.choice(["nvme", "sata", "sata"])},
            gpu=GpuInventory(count=draw.choice([0, 0, 2])),
            **pools(**random_pools(draw) if with_pools else {}),
        )
    for _ in range(draw.randint(1, 2 * len(world.nodes))):
        request = random_request(draw, with_pools)
        if nodes := world.fitting(request):
            world.add(draw.choice(nodes), request)
    return world


def stranded(world):
    destinations = destinations_of(world)
    restarted = {uuid for node, _ in world.nodes for uuid in plan_restarts(destinations, [node.name])}
    return world.residents.keys() - restarted


@pytest.mark.matrix
@pytest.mark.parametrize("with_pools", [False, True])
@pytest.mark.parametrize("seed", range(sized(2, soak=100)))
def test_shortcuts_agree_with_planning_every_loss(seed, with_pools):
    draw = random.Random(seed)
    for _ in range(8):
        world = random_world(draw, with_pools)
        destinations = destinations_of(world)
        guests_by_node = destinations.guests_by_node
        margins = Margins(guests_by_node, lambda frame=destinations.frame: frame)
        before = stranded(world)
        for node in guests_by_node.guests:
            units = guests_by_node.units(node)
            if units and is_room_certain(destinations, units):
                assert before.isdisjoint(guest.uuid for guest in guests_by_node.guests[node])
            assert not [unit for unit in units if margins.has_margin(unit, 0) and unit.guests[0].uuid in before]
        request = random_request(draw, with_pools)
        for node in world.fitting(request)[:3]:
            after = replace(world, residents=dict(world.residents))
            uuid = after.add(node, request)
            arrival = Arrival(guest_of(world, uuid, node, request))
            is_ample = margins.are_ample([arrival])

            found = stranding_of(guests_by_node, margins, arrival)

            newly = stranded(after) - before
            assert not (is_ample and newly)
            assert bool(found.newly) == bool(newly - found.anyway - found.waiting)


@pytest.mark.matrix
@pytest.mark.parametrize("with_pools", [False, True])
@pytest.mark.parametrize("seed", range(sized(2, soak=100)))
def test_pipeline_admits_each_planned_restart_and_the_report_loses_none(seed, with_pools):
    draw = random.Random(seed)
    for _ in range(6):
        world = random_world(draw, with_pools)
        destinations = destinations_of(world)
        for node, _ in world.nodes[:4]:
            plan = plan_restarts(destinations, [node.name])
            reported = {restart.guest.uuid for restart in foresee(destinations, [node.name]) if restart.destination}
            assert reported == set(plan)
            if any(len(unit.guests) > 1 for unit in destinations.guests_by_node.units(node.name)):
                continue  # the members of a group satisfy their rules only together
            moving = world
            for uuid, at in plan.items():
                fields = {"reason": "evacuate", "instance": uuid, "arch": node.arch}
                body = world.residents[uuid].request.model_dump() | fields
                assert f"n{at}" in moving.fitting(request_for(**body))
                moving = moving.after(uuid, f"n{at}")
                elsewhere = {
                    supply.shared for other, _ in world.nodes if other is not node for supply in other.supplies
                }
                surviving_disks = {
                    held for held in world.residents[uuid].record.holdings if held.shared in elsewhere - {""}
                }
                assert surviving_disks <= set(moving.residents[uuid].record.holdings)


def test_filled_fleet_survives_and_is_nearly_as_full_as_an_exact_search_allows():
    kind = surviving.KINDS[2]
    assert not surviving.is_carried_out(surviving.filled(kind, 1, lambda *_: True))  # the sum alone

    world = surviving.filled(kind, 1, surviving.planner_admits)
    limit = surviving.filled(kind, 1, surviving.search_admits)

    assert surviving.is_carried_out(world)
    assert surviving.use_percent(world) >= surviving.use_percent(limit) - 3
