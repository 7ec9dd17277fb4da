"""Random overlaps break no invariant. `FLEET_TEST_SEED` names the first seed, to repeat a failure or to try others."""

import itertools
import os
import time

import pytest

from tests.overlap.runs import explore, shrink
from tests.support.sizes import sized

FIRST_SEED = int(os.environ.get("FLEET_TEST_SEED", "0"))
RUNS_MAX = sized(100, soak=None)
SECONDS_MAX = sized(45, soak=20 * 60)
SUBJECT_EVERY = 5  # one in so many seeds has hardware, and another has data disks
SHRINKING_SECONDS = 400


@pytest.mark.slow
@pytest.mark.timeout(SECONDS_MAX + SHRINKING_SECONDS)
def test_random_steps_break_no_invariant(record_property):
    began = time.monotonic()
    steps = 0
    for seed in itertools.islice(itertools.count(FIRST_SEED), RUNS_MAX):
        run = explore(seed, with_hardware=seed % SUBJECT_EVERY == 0, with_disks=seed % SUBJECT_EVERY == 1)
        steps += run.steps
        if run.violation is not None:
            pytest.fail(f"seed {seed}: {shrink(run).report()}", pytrace=False)
        if time.monotonic() - began > SECONDS_MAX:
            break
    seconds = time.monotonic() - began
    record_property("summary", f"overlap: {steps:,} steps with the seeds {FIRST_SEED} to {seed} in {seconds:.0f} s")
