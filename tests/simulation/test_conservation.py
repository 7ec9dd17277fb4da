"""Every request has exactly one outcome, nothing is oversold, and equal arguments give identical output."""

import json
import os
import subprocess
import sys

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from fleet.placement.stage import all_strategies
from fleet.simulation.run import RunResult
from fleet.simulation.scenario import SECOND_US, Scenario
from tests.simulation.worlds import a_load, a_world, machines, simulate
from tests.support.scale.sizes import sized

LAWS = settings(max_examples=sized(10, soak=50))


@st.composite
def worlds(draw: st.DrawFn) -> Scenario:
    seed = draw(st.integers(0, 1000))
    rate = draw(st.sampled_from([0.5, 5.0, 100.0]))
    cut_s = draw(st.sampled_from([None, 3, 30]))
    return a_world(
        a_load(seed, rate=rate, seconds=30 if rate < 100 else 2, sleepy=30),
        machines(draw(st.integers(1, 6))),
        seed=seed,
        wait_us=draw(st.sampled_from([0, 1, 40])) * SECOND_US,
        staleness_us=draw(st.sampled_from([0, 10_000, 5_000_000])),
        concurrency=draw(st.sampled_from([1, 16, 64])),
        workers=draw(st.integers(1, 3)),
        until_us=None if cut_s is None else cut_s * SECOND_US,
    )


@LAWS
@given(world=worlds(), strategy=st.sampled_from(sorted(all_strategies())))
def test_outcomes_sum_to_requests(world: Scenario, strategy: str) -> None:
    result = simulate(world, strategy)

    assert not result.faults, result.figures
    assert result.figures["oversold"] == 0
    if world.until_us is None:
        assert result.figures["pending"] == 0
        assert result.figures["requested"] == len(world.arrivals)
        assert result.figures["departed"] == result.figures["placed"]


def test_request_that_vanishes_is_noticed() -> None:
    figures = {"requested": 3, "placed": 1, "refused": 1, "expired": 0, "pending": 0, "oversold": 0}

    lossy = RunResult("load-aware", 0, figures, ())

    assert "do not add up to 3 requests" in lossy.faults[0]


ARGUMENTS = (
    *("simulate", "--json", "--strategies", "load-aware,best-fit", "--seeds", "2", "--nodes", "8"),
    *("--duration", "60", "--rate", "3", "--sleepy", "20"),
)


@pytest.mark.system
def test_same_arguments_give_identical_output_in_any_process() -> None:
    """Even when the hash seed changes the iteration order."""
    outputs = []
    for hash_seed in ("1", "2"):
        done = subprocess.run(
            [sys.executable, "-m", "fleet.cli.app", *ARGUMENTS],
            capture_output=True,
            timeout=120,
            check=True,
            env={**os.environ, "PYTHONHASHSEED": hash_seed},
        )
        outputs.append(done.stdout)

    assert outputs[0] == outputs[1]
    assert json.loads(outputs[0])["good"] is True


def test_different_seed_gives_different_result() -> None:
    first, second = (
        simulate(a_world(a_load(seed, rate=5, seconds=60), machines(2), seed=seed), "load-aware") for seed in (1, 2)
    )

    assert first.figures != second.figures
