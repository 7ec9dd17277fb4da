"""The rebalance and make-room planners, checked against the pipeline on seeded fleets."""

from random import Random

import pytest

from fleet.model.config.cluster_config import ClusterConfig
from fleet.model.request import PlacementRequest
from fleet.placement.moves.layout import Layout, PlannedMove
from fleet.placement.moves.loads import Balance
from fleet.placement.moves.make_room import plan_room
from fleet.placement.moves.rebalance import RebalancePlan, plan_rebalance
from tests.support.placement.balancing import descent, uneven_fleet, uses
from tests.support.placement.move_planning import World, request_for
from tests.support.scale.sizes import sized

APART = {"resource": "virtual_machine", "operator": "has_not", "tags": {"role": "db"}}
EXTRAS = (
    *[{}] * 4,
    {"tags": {"role": "db"}},
    {"tags": {"role": "db"}, "placement_rules": [APART]},
    {"placement_rules": [{**APART, "within": "rack"}]},
    {"affinity": {"require_with_tag": ["role"]}},
    {"placement": {"labels": {"rack": "r0"}}},
    {"arch": "amd64"},
)


def any_request(random: Random, least: int = 1) -> PlacementRequest:
    cpus, memory_gb = random.randint(least, least + 3), random.randint(least, least + 3)
    return request_for(cpus, 1024 * memory_gb, disk_gb=random.choice((0, 10, 30)), **random.choice(EXTRAS))


def any_world(random: Random, nodes: int, instances: int, size: int, choose) -> World:
    world = World()
    for _ in range(nodes):
        attributes = random.choice(
            [*[{}] * 4, *[{"storage": "san"}] * 4, {"arch": "arm64"}, {"scheduling": "cordoned"}]
        )
        cpus, memory_gb = random.randint(size, size * 3 // 2), random.randint(size, size * 3 // 2)
        world.add_node(cpus, 1024 * memory_gb, 100, labels={"rack": f"r{random.randrange(3)}"}, **attributes)
    for _ in range(instances):
        if fitting := world.fitting(request := any_request(random)):
            world.add(choose(fitting), request, movable=random.random() < 0.9)
    return world


def replay(world: World, moves: list[PlannedMove]) -> World:
    for move in moves:
        assert world.residents[move.instance].record.node == move.source
        assert move.destination in world.destinations(move.instance), move
        world = world.after(move.instance, move.destination)
    return world


def rebalance(world: World, min_gain: float = 20, max_moves: int = 10_000) -> RebalancePlan:
    return plan_rebalance(world.layout(), min_gain_percent=min_gain, max_moves=max_moves)


def at_loads(*percents: int, step: int = 5, **more) -> World:
    world, request = World(), request_for(1, step * 100, **more)
    for percent in percents:
        node = world.add_node(1000, 10_000)
        for _ in range(percent // step):
            world.add(node, request)
    return world


@pytest.mark.system
def test_every_step_passes_the_pipeline_and_a_second_run_plans_nothing() -> None:
    moves = 0
    for seed in range(sized(25, soak=300)):
        world = any_world(Random(seed), 7, 22, 16, min)
        plan = rebalance(world)
        # Repairs stay at the head of a plan, so their destinations are not revised. Seed 57 needs this exception.
        repaired = {move.instance for move in plan.moves if move.repairs}
        again = rebalance(replay(world, plan.moves).rested(world, still_resting=repaired))
        assert (again.moves, again.imbalance_before) == ([], plan.imbalance_after), seed
        assert plan.imbalance_after < plan.imbalance_before or all(move.repairs for move in plan.moves[:1])
        moves += len(plan.moves)
    assert moves > 100


@pytest.mark.parametrize("seed", [4, 6, 10, 19, 48, 55])
def test_a_move_that_the_next_run_would_correct_is_planned_anew(seed: int) -> None:
    """With these seeds, later moves spoil the destination of an earlier one."""
    random, world = Random(seed), World()
    for _ in range(8):
        cpus, memory_gb, rack = random.choice((16, 32, 96)), random.choice((32, 96)), f"r{random.randrange(3)}"
        world.add_node(cpus, 1024 * memory_gb, 200, labels={"rack": rack}, storage=random.choice(("", "san")))
    for _ in range(30):
        if fitting := world.fitting(request := any_request(random, random.choice((1, 1, 10)))):
            world.add(min(fitting), request)

    moves = rebalance(world).moves

    assert min(int(move.why.split()[-2]) for move in moves if not move.repairs) >= 20
    assert not rebalance(replay(world, moves).rested(world)).moves


@pytest.mark.parametrize("step", [1, 5])
def test_a_small_difference_moves_nothing_and_a_large_one_does(step: int) -> None:
    assert not rebalance(at_loads(45, 50, 55, step=step)).moves
    assert {move.source for move in rebalance(at_loads(90, 40, 40, step=step)).moves} == {"n0"}


def test_a_large_instance_that_would_only_shift_the_peak_stays() -> None:
    assert not rebalance(at_loads(80, 0, step=80), min_gain=0).moves


@pytest.mark.parametrize("others", [0, sized(500, soak=9998)])
def test_the_minimum_gain_does_not_depend_on_the_size_of_the_fleet(others: int) -> None:
    world = at_loads(80, 40, *[60] * others, step=20)
    (move,) = rebalance(world, min_gain=25).moves
    assert move.why == "n0 falls from 80 % to 60 % of its memory, n1 rises from 40 % to 60 % of its memory; gain 25 %"
    assert not rebalance(world, min_gain=26).moves


def test_an_idle_node_keeps_its_instances() -> None:
    assert not rebalance(at_loads(4, 0, step=1)).moves


def test_a_limited_plan_relieves_the_fullest_node() -> None:
    assert [move.source for move in rebalance(at_loads(60, 90, 0), max_moves=2).moves] == ["n1", "n1"]


@pytest.mark.parametrize(("kind", "moves"), [("skew", 5), ("skew", 10), ("grow", 10), ("grow", 20), ("mixed", 10)])
def test_a_limited_plan_is_as_good_as_the_steepest_descent(kind: str, moves: int) -> None:
    for seed in range(sized(2, soak=10)):
        world = uneven_fleet(kind, 20, seed)
        plan = rebalance(world, min_gain=5, max_moves=moves)
        assert plan.imbalance_after <= descent(world, moves)[-1].imbalance + 0.01, seed


def test_without_a_minimum_gain_both_resources_get_as_even_as_in_the_descent() -> None:
    for seed in range(sized(2, soak=10)):
        world = uneven_fleet("mixed", 20, seed)
        reached = rebalance(world, min_gain=0, max_moves=60).after
        descended = descent(world, 60)[-1]
        assert reached.cpu_spread <= descended.cpu_spread + 0.01, seed
        assert reached.memory_spread <= descended.memory_spread + 0.01, seed


def test_equally_loaded_nodes_exchange_instances_only_without_a_minimum_gain() -> None:
    world = World()
    for cpus, memory_mb in ((20, 5), (5, 20)):
        node = world.add_node(100, 100)
        for _ in range(4):
            world.add(node, request_for(cpus, memory_mb))

    assert not rebalance(world, min_gain=1).moves
    assert rebalance(world, min_gain=0).after == Balance(imbalance=0, cpu_spread=0, memory_spread=0)


@pytest.mark.parametrize("min_gain", [0, 0.001])
def test_each_move_of_a_limited_plan_is_the_best_that_a_new_plan_finds(min_gain: float) -> None:
    """The planner's estimates from earlier moves must not hide a better one."""
    world = uneven_fleet("mixed", 12, 3)
    moves = rebalance(world, min_gain=min_gain, max_moves=30).moves
    assert len(moves) == 30
    for move in moves:
        assert rebalance(world, min_gain=min_gain, max_moves=1).moves == [move]
        world = world.after(move.instance, move.destination)


def test_an_instance_goes_where_its_resource_is_free() -> None:
    """Both destinations end with the same load, and the first has the higher use of vCPUs."""
    world = World()
    source, cpu_heavy, memory_heavy = (world.add_node(100, 100) for _ in range(3))
    for _ in range(4):
        world.add(source, request_for(20, 1))
    world.add(cpu_heavy, request_for(30, 10), movable=False)
    world.add(memory_heavy, request_for(10, 50), movable=False)

    plan = rebalance(world, max_moves=1)

    assert [move.destination for move in plan.moves] == [memory_heavy]
    for balance, state in ((plan.before, world), (plan.after, replay(world, plan.moves))):
        assert [balance.cpu_spread, balance.memory_spread] == pytest.approx(uses(state).std(axis=0), abs=1e-5)


DATABASE = {"tags": {"role": "db"}}


@pytest.mark.parametrize(
    ("constraint", "is_movable", "neighbours_on", "expected"),
    [
        ({"placement_rules": [APART]}, True, ["n0"], [("owner", "n1")]),
        ({"placement_rules": [{**APART, "within": "rack"}]}, True, ["n1"], [("owner", "n2")]),
        ({"placement": {"labels": {"rack": "r1"}}}, True, [], [("owner", "n2")]),
        ({"affinity": {"require_with_tag": ["role"]}}, True, ["n2"], [("owner", "n2")]),
        ({"affinity": {"require_with_tag": ["role"]}}, False, ["n2"], [("neighbour", "n0")]),
        ({"affinity": {"require_without_tag": ["role"]}}, False, ["n0"], [("neighbour", "n1")]),
        ({"placement_rules": [{**APART, "within": "rack"}]}, False, ["n0", "n1"], [("neighbour", "n2")] * 2),
    ],
)
def test_a_broken_constraint_is_repaired_without_any_gain(constraint, is_movable, neighbours_on, expected) -> None:
    world = World()
    for rack in ("r0", "r0", "r1"):
        world.add_node(1000, 1000, labels={"rack": rack})
    owner = world.add("n0", request_for(1, 1, **constraint), movable=is_movable)
    for node in neighbours_on:
        world.add(node, request_for(1, 1, **DATABASE))

    plan = rebalance(world, min_gain=100)

    assert [("owner" if move.instance == owner else "neighbour", move.destination) for move in plan.moves] == expected
    assert {move.repairs for move in plan.moves} == {owner}
    assert (plan.broken_before, plan.broken_after, replay(world, plan.moves).broken_rules()) == (1, 0, set())
    assert rebalance(world, min_gain=100, max_moves=len(expected) - 1).moves == []  # no half of a repair


def test_repairs_come_before_the_balance_and_break_nothing() -> None:
    world = at_loads(90, 0, 10)
    owner = world.add("n2", request_for(1, 1, placement_rules=[APART], tags={"role": "cache"}))
    world.add("n2", request_for(1, 1, **DATABASE), movable=False)
    world.add("n1", request_for(1, 1, affinity={"require_without_tag": ["role"]}), movable=False)
    assert [(move.instance, move.destination) for move in rebalance(world, max_moves=1).moves] == [(owner, "n0")]

    world.add("n2", request_for(1, 1, placement_rules=[{**APART, "operator": "has", "tags": {"role": "cache"}}]))
    plan = rebalance(world)
    assert (plan.broken_after, [move for move in plan.moves if move.repairs]) == (1, [])


def test_preferences_are_not_traded_for_balance() -> None:
    assert not rebalance(at_loads(90, 0, tags=["web"], affinity={"prefer_with_tag": ["web"]})).moves
    world = at_loads(90, 0, tags={"role": "db"}, placement_rules=[{**APART, "operator": "has"}])
    world.config = ClusterConfig(affinity_matching="preferred")
    assert not rebalance(world).moves


def test_guests_stay_among_the_nodes_that_they_can_migrate_to() -> None:
    world = at_loads(90, 0, 0, 30)
    layout = Layout(world.frame(), world.residents.values(), {"n0": 0, "n1": 1, "n3": 0})
    assert {move.destination for move in plan_rebalance(layout, min_gain_percent=20, max_moves=99).moves} == {"n3"}


def test_an_empty_fleet_has_no_plan() -> None:
    empty = RebalancePlan(moves=[], before=Balance(), after=Balance(), broken_before=0, broken_after=0)
    assert rebalance(World()) == rebalance(at_loads(0)) == empty
    assert plan_room(World().layout(), request_for(1, 1)) == (None, True)


def fewest_moves(world: World, request: PlacementRequest) -> int | None:
    """Search all sequences of moves, breadth first."""
    level = [world]
    for depth in range(len(world.residents) + 1):
        if any(state.fitting(request) for state in level):
            return depth
        found = (one.after(uuid, node) for one in level for uuid in one.residents for node in one.destinations(uuid))
        level = list({tuple(one.record.node for one in state.residents.values()): state for state in found}.values())
    return None


@pytest.mark.system
def test_make_room_needs_as_few_moves_as_brute_force(monkeypatch: pytest.MonkeyPatch) -> None:
    lengths, unproven = set(), 0
    for seed in range(sized(40, soak=300)):
        random = Random(seed)
        world, request = any_world(random, 3, 6, 6, random.choice), any_request(random, least=4)
        moves = plan_room(world.layout(), request).moves
        lengths.add(length := None if moves is None else len(moves))
        assert length == fewest_moves(world, request), seed
        assert moves is None or replay(world, moves).fitting(request)
        for steps in (2, 4, 8):
            with monkeypatch.context() as patch:
                patch.setattr("fleet.placement.moves.make_room.STEPS_MAX", steps)
                hasty, is_proven = plan_room(world.layout(), request)
            assert not is_proven or length == (None if hasty is None else len(hasty)), seed
            unproven += not is_proven
    assert unproven
    assert lengths >= {None, 0, 1, 2}


def test_make_room_clears_a_destination_first() -> None:
    world = World()
    world.add(world.add_node(8, 100), request_for(4, 1))
    world.add(world.add_node(5, 100), request_for(2, 1))
    world.add_node(2, 100)
    assert [move.why for move in plan_room(world.layout(), request_for(8, 1)).moves] == [
        "frees 2 vCPUs and 1 MiB on n1 for a later move",
        "frees 4 vCPUs and 1 MiB on n0 for the request",
    ]


def test_make_room_moves_many_small_instances_in_a_large_fleet() -> None:
    assert len(plan_room(at_loads(*[90] * 100).layout(), request_for(1, 9000)).moves) == 16
