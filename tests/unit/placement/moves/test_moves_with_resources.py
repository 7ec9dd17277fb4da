"""The planners add up what several moves take of a custom resource."""

from fleet.model.capacity.supply import Supply
from fleet.placement.moves.loss import foresee
from fleet.placement.moves.rebalance import plan_rebalance
from tests.support.placement.move_planning import World, request_for
from tests.support.placement.surviving import destinations_of

LICENSED = request_for(4, 4096, custom_resources={"licence": 1})


def world_with(*counts: int) -> World:
    """The first node runs an instance for each of its licences."""
    world = World()
    for count in counts:
        world.add_node(32, 65_536, supplies=(Supply("licence", count),))
    for _ in range(counts[0]):
        world.add("n0", LICENSED)
    return world


def test_rebalance_moves_no_more_than_the_licences_allow():
    plan = plan_rebalance(world_with(8, 1, 0, 2).layout(), min_gain_percent=0, max_moves=100)

    assert sorted(move.destination for move in plan.moves) == ["n1", "n3", "n3"]


def test_undone_move_gives_the_licence_back():
    layout = world_with(2, 1).layout()
    before = [layout.frame.supplies.of_node(at) for at in range(2)]

    layout.move(0, 1)
    assert [layout.frame.supplies.of_node(at)[0].used for at in range(2)] == [1, 1]
    layout.undo(0)

    assert [layout.frame.supplies.of_node(at) for at in range(2)] == before


def test_restarts_share_out_the_licences():
    restarts = foresee(destinations_of(world_with(4, 1, 0, 2)), ["n0"])

    assert sorted(restart.destination or "" for restart in restarts) == ["", "n1", "n3", "n3"]
