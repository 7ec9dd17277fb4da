"""`keep-room` learns its mix during a run."""

from fleet.simulation.scenario import SECOND_US, Arrival, InstanceShape, NodeSpec
from tests.simulation.worlds import a_world, machines, mixed_gpu_world, simulate


def test_scarce_kinds_last_longer_than_with_best_fit() -> None:
    scenario = mixed_gpu_world(1, racks=2)

    keep_room, best_fit = (simulate(scenario, strategy).figures for strategy in ("keep-room", "best-fit"))

    assert keep_room["gpus_unallocated_at_first_refusal"] < best_fit["gpus_unallocated_at_first_refusal"] / 2


def test_room_is_kept_for_shape_that_was_only_refused() -> None:
    """Only n000 can take the large shape, and it is the tighter fit for the small one."""
    nodes = [*machines(1, cpus=4, disk_gb=900), NodeSpec("n001", 16, 16384, 200)]
    large = InstanceShape("large", 4, 1024, 500)
    small = InstanceShape("small", 1, 1024, 10)
    arrivals = [
        Arrival(0, 0, InstanceShape("blocker", 1, 1024, 10), lifetime_us=5 * SECOND_US),
        Arrival(1, 2 * SECOND_US, large),
        Arrival(2, 10 * SECOND_US, small),
        Arrival(3, 12 * SECOND_US, large),
    ]

    figures = simulate(a_world(arrivals, nodes), "keep-room").figures

    assert figures["rejected_percent_by_class"]["large"] == 50


def test_one_percent_point_is_tenth_gpu_refusal() -> None:
    def unallocated(refusals):
        pair = InstanceShape("pair", 1, 1024, 10, gpus=2)
        arrivals = [Arrival(index, index * SECOND_US, pair) for index in range(1 + refusals)]
        figures = simulate(a_world(arrivals, machines(1, gpus=3)), "keep-room").figures
        return figures["gpus_unallocated_at_one_percent_refused"]

    assert unallocated(9) is None
    assert unallocated(10) == 1
