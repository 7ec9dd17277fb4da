"""Random overlaps break no invariant. `FLEET_TEST_SEED` names the only seed, or the first of a soak."""

import itertools
import os
import time

import pytest

from tests.overlap.runs import explore, shrink
from tests.overlap.steps.catalogue import STEPS
from tests.overlap.themes import theme_of
from tests.support.scale.sizes import SOAK, sized

# Together they draw each kind of step. After a change of the steps, the summary names the kinds that they miss.
SEEDS = (11, 12, 14, 23, 24, 27, 33, 43, 44, 47, 57, 63, 64, 72, 83, 93, 135, 143, 158, 168, 179, 266, 275, 281, 300)
FIRST_SEED = os.environ.get("FLEET_TEST_SEED")
SOAK_SECONDS = 20 * 60
SHRINKING_SECONDS = 400


def seeds():
    if not SOAK:
        return [int(FIRST_SEED)] if FIRST_SEED else SEEDS
    deadline = time.monotonic() + SOAK_SECONDS
    return itertools.takewhile(lambda _seed: time.monotonic() < deadline, itertools.count(int(FIRST_SEED or 0)))


@pytest.mark.slow
@pytest.mark.timeout(sized(60, soak=SOAK_SECONDS) + SHRINKING_SECONDS)
def test_random_steps_break_no_invariant(record_property):
    count = 0
    steps = 0
    missed = set(STEPS) - {"begin", "watch_panics"}  # the first is recorded as `run`; only scripts have the second
    failed = {}
    for seed in seeds():
        run = explore(seed, theme_of(seed))
        count += 1
        steps += run.steps
        missed -= {line.split()[0] for line in run.lines}
        if run.violation is not None:
            failed[seed] = run
    never = ", ".join(sorted(missed)) or "none"
    record_property("summary", f"overlap: {steps:,} steps with {count} seeds; kinds of steps never drawn: {never}")
    if failed:
        rules = [f"seed {seed}: {run.violation.rule}" for seed, run in failed.items()]
        first = min(failed)
        pytest.fail("\n".join([*rules, f"seed {first}: {shrink(failed[first]).report()}"]), pytrace=False)
