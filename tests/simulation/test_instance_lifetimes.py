"""Requests and instances over time: waiting, expiry, sleep, GPU kind fallback and samples."""

from dataclasses import replace

from fleet.model.capacity.resources import Amounts
from fleet.simulation.run import HostModel
from fleet.simulation.scenario import SECOND_US, Arrival, InstanceShape, NodeSpec
from tests.simulation.worlds import SMALL, a_world, at_once, machines, simulate

WHOLE = InstanceShape("whole", 16, 16384, 200)


def test_waiting_request_gets_released_capacity() -> None:
    first = Arrival(0, SECOND_US, WHOLE, lifetime_us=40 * SECOND_US)
    second = Arrival(1, 5 * SECOND_US, WHOLE)
    # The next sample shows the departed instance's memory as free.
    world = a_world([first, second], machines(1), wait_us=300 * SECOND_US)

    figures = simulate(world, "load-aware").figures

    assert (figures["placed"], figures["delayed"], figures["expired"]) == (2, 1, 0)
    assert figures["wait_ms"]["p99"] > 36_000


def test_request_expires_at_deadline() -> None:
    world = a_world(
        [Arrival(0, SECOND_US, WHOLE), Arrival(1, 2 * SECOND_US, WHOLE)], machines(1), wait_us=50 * SECOND_US
    )

    figures = simulate(world, "load-aware").figures

    assert (figures["placed"], figures["refused"], figures["expired"]) == (1, 0, 1)
    assert figures["simulated_seconds"] == 52.0


def test_without_waiting_same_request_is_refused_with_its_code() -> None:
    world = a_world([Arrival(0, SECOND_US, WHOLE), Arrival(1, 2 * SECOND_US, WHOLE)], machines(1))

    figures = simulate(world, "load-aware").figures

    assert figures["refused_by_code"] == {"out_of_capacity": 1}
    assert figures["rejected_percent_by_class"] == {"whole": 50.0}


def test_request_in_flight_at_end_is_pending() -> None:
    world = a_world(at_once(SMALL, 10), machines(4), until_us=SECOND_US + 2500, concurrency=16)

    figures = simulate(world, "load-aware").figures

    assert (figures["requested"], figures["pending"], figures["placed"]) == (10, 10, 0)


def test_request_that_never_fits_is_counted_separately() -> None:
    world = a_world([Arrival(0, SECOND_US, replace(WHOLE, cpus=17))], machines(3))

    figures = simulate(world, "load-aware").figures

    assert (figures["refused"], figures["never_fits"]) == (1, 1)


def test_gpu_kinds_are_tried_in_order() -> None:
    nodes = [NodeSpec("a", 16, 16384, 200, 1, "A100"), NodeSpec("t", 16, 16384, 200, 1, "T4")]
    either = InstanceShape("gpu", 1, 1024, 10, 1, ("A100", "T4"))
    a100 = InstanceShape("gpu", 1, 1024, 10, 1, ("A100",))
    found = [Arrival(0, SECOND_US, either), Arrival(1, 2 * SECOND_US, either), Arrival(2, 3 * SECOND_US, a100)]

    figures = simulate(a_world(found, nodes), "load-aware").figures

    assert (figures["placed"], figures["refused"]) == (2, 1)
    assert figures["gpus_unallocated_at_end"] == 0


def test_request_that_never_fits_is_not_first_gpu_refusal() -> None:
    nodes = [NodeSpec("a", 16, 16384, 200, 2, "A100")]
    shapes = [
        InstanceShape("gpu", 1, 1024, 10, 4),
        InstanceShape("gpu", 1, 1024, 10, 1),
        InstanceShape("gpu", 1, 1024, 10, 2),
    ]
    found = [Arrival(index, (index + 1) * SECOND_US, shape) for index, shape in enumerate(shapes)]

    figures = simulate(a_world(found, nodes), "load-aware").figures

    assert figures["first_gpu_refusal"] == "1x1024x10+2"
    assert figures["placed_at_first_gpu_refusal"] == 1
    assert figures["gpus_unallocated_at_first_refusal"] == 1


def test_utilisation_is_averaged_over_time() -> None:
    found = [Arrival(0, 0, replace(WHOLE, cpus=8), lifetime_us=50 * SECOND_US)]

    figures = simulate(a_world(found, machines(1), until_us=100 * SECOND_US), "load-aware").figures

    assert figures["utilisation_percent"]["cpus"] == 25.0
    assert figures["utilisation_percent_at_end"]["cpus"] == 0.0


def a_host() -> HostModel:
    return HostModel(NodeSpec("n", 16, 10_000, 100))


def test_memory_and_load_appear_in_samples_gradually() -> None:
    host = a_host()
    host.allocated = Amounts(4, 4000, 10, 1)
    host.resume(0, 4000, 2.0, 0)

    samples = [host.sample(second * SECOND_US) for second in (0, 60, 600)]

    assert [sample["memory_available"] for sample in samples] == [10_000, 8426, 6027]
    assert samples[0]["cpu_load_1"] == 0.0
    assert 1.2 < samples[1]["cpu_load_1"] < 1.3
    assert [sample["memory_total_instance_actual"] for sample in samples] == [4000] * 3


def test_sleeping_domain_frees_memory_and_may_lack_it_on_wake() -> None:
    host = a_host()
    for index in (0, 1):
        host.resume(index, 6000, 0.1, 0)
        host.suspend(index, index)
    assert host.sample(SECOND_US)["memory_available"] == 10_000

    assert host.resume(0, 6000, 0.1, 2 * SECOND_US) == 0
    assert host.resume(1, 6000, 0.1, 2 * SECOND_US) == 2000


def test_sleepy_instances_that_wake_together_are_reported_as_shortfalls() -> None:
    """Memory is overcommitted threefold, which fits only while the instances sleep."""
    from decimal import Decimal

    from tests.simulation.worlds import PLAIN

    config = replace(PLAIN, ram_overcommit_ratio=Decimal(3))
    sleepy = InstanceShape("sleepy", 1, 4096, 1, sleepy=True)
    found = [Arrival(index, index * 300 * SECOND_US, sleepy) for index in range(10)]
    world = a_world(found, machines(1), config=config, until_us=12 * 3600 * SECOND_US)

    figures = simulate(world, "load-aware").figures

    assert figures["placed"] > 4
    assert figures["wakes"] > 0
    assert figures["wake_shortfalls"] > 0
    assert 0 < figures["wake_shortfall_mb_peak"] <= 4096
