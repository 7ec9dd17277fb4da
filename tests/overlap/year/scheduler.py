"""Runs the threads of all daemons in rounds, on the virtual clock. Each thread is a greenlet, so runs are repeatable.

A round resumes each thread whose wait has ended. The stride between two rounds grows with the time since the last
change, which is how a year passes in seconds. A wait can thus last longer than it asks for, but never shorter.
"""

import math
from collections.abc import Callable
from dataclasses import dataclass, field

from greenlet import getcurrent, greenlet

from tests.overlap.ledger import Clock
from tests.overlap.processes import Killed

STRIDE_SECONDS_MIN = 2.0
STRIDE_SHARE = 0.4  # of the time since the last change
LONG_CALM_SECONDS = 1200  # no timer of a recovery is longer
LONG_STRIDE_SHARE = 4
# These threads would take half of the time. A node is not missing after two such pauses of `sf-resources`.
PAUSE_SECONDS_MIN = {"sf-resources": 10, "probes": 60, "recovery-forecast": 240, "outage": 45, "power-readings": 3600}


@dataclass(eq=False)
class Task:
    name: str
    machine: object  # None: it belongs to the simulation
    body: Callable[[], object]
    due: float = -math.inf
    is_killed: bool = False
    coroutine: greenlet = field(init=False)


class Scheduler:
    def __init__(self, clock: Clock) -> None:
        self.clock = clock
        self.current: Task | None = None
        self.rounds = 0
        self.stride_seconds = STRIDE_SECONDS_MIN  # before the present round
        self._tasks: list[Task] = []
        self._alarms: set[float] = set()
        self._changed_at = clock()
        self._main = getcurrent()

    @property
    def machine(self):
        """The machine on which the calling code runs. None: the simulation calls."""
        return self.current and self.current.machine

    def start(self, name: str, machine: object, body: Callable[[], object]) -> Task:
        task = Task(name, machine, body)
        task.coroutine = greenlet(lambda: self._run(task), self._main)
        self._tasks.append(task)
        return task

    def wait(self, seconds: float) -> None:
        task = self.current
        if not task.is_killed:
            task.due = self.clock() + max(seconds, PAUSE_SECONDS_MIN.get(task.name, 0.001))
            self._main.switch()
        if task.is_killed:
            raise Killed

    def wait_exactly(self, seconds: float) -> None:
        self.set_alarm(seconds)
        self.wait(seconds)

    def set_alarm(self, seconds: float) -> None:
        """No stride skips that moment."""
        self._alarms.add(self.clock() + seconds + 0.002)

    def wake(self, task: Task) -> None:
        task.due = -math.inf

    def kill(self, machine: object) -> None:
        for task in self._tasks:
            if task.machine is machine:
                task.is_killed = True
                self.wake(task)

    def note_change(self) -> None:
        self._changed_at = self.clock()

    def run_round(self, rank_of: Callable[[Task], int]) -> None:
        self.rounds += 1
        began = self.clock()
        while due := [task for task in self._tasks if task.due <= began and not _is_frozen(task)]:
            for task in sorted(due, key=rank_of):
                if not _is_frozen(task):
                    self._resume(task)

    def stride(self, seconds_max: float) -> None:
        now = self.clock()
        calm_seconds = now - self._changed_at
        share = STRIDE_SHARE if calm_seconds < LONG_CALM_SECONDS else LONG_STRIDE_SHARE
        self._alarms = {alarm for alarm in self._alarms if alarm > now}
        until_alarm = min(self._alarms, default=math.inf) - now
        self.stride_seconds = min(max(calm_seconds * share, STRIDE_SECONDS_MIN), seconds_max, until_alarm + 0.001)
        self.clock.sleep(self.stride_seconds)

    def close(self) -> None:
        while self._tasks:
            self._tasks[0].is_killed = True
            self._resume(self._tasks[0])

    def _resume(self, task: Task) -> None:
        self.current = task
        try:
            task.coroutine.switch()
        finally:
            self.current = None

    def _run(self, task: Task) -> None:
        try:
            if not task.is_killed:
                task.body()
        except Killed:
            pass
        finally:
            self._tasks.remove(task)


def _is_frozen(task: Task) -> bool:
    return task.machine is not None and task.machine.is_hung and not task.is_killed
