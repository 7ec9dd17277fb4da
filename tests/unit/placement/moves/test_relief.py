"""The relief planner, and what measured load means for an ordinary rebalance."""

from dataclasses import replace

import pytest

from fleet.model.nodes.load import GuestLoad, NodeLoad
from fleet.placement.moves.cpu_demand import Reading
from fleet.placement.moves.rebalance import plan_rebalance
from fleet.placement.moves.relief import Obstacle, ReliefPlanner, rest_seconds
from tests.support.placement.move_planning import World, request_for


class Measured:
    """Nodes with these threads. `n0` is under CPU pressure."""

    def __init__(self, *threads, daemons=0.0):
        self.world = World()
        self.readings = {
            self.world.add_node(100, 100_000): Reading(load=NodeLoad(cpu_capacity=count, cpu_busy=daemons))
            for count in threads
        }
        self.change("n0", pressure=["cpu"])

    def change(self, node, **fields):
        self.readings[node] = replace(self.readings[node], **fields)

    def add(self, node, cpus, use, wait=0.0, *, memory_mb=1024, resident_mb=None, movable=True, **more):
        uuid = self.world.add(node, request_for(cpus, memory_mb, **more), movable=movable)
        self.readings[node].guests[uuid] = GuestLoad(use, wait, resident_mb)
        return uuid

    def plan(self, rounds=9, **more):
        plan = ReliefPlanner(self.world.layout(), self.readings, **more).plan(max_moves=9, rounds=rounds)
        return [(move.instance, move.destination) for move in plan.moves], plan.obstacles


def starved(*threads, guests=3, **more):
    """The guests of `n0` each want 4 of its 10 threads."""
    fleet = Measured(10, *threads)
    for _ in range(guests):
        fleet.add("n0", 4, 10 / guests, 4 - 10 / guests, **more)
    return fleet


def test_one_of_two_busy_guests_moves_to_an_idle_core_and_the_other_stays():
    fleet = Measured(1, 1, 1, daemons=0.4)
    for _ in range(2):
        fleet.add("n0", 1, 0.3, 0.72)
    assert fleet.plan() == ([("i0", "n1")], {})


def test_the_most_relief_for_each_gib_wins_unless_it_is_a_trifle():
    fleet = starved(32, memory_mb=8192)
    fleet.add("n0", 1, 0.2, memory_mb=16)
    fleet.add("n0", 4, 4, disk_gb=100)
    best = fleet.add("n0", 2, 2, memory_mb=2048)
    assert fleet.plan(rounds=1) == ([(best, "n1")], {})


def test_a_destination_counts_the_wait_of_a_guest_and_the_earlier_moves():
    assert starved(9, guests=5).plan() == ([("i0", "n1")], {"n0": Obstacle.NOT_CLEAR})


def test_a_guest_on_its_way_counts_on_its_destination():
    fleet = starved(9, 0)
    mover = fleet.world.residents[fleet.add("n2", 4, 4)]
    assert fleet.plan()[0]
    fleet.world.residents["i3"] = replace(mover, record=replace(mover.record, incoming_node="n1"))
    assert fleet.plan() == ([], {"n0": Obstacle.NOT_CLEAR})


@pytest.mark.parametrize(
    ("change", "obstacle"),
    [
        (lambda fleet: fleet.change("n0", is_settling=True), Obstacle.SETTLING),
        (lambda fleet: fleet.world.residents.pop("i0"), Obstacle.EASING),
        (lambda fleet: fleet.change("n0", guests={}), Obstacle.NO_FIGURES),
        (lambda fleet: fleet.add("n1", 99, 0), Obstacle.NO_ROOM),
        (lambda fleet: fleet.readings.pop("n1"), Obstacle.NOT_CLEAR),
        (lambda fleet: fleet.add("n1", 8, None), Obstacle.NOT_CLEAR),
        (lambda fleet: fleet.add("n1", 1, 0, memory_mb=96_000), Obstacle.NOT_CLEAR),
        (lambda fleet: fleet.change("n1", pressure=["memory"]), Obstacle.NOT_CLEAR),
        (lambda fleet: fleet.add("n1", 1, 0, tags={"role": "db"}), Obstacle.RULES),
    ],
)
def test_the_cause_is_named_if_no_move_helps(change, obstacle):
    rule = {"resource": "virtual_machine", "operator": "has_not", "tags": {"role": "db"}}
    fleet = starved(10, placement_rules=[rule])
    change(fleet)
    moves, obstacles = fleet.plan()
    assert (moves, obstacles["n0"]) == ([], obstacle)


def test_an_idle_guest_does_not_move_in_place_of_pinned_ones():
    fleet = starved(10, movable=False)
    fleet.add("n0", 1, 0.01)
    assert fleet.plan() == ([], {"n0": Obstacle.MUST_STAY})


def swapping(memory_mb):
    """`n0` has three guests of this size."""
    fleet = Measured(10, 10)
    fleet.change("n0", pressure=["memory"], load=NodeLoad(pressure_memory=0.6, swap_in_bytes_per_second=1e8))
    for resident_mb in (1000, 4000, 2000):
        fleet.add("n0", 1, 0, memory_mb=memory_mb, resident_mb=resident_mb)
    return fleet


def test_memory_pressure_moves_the_guest_that_is_least_swapped_out():
    assert swapping(30_000).plan() == ([("i1", "n1")], {})


def test_a_node_that_stalls_with_ample_memory_is_not_emptied():
    moves, obstacles = swapping(4096).plan()
    assert (moves, obstacles["n0"].code) == ([], "ample_memory")


def test_a_guest_rests_longer_after_each_move():
    assert [rest_seconds(moves, 3600) // 3600 for moves in (1, 2, 3)] == [1, 24, 48]


def test_a_rebalance_does_not_undo_a_relief():
    fleet = Measured(10, 10)
    fleet.change("n0", pressure=[])
    fleet.add("n0", 8, 7)
    fleet.add("n1", 4, 4)
    fleet.add("n1", 60, 0, movable=False)
    assert plan_rebalance(fleet.world.layout(), min_gain_percent=20, max_moves=9).moves
    assert not plan_rebalance(fleet.world.layout(), min_gain_percent=20, max_moves=9, readings=fleet.readings).moves
