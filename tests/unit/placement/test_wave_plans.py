"""The waves of a maintenance. Each planned move is checked on a fleet that is built from scratch."""

import random

import pytest

from fleet.model.cluster_config import ClusterConfig
from fleet.placement.moves.waves import Waves
from tests.support.move_planning import World, pools, random_disks, random_pools, request_for
from tests.support.rule_setup import apart


def fleet_of(nodes: int, guests: int, survive: str = "none") -> World:
    """Each node has room for four guests."""
    world = World(config=ClusterConfig(survive=survive))
    for _ in range(nodes):
        node = world.add_node(4, 65536)
        for _ in range(guests):
            world.add(node, request_for(1, 1024))
    return world


def planner(world: World) -> Waves:
    return Waves(world.layout(), {uuid: uuid for uuid in world.residents}, {})


def names(world: World) -> list[str]:
    return [node.name for node, _ in world.nodes]


@pytest.mark.parametrize(("survive", "size"), [("none", 3), ("node", 2)])
def test_wave_shrinks_to_what_the_others_hold(survive: str, size: int) -> None:
    world = fleet_of(6, 2, survive)
    wave = planner(world).next(names(world), 4)
    assert len(wave.nodes) == size
    assert set(wave.nodes).isdisjoint(wave.destinations.values())


@pytest.mark.parametrize(("guests", "survive", "why"), [(4, "none", "no other node can take"), (2, "node", "SURVIVE")])
def test_lack_of_room_blocks_nodes_but_makes_no_guest_unmovable(guests: int, survive: str, why: str) -> None:
    world = fleet_of(3, guests, survive)
    waves = planner(world)
    (wave,) = waves.all(names(world), 1)
    assert (wave.nodes, waves.unmovable("n0")) == ([], {})
    assert why in wave.blocked["n0"]


def test_guests_prefer_a_finished_node_to_an_emptier_one() -> None:
    world = fleet_of(3, 1)
    world.add("n2", request_for(1, 1024))
    assert planner(world).next(["n0", "n1"], 1).destinations == {"i0": "n2"}


def test_guest_with_a_rival_on_every_node_is_unmovable() -> None:
    world = fleet_of(3, 1)
    rivals = [world.add(node, request_for(1, 1024, **apart("db"))) for node in names(world)]
    assert list(planner(world).unmovable("n0")) == rivals[:1]


def test_guest_stays_in_the_rack_of_one_that_requires_it() -> None:
    world = World()
    for rack in "aabb":
        world.add_node(4, 65536, labels={"rack": rack})
    rule = {"resource": "virtual_machine", "operator": "has", "tags": {"role": "db"}, "within": "rack"}
    required = world.add("n0", request_for(1, 1024, tags={"role": "db"}))
    world.add("n1", request_for(1, 2048, placement_rules=[rule]))
    assert planner(world).next(["n0", "n1"], 1).destinations == {required: "n1"}


@pytest.mark.parametrize("seed", range(8))
def test_every_move_of_every_wave_is_allowed(seed: int) -> None:
    draw = random.Random(seed)
    world = World()
    for _ in range(6):
        world.add_node(8, 65536, **pools(**random_pools(draw)))
    for _ in range(16):
        request = request_for(
            draw.randint(1, 2), 1024, **draw.choice([{}, apart("db"), {"data_disks": random_disks(draw)}])
        )
        fitting = world.fitting(request)
        if fitting:
            world.add(draw.choice(fitting), request)
    waves = list(planner(world).all(names(world), 2))
    assert len(waves) > 1
    for wave in waves:
        for uuid, node in wave.destinations.items():
            assert node in set(world.destinations(uuid)) - set(wave.nodes)
            world = world.after(uuid, node).rested(world)


def test_finished_node_under_pressure_comes_after_a_waiting_one() -> None:
    world = fleet_of(2, 1)
    world.add_node(4, 65536, metrics={"under_cpu_pressure": True})
    assert planner(world).next(["n0", "n1"], 1).destinations == {"i0": "n1"}
