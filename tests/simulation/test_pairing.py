"""All strategies get the same workload: a random draw depends on its event, not on earlier draws."""

from itertools import islice, takewhile

import pytest

from fleet.simulation.scenario import (
    SECOND_US,
    KeyedRandom,
    fill,
    poisson_arrivals,
)
from tests.simulation.worlds import MIX, SMALL, a_load, a_world, machines, simulate


def test_draw_depends_on_its_event_alone() -> None:
    one, other = KeyedRandom(7), KeyedRandom(7)
    for number in range(100):
        other.uniform("something else", number)

    assert one.uniform("load", 17) == other.uniform("load", 17)
    assert one.uniform("load", 17) != one.uniform("load", 18)
    assert one.uniform("load", 17) != KeyedRandom(8).uniform("load", 17)


def test_draws_have_requested_means() -> None:
    chance, count = KeyedRandom(1), 4000

    exponential = sum(chance.exponential(100, "e", number) for number in range(count)) / count
    arrivals = poisson_arrivals(1, MIX, 1, lifetimes="lognormal", mean_us=100 * SECOND_US)
    lives = [one.lifetime_us for one in takewhile(lambda one: one.at_us <= count * SECOND_US, arrivals)]

    assert exponential == pytest.approx(100, rel=0.06)
    assert sum(lives) / len(lives) / SECOND_US == pytest.approx(100, rel=0.1)
    assert len(lives) == pytest.approx(count, rel=0.06)


def test_draws_of_one_event_differ_and_first_equals_single_draw() -> None:
    first, *others = KeyedRandom(1).uniforms(50, "x")

    assert first == KeyedRandom(1).uniform("x")
    assert len({first, *others}) == 50


def test_shorter_run_is_prefix_of_longer_run() -> None:
    short, long = a_load(5, rate=3, seconds=20), a_load(5, rate=3, seconds=60)

    assert long[: len(short)] == short


def test_request_mix_follows_weights() -> None:
    shapes = [one.shape for one in islice(poisson_arrivals(2, MIX, 1, lifetimes="forever"), 2000)]

    assert shapes.count(SMALL) / len(shapes) == pytest.approx(0.75, abs=0.04)


def test_fill_stops_at_target_demand() -> None:
    found = list(fill(a_load(1, rate=1, seconds=200), machines(1, cpus=50), 200, "cpus"))

    assert 100 <= sum(arrival.shape.cpus for arrival in found) < 104
    assert all(arrival.lifetime_us is None for arrival in found)


def test_life_cycles_match_across_strategies_when_all_fit() -> None:
    """Each instance sleeps, wakes and leaves at its own times, wherever it is."""
    found = a_load(4, rate=1, seconds=300, life_s=2000, sleepy=100, mix=((SMALL, 1),))
    world = a_world(found, machines(40), seed=4, until_us=1500 * SECOND_US)

    runs = [simulate(world, strategy).figures for strategy in ("load-aware", "best-fit", "spread")]

    assert len({(run["placed"], run["departed"]) for run in runs}) == 1
    # Milliseconds of lock wait may push one sleep period past the end of the run.
    nights = [run["sleeps"] for run in runs]
    assert min(nights) > 100
    assert max(nights) - min(nights) <= 1
