"""The waves of a maintenance. Each planned move is checked on a fleet that is built from scratch."""

import random
from collections.abc import Collection
from dataclasses import replace
from decimal import Decimal
from typing import Any

import pytest

from fleet.model.config.cluster_config import ClusterConfig
from fleet.model.nodes.load import GuestLoad, NodeLoad
from fleet.model.nodes.sample import SPINDLES_BUSY
from fleet.placement.moves.cpu_demand import Reading
from fleet.placement.moves.loss import foresee
from fleet.placement.moves.rebalance import plan_rebalance
from fleet.placement.moves.waves import Waves
from tests.support.placement.move_planning import World, pools, random_disks, random_pools, request_for
from tests.support.placement.surviving import destinations_of
from tests.support.scale.sizes import sized
from tests.support.services.rule_setup import apart


def fleet_of(nodes: int, guests: int, survive: str = "none") -> World:
    """Each node has room for four guests."""
    world = World(config=ClusterConfig(survive=survive))
    for _ in range(nodes):
        node = world.add_node(4, 65536)
        for _ in range(guests):
            world.add(node, request_for(1, 1024))
    return world


def planner(world: World, **options: Any) -> Waves:
    guests_by_node = destinations_of(world).guests_by_node if world.config.survive == "node" else None
    return Waves(world.layout(), {uuid: uuid for uuid in world.residents}, {}, guests_by_node=guests_by_node, **options)


def stranded(world: World, closed: Collection[str] = ()) -> set[str]:
    """Return the guests without a destination in the report of `fleet capacity --survive node`."""
    nodes = [(node, limits) for node, limits in world.nodes if node.name not in closed]
    destinations = destinations_of(replace(world, nodes=nodes))
    restarts = [restart for node, _ in nodes for restart in foresee(destinations, [node.name])]
    return {restart.guest.uuid for restart in restarts if restart.destination is None}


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


def test_saturated_disks_stop_a_rebalance_but_are_the_last_resort_of_a_wave() -> None:
    world = fleet_of(1, 4)
    world.add_node(4, 65536, metrics={SPINDLES_BUSY: 1400})
    assert plan_rebalance(world.layout(), min_gain_percent=0, max_moves=10).moves == []
    world.add_node(8, 65536)
    for _ in range(5):
        world.add("n2", request_for(1, 1024))

    wave = planner(world).next(["n0", "n2"], 1)

    assert sorted(wave.destinations.values()) == ["n1", "n2", "n2", "n2"]


def test_wave_leaves_a_spare_node_for_guests_that_avoid_each_other() -> None:
    world = fleet_of(6, 0, "node")
    for node in ("n3", "n4", "n5"):
        world.add(node, request_for(1, 1024, **apart("db")))
    wave = planner(world).next(names(world), 3)
    assert wave.nodes == ["n0", "n1"]
    assert "a node to restart i0 after the loss of n3" in wave.blocked["n2"]


def test_guest_that_is_stranded_already_holds_back_no_wave() -> None:
    world = fleet_of(3, 1, "node")
    large = world.add(world.add_node(5, 65536), request_for(5, 1024))
    world.add_node(4, 65536)
    assert stranded(world) == {large}
    assert planner(world).next(["n0"], 1).nodes == ["n0"]


def test_guests_are_packed_if_spreading_takes_the_last_gap_for_a_large_one() -> None:
    world = fleet_of(5, 0, "node")
    small = world.add("n0", request_for(1, 1024))
    world.add("n1", request_for(4, 4096))
    world.add("n2", request_for(1, 1024))
    world.add("n3", request_for(1, 1024))
    assert planner(world).next(["n0"], 1).destinations[small] in {"n2", "n3"}


@pytest.mark.parametrize("seed", range(sized(3, soak=8)))
def test_no_wave_strands_a_guest(seed: int) -> None:
    draw = random.Random(seed)
    world = World(config=ClusterConfig(survive="node"))
    for _ in range(8):
        world.add_node(8, 65536)
    for number in range(12):
        request = request_for(draw.choice([1, 1, 2, 5]), 1024, **(apart("db") if number < 3 else {}))
        world.add(draw.choice(world.fitting(request)), request)
    waves = list(planner(world).all(names(world), 4))
    assert waves[0].nodes
    for wave in waves:
        before = stranded(world)
        for uuid, node in wave.destinations.items():
            world = world.after(uuid, node).rested(world)
        assert stranded(world, wave.nodes) <= before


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


@pytest.mark.parametrize("seed", range(sized(3, soak=8)))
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


def test_finished_node_takes_guests_until_it_is_over_its_load_target() -> None:
    world = fleet_of(2, 2)
    world.add_node(4, 65536)
    world = replace(world, config=ClusterConfig(scheduler_target_load=Decimal("0.1")))
    assert planner(world).next(["n0", "n1"], 1).destinations == {"i0": "n2", "i1": "n1"}


def test_busy_guest_avoids_a_finished_node_where_it_would_starve() -> None:
    world = fleet_of(3, 1)
    load = NodeLoad(cpu_capacity=2, cpu_busy=1)
    readings = {
        f"n{at}": Reading(load=load, guests={f"i{at}": GuestLoad(cpu_use=use)}) for at, use in enumerate([1, 0, 1])
    }
    assert planner(world, readings=readings).next(["n0", "n1"], 1).destinations == {"i0": "n1"}


def test_preference_counts_for_more_than_a_finished_node() -> None:
    world = fleet_of(3, 0)
    for node in ("n0", "n2"):
        world.add(node, request_for(1, 1024, tags=["db"], affinity={"prefer_without_tag": ["db"]}))
    world.add("n1", request_for(1, 2048))
    assert planner(world).next(["n0", "n1"], 1).destinations == {"i0": "n1"}


def test_stopped_guests_of_a_full_fleet_stay() -> None:
    world = fleet_of(3, 4)
    wave = planner(world, off=set(world.residents)).next(names(world), 3)
    assert (wave.nodes, wave.destinations) == (names(world), {})


def test_stopped_guest_moves_only_if_a_leaving_guest_requires_it() -> None:
    world = fleet_of(2, 0)
    chain = [world.add("n0", request_for(1, 1024, tags=["disk"]))]
    for tag, required in (("db", "disk"), ("web", "db"), ("probe", "web")):
        chain.append(world.add("n0", request_for(1, 1024, tags=[tag], affinity={"require_with_tag": [required]})))
    disk, db, web, probe = chain
    waves = planner(world, off={disk, db, probe})

    assert waves.unmovable("n0") == {}
    wave = waves.next(["n0"], 1)
    assert wave.destinations == dict.fromkeys((disk, db, web), "n1")
    assert wave.required_by[web] == [probe]
