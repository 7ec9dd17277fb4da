"""Concurrent requests on stale views: the guard prevents overselling."""

from collections import Counter

import pytest

from fleet.placement.stage import all_strategies
from fleet.services.base import view_cache
from fleet.simulation.ledger import MemoryLedger
from fleet.simulation.run import RunResult
from fleet.simulation.scenario import SECOND_US, InstanceShape, NodeSpec, Scenario
from tests.simulation.worlds import SMALL, a_load, a_world, at_once, machines, simulate
from tests.support.scale.sizes import sized

STALE = 5 * SECOND_US
STRATEGIES = sorted(all_strategies())


def without_guard(scenario: Scenario, strategy: str) -> RunResult:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(MemoryLedger, "guard", lambda *_, **__: ())
        return simulate(scenario, strategy)


def a_rush(shape: InstanceShape = SMALL, count: int = 200) -> Scenario:
    return a_world(at_once(shape, count), machines(4), concurrency=64, workers=8, staleness_us=STALE)


@pytest.mark.parametrize("strategy", STRATEGIES)
def test_burst_of_200_on_four_nodes_places_exactly_64(strategy: str) -> None:
    figures = simulate(a_rush(), strategy).figures

    assert figures["placed"] == 64
    assert figures["oversold"] == 0
    assert figures["refused"] == 136
    assert figures["tries_per_placement"] > 1
    assert figures["contended_percent"] > 0


@pytest.mark.parametrize("strategy", sized(["load-aware"], soak=STRATEGIES))
def test_unguarded_ledger_oversells_in_same_burst(strategy: str) -> None:
    result = without_guard(a_rush(), strategy)

    assert result.figures["oversold"] > 0
    assert result.faults


def test_churn_on_five_second_old_views_oversells_nothing() -> None:
    found = a_load(3, rate=100, seconds=sized(6, soak=8), life_s=3)
    world = a_world(found, machines(5), concurrency=64, workers=8, staleness_us=STALE, seed=3)

    guarded, naive = simulate(world, "load-aware"), without_guard(world, "load-aware")

    assert not guarded.faults
    assert guarded.figures["refused_tries_per_placement"] > 0
    assert naive.figures["oversold"] > 0


def test_sequential_requests_hit_no_locked_row() -> None:
    world = a_world(at_once(SMALL, 40), machines(4), concurrency=1, workers=1)

    figures = simulate(world, "load-aware").figures

    assert figures["placed"] == 40
    assert figures["busy_tries_per_placement"] == 0
    assert figures["tries_per_placement"] == 1


def test_only_stale_view_causes_refused_attempts() -> None:
    found = a_load(1, rate=20, seconds=sized(12, soak=30), life_s=8)
    fresh, stale = (
        simulate(
            a_world(found, machines(4), workers=1, concurrency=2, staleness_us=staleness_us),
            "best-fit",
        ).figures
        for staleness_us in (0, 5 * SECOND_US)
    )

    assert stale["refused_tries_per_placement"] > fresh["refused_tries_per_placement"]


def test_default_staleness_matches_service() -> None:
    assert round(view_cache.QUICK_SECONDS * SECOND_US) == a_world([], []).staleness_us


def test_five_concurrent_requests_bind_one_gpu_once() -> None:
    nodes = [*machines(2), NodeSpec("g", 16, 16384, 200, 1, "A100")]
    world = a_world(
        at_once(InstanceShape("gpu", 1, 1024, 10, 1), 5), nodes, concurrency=8, workers=4, staleness_us=STALE
    )

    figures = simulate(world, "load-aware").figures

    assert Counter({"placed": figures["placed"], "refused": figures["refused"]}) == {"placed": 1, "refused": 4}
    assert figures["oversold"] == 0
    assert figures["gpus_unallocated_at_first_refusal"] == 0
