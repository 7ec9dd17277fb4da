"""Means, paired differences, confidence intervals and measures of remaining capacity."""

from collections import Counter

import pytest

from fleet.model.capacity.resources import Amounts, Limits
from fleet.model.hardware.gpu_inventory import GpuDevice, GpuInventory
from fleet.simulation.compare import compare, student_t
from fleet.simulation.figures import FreeCapacity, compaction
from fleet.simulation.run import RunResult
from fleet.simulation.scenario import Arrival, InstanceShape
from fleet.simulation.tally import Tally
from tests.simulation.worlds import a_world, machines, simulate


def results(**by_strategy: list[float]) -> list[RunResult]:
    return [
        RunResult(name, seed, {"placed": value, "wait_ms": {"p50": value}}, ())
        for name, values in by_strategy.items()
        for seed, value in enumerate(values)
    ]


def test_interval_is_student_t_of_paired_differences() -> None:
    # Differences 1, 2, 3: mean 2, sample deviation 1, t(2) = 4.303.
    cells = compare(results(a=[10, 20, 30], b=[11, 22, 33]))

    cell = cells["placed"]["b"]
    assert (cell.mean, cell.difference) == (22, 2)
    assert cell.half_width == pytest.approx(4.303 / 3**0.5, abs=1e-4)
    assert not cell.significant
    assert cells["wait_ms.p50"]["b"] == cell
    assert cells["placed"]["a"].difference is None


def test_pairing_detects_difference_that_means_hide() -> None:
    cells = compare(results(a=[10, 100, 1000], b=[11, 101.1, 1000.9]))

    assert cells["placed"]["b"].significant


def test_one_seed_has_no_interval() -> None:
    assert compare(results(a=[1], b=[2]))["placed"]["b"].half_width is None


def test_quantiles_fall_towards_normal_distribution() -> None:
    quantiles = [student_t(degrees) for degrees in range(1, 200)]

    assert quantiles == sorted(quantiles, reverse=True)
    assert student_t(9) == 2.262
    assert student_t(60) == pytest.approx(2.000, abs=0.001)


def test_code_missing_for_one_strategy_counts_as_zero() -> None:
    met = RunResult("a", 0, {"refused_by_code": {"out_of_capacity": 4}}, ())
    never = RunResult("b", 0, {"refused_by_code": {}}, ())

    assert compare([met, never])["refused_by_code.out_of_capacity"]["b"].difference == -4


def test_percentile_is_observed_value() -> None:
    tally = Tally()
    assert tally.percentiles_ms()["p50"] is None
    tally.latencies_us = [4000, 1000, 3000, 2000]
    assert tally.percentiles_ms() == {"p50": 2, "p95": 4, "p99": 4}
    tally.latencies_us = list(range(1000, 101_000, 1000))
    assert tally.percentiles_ms() == {"p50": 50, "p95": 95, "p99": 99}


def cards(model: str, free: int, bound: int = 0) -> GpuInventory:
    devices = [GpuDevice(f"{model}-{at}", model, bound_to="i" if at < bound else None) for at in range(free + bound)]
    return GpuInventory(devices=tuple(devices))


def test_fragmentation_is_capacity_unusable_by_random_request() -> None:
    """Two nodes: 4 free A100 with 2 CPUs left, 2 free T4 with CPUs to spare."""
    limits = [Limits(10, 1000, 100)] * 2
    left = FreeCapacity(limits, [Amounts(cpus=8), Amounts()], [cards("A100", 4, bound=4), cards("T4", 2)])
    one_any = InstanceShape("1", 1, 1, 1, gpus=1)  # fits both: loses nothing
    four = InstanceShape("4", 1, 1, 1, gpus=4)  # fits the A100s: loses 2
    wide = InstanceShape("w", 4, 1, 1, gpus=1)  # CPUs on the second only: loses 4
    t4_only = InstanceShape("t", 1, 1, 1, gpus=1, gpu_kinds=("T4",))  # loses 4
    cpu_only = InstanceShape("c", 99, 1, 1)  # needs no GPU: ignored

    rate = left.stranded_percent("gpus", Counter([one_any, four, wide, t4_only, cpu_only]))

    assert rate == pytest.approx(100 * (0 + 2 + 4 + 4) / (4 * 6), abs=1e-4)


def test_any_listed_gpu_kind_matches() -> None:
    left = FreeCapacity([Limits(9, 9, 9)], [Amounts()], [cards("T4", 1)])

    assert left.fits(InstanceShape("x", 1, 1, 1, 1, ("A100", "T4"))).tolist() == [True]
    assert left.fits(InstanceShape("x", 1, 1, 1, 1, ("A100",))).tolist() == [False]


def test_rate_is_undefined_without_free_capacity() -> None:
    left = FreeCapacity([Limits(1, 1, 1)], [Amounts(1, 1, 1, 1)], [GpuInventory()])

    assert left.stranded_percent("memory_mb", {InstanceShape("x", 1, 1, 1): 1}) is None


def test_largest_shape_that_fits_is_named() -> None:
    arrivals = [Arrival(index, 0, InstanceShape("", 1, size, 1)) for index, size in enumerate((10, 20, 100))]

    result = simulate(a_world(arrivals, machines(3, memory_mb=50)), "load-aware")

    assert result.figures["largest_placeable"] == "1x20x1"


def test_compaction_is_one_at_minimum_node_count() -> None:
    limits = [Limits(10, 100, 100)] * 4

    assert compaction(limits, Amounts(), 0) == 1.0
    assert compaction(limits, Amounts(10, 50, 5, 1), 1) == 1.0
    assert compaction(limits, Amounts(11, 50, 5, 1), 4) == 0.5
