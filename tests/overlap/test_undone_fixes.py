"""Without the fix for a known fault, random steps alone find that fault within the time of the soak."""

import itertools
import time

import pytest

from tests.overlap.runs import explore, replay
from tests.overlap.undone_fixes import UNDONE_FIXES

SECONDS_MAX = 20 * 60


@pytest.mark.soak
@pytest.mark.timeout(SECONDS_MAX)
@pytest.mark.parametrize("undo", UNDONE_FIXES)
def test_random_steps_find_the_fault(undo, monkeypatch, record_property):
    undo(monkeypatch)
    began = time.monotonic()
    steps = 0
    for seed in itertools.count():
        run = explore(seed)
        steps += run.steps
        if run.violation is not None:
            break
    effort = f"seed {seed}, {steps:,} steps, {time.monotonic() - began:.0f} s"
    record_property("summary", f"overlap: {undo.__name__} was found ({run.violation.rule}): {effort}")
    monkeypatch.undo()
    assert replay(run.lines).violation is None, "these steps fail even with the fix"
