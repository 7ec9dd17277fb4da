"""The figures of `keep-room` in docs/benchmarks.md. `-s` prints them. It was tuned on seeds 1 to 3."""

import os
import statistics
from pathlib import Path

import pytest

from fleet.loadtest.options import SimulateOptions
from fleet.loadtest.simulate import SimulationInputs
from fleet.placement.stage import own_strategies
from tests.simulation.worlds import mixed_gpu_world, simulate

SEEDS = range(4, 9)
RIVALS = sorted(set(own_strategies()) - {"keep-room"})
MARGIN_POINTS = 2

pytestmark = [pytest.mark.slow, pytest.mark.timeout(3600)]


def openb(tasks, shares, fill):
    """A smaller `fill` only ends the same sequence of requests earlier."""
    folder = Path(os.environ.get("FLEET_TEST_TRACES", "traces"))
    files = (folder / "openb_node_list_all_node.csv", folder / f"openb_pod_list_{tasks}.csv")
    if not all(file.exists() for file in files):
        pytest.skip(
            f"the openb trace is not in {folder}; FLEET_TEST_TRACES names the folder that holds {files[1].name}"
        )
    inputs = SimulationInputs(SimulateOptions(trace=files, fill=fill, fill_of="gpus", shares=shares, cpu_ratio="1.0"))
    return [inputs.scenario(seed) for seed in SEEDS]


def percentages(scenario, strategy):
    result = simulate(scenario, strategy)
    assert not result.faults
    figures = result.figures
    if "gpus_total" not in figures:
        return {"placed": figures["placed_percent"]}
    found = {}
    for name in ("first_refusal", "one_percent_refused"):
        free = figures[f"gpus_unallocated_at_{name}"]
        assert free is not None, f"the run ended before {name}"
        found[name] = 100 - 100 * free / figures["gpus_total"]
    return found


def means(title, scenarios, strategy):
    runs = [percentages(scenario, strategy) for scenario in scenarios]
    found = {}
    for name in runs[0]:
        found[name] = statistics.mean(run[name] for run in runs)
        by_seed = " ".join(f"{run[name]:.1f}" for run in runs)
        print(f"{title}, {strategy}, {name}: {found[name]:.1f} % ({by_seed})", flush=True)
    return found


def assert_near_best(title, scenarios, figure):
    reached = means(title, scenarios, "keep-room")[figure]
    if reached < 100 - MARGIN_POINTS:  # otherwise no rival can be further ahead
        assert reached >= max(means(title, scenarios, rival)[figure] for rival in RIVALS) - MARGIN_POINTS


def test_named_kinds_are_first_refused_above_70_percent() -> None:
    assert means("gpuspec33, card", openb("gpuspec33", "card", fill=90), "keep-room")["first_refusal"] >= 70


@pytest.mark.parametrize("shares", ["card", "none"])
def test_any_kind_packs_as_well_as_best_rival(shares) -> None:
    assert_near_best(f"default, {shares}", openb("default", shares, fill=110), "one_percent_refused")


def test_default_mix_places_as_many_as_best_rival() -> None:
    inputs = SimulationInputs(SimulateOptions())

    assert_near_best("default mix", [inputs.scenario(seed) for seed in SEEDS], "placed")


def test_generated_trace_is_first_refused_later_than_with_any_rival() -> None:
    scenarios = [mixed_gpu_world(seed, racks=5) for seed in SEEDS]

    reached = means("generated", scenarios, "keep-room")

    for rival in RIVALS:
        assert reached["first_refusal"] > means("generated", scenarios, rival)["first_refusal"]
