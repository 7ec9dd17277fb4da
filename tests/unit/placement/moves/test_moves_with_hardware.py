"""The planners with cells, locked memory and devices. The overcommit ratio of memory is 3."""

from fleet.placement.moves.loss import foresee
from fleet.placement.moves.make_room import plan_room
from fleet.placement.moves.rebalance import plan_rebalance
from fleet.placement.moves.restarts import plan_restarts
from tests.support.placement.cell_offers import cell, supplies_of
from tests.support.placement.move_planning import World, request_for
from tests.support.placement.surviving import destinations_of


def dedicated(cpus, memory_mb=1024):
    return request_for(cpus, memory_mb, dedicated=True)


def world_of(*nodes, guests):
    """A node is its memory limit and its cells. The first has the guests."""
    world = World()
    for memory_mb, *cells in nodes:
        world.add_node(1000, memory_mb, supplies=supplies_of(*cells))
    for request in guests:
        world.add("n0", request)
    return world


def test_restarts_need_whole_cores_of_one_cell():
    world = world_of((65_536, cell(0, 6)), (65_536, cell(0, 3), cell(1, 3)), guests=[dedicated(3)] * 3)

    restarts = foresee(destinations_of(world), ["n0"])

    assert [restart.destination for restart in restarts] == ["n1", "n1", None]
    assert "cell 0 has 2 free threads and cell 1 has 2; the guest needs 3 in one" in restarts[2].why


def test_restarts_add_up_the_lost_overcommit():
    world = world_of((65_536, cell(0, 4)), (7000, cell(0, 4)), guests=[dedicated(2)] * 4)

    assert len(plan_restarts(destinations_of(world), ["n0"])) == 2


def test_limits_follow_a_move_and_its_undoing():
    layout = world_of((8192, cell(0, 1)), (8192, cell(0, 1)), guests=[dedicated(2)]).layout()

    layout.move(0, 1)
    assert layout.frame.limits[1].tolist() == [8192, 6144]
    layout.undo(0)

    assert layout.frame.limits[1].tolist() == [6144, 8192]


def test_rebalance_evens_out_locked_memory():
    world = world_of((20_000, cell(0, 6)), (20_000, cell(0, 6)), guests=[dedicated(2)] * 6)

    plan = plan_rebalance(world.layout(), min_gain_percent=5, max_moves=10)

    assert (len(plan.moves), plan.imbalance_after) == (3, 0)


def test_guest_with_a_device_stays():
    node = (20_000, cell(0, groups=[1] * 4))
    world = world_of(node, node, guests=[request_for(2, 1024, custom_resources={"nvme": 1})] * 4)

    assert plan_rebalance(world.layout(), min_gain_percent=0, max_moves=10).moves == []


def test_room_is_made_in_one_cell_although_the_node_has_enough_threads():
    bystanders = [request_for(1, 64)] * 100  # too many for a search without a bound
    cells = (cell(0, 4, memory_mb=2048), cell(1, 4, memory_mb=2048))
    world = world_of((65_536, *cells), (65_536, cell(0, 2)), guests=[*bystanders, *[dedicated(2)] * 4])

    plan = plan_room(world.layout(), dedicated(8))

    assert [move.instance for move in plan.moves] == ["i100", "i101"]
    assert plan.moves[0].why == "frees 2 vCPUs and 1024 MiB on n0 for the request"
    assert plan.is_proven
