"""The reconciler's periodic tasks."""

import itertools

from fleet.model.errors import DatabaseUnavailable
from fleet.services.base.daemon import PAUSE_SECONDS_MAX
from fleet.services.runtime.reconciler import PeriodicTask


class Clock:
    def __init__(self) -> None:
        self.now = 0.0

    def __call__(self) -> float:
        return self.now


def test_task_runs_immediately_then_at_interval() -> None:
    clock, ran = Clock(), []
    task = PeriodicTask(lambda: ran.append(clock.now), 10)
    for now in (0, 5, 9.9, 10, 12, 20):
        clock.now = now
        task.run_if_due(clock)

    assert ran == [0, 10, 20]


def test_failing_task_retries_with_backoff_and_recovers() -> None:
    clock, tried = Clock(), []
    broken = [True]

    def work() -> None:
        tried.append(clock.now)
        if broken[0]:
            raise DatabaseUnavailable("down")

    task = PeriodicTask(work, 10)
    for _ in range(100):
        task.run_if_due(clock)
        clock.now += 0.5
    pauses = [after - before for before, after in itertools.pairwise(tried)]
    assert pauses == sorted(pauses)
    assert max(pauses) == PAUSE_SECONDS_MAX

    broken[0] = False
    clock.now += PAUSE_SECONDS_MAX
    task.run_if_due(clock)
    clock.now += 10
    task.run_if_due(clock)
    assert tried[-1] - tried[-2] == 10
