"""Random years break no invariant. `FLEET_TEST_SEED` names the only seed, or the first of a soak."""

import os
import time

import pytest

from tests.overlap.year.plans import FAULTS_OF_YEAR, draw
from tests.overlap.year.runs import play, shrink
from tests.support.scale.sizes import SOAK, sized

FIRST_SEED = os.environ.get("FLEET_TEST_SEED")
SEEDS = (2, 3, 4)
FAULTS_OF_SHORT_YEAR = 5
SOAK_YEARS = 200
SOAK_SECONDS = int(os.environ.get("FLEET_TEST_SECONDS", "3600"))
SHRINKING_SECONDS = 900


def seeds():
    if not SOAK:
        yield from [int(FIRST_SEED)] if FIRST_SEED else SEEDS
        return
    deadline = time.monotonic() + SOAK_SECONDS
    first = int(FIRST_SEED or 0)
    for seed in range(first, first + SOAK_YEARS):
        if time.monotonic() < deadline:
            yield seed


@pytest.mark.slow
@pytest.mark.timeout(sized(60, soak=SOAK_SECONDS) + SHRINKING_SECONDS)
def test_years_break_no_invariant(record_property):
    fault_count = FAULTS_OF_YEAR if SOAK or FIRST_SEED else FAULTS_OF_SHORT_YEAR
    runs = {seed: play(draw(seed, fault_count)) for seed in seeds()}

    longest_seconds = max(run.longest_recovery_seconds for run in runs.values())
    record_property("summary", f"simulated years: {len(runs)}; the longest recovery took {longest_seconds:.0f} s")
    failed = {seed: run for seed, run in runs.items() if run.violation is not None}
    if failed:
        rules = [f"seed {seed}: {run.violation.rule}" for seed, run in failed.items()]
        first = min(failed)
        pytest.fail("\n".join([*rules, f"seed {first}: {shrink(failed[first]).report()}"]), pytrace=False)
