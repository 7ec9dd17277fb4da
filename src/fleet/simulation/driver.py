"""The load driver of the simulator, the replay, the demo and the claim exercise.

It turns arrivals into creates and deletes against a target, and counts the outcomes. It has no clock: each operation is
a generator, which `Simulation` runs in virtual time and `loadtest.live` in real time.
"""

from collections.abc import Generator, Iterator
from contextlib import AbstractContextManager, nullcontext
from typing import Any, NamedTuple, Protocol

from fleet.simulation.scenario import Arrival
from fleet.simulation.tally import PlacedTask, Tally


class RefusedTask(NamedTuple):
    code: str
    stage: str
    transient: bool = False  # waiting could help
    try_next_kind: bool = True  # another GPU kind could help
    detail: Any = None  # the target's own record


class LoadTarget(Protocol):
    """The HTTP API or the simulated fleet. Both methods yield the microseconds until they continue."""

    def create(self, task: Arrival, gpu_kind: str, turn: int) -> Generator[int, None, PlacedTask | RefusedTask]:
        """Request one instance. `turn` is the position of `gpu_kind` among the task's kinds."""

    def delete(self, placed: PlacedTask) -> Iterator[int]: ...


class LoadDriver:
    """Threads may share a driver that has a `lock`."""

    def __init__(self, target: LoadTarget, tally: Tally, lock: AbstractContextManager[Any] | None = None) -> None:
        self.placed: dict[Arrival, PlacedTask] = {}  # includes deleted instances
        self._target = target
        self._tally = tally
        self._lock = lock or nullcontext()

    def create(self, task: Arrival, *, will_wait: bool = False) -> Generator[int, None, PlacedTask | RefusedTask]:
        """Request each GPU kind in turn. Count the last outcome, unless it is transient and the caller `will_wait`."""
        kinds = dict.fromkeys(task.shape.gpu_kinds if task.shape.gpus else ())
        for turn, kind in enumerate(kinds or ("",)):
            outcome = yield from self._target.create(task, kind, turn)
            if isinstance(outcome, PlacedTask) or not outcome.try_next_kind:
                break
        with self._lock:
            self._tally.counts["next_kind"] += turn
            if isinstance(outcome, PlacedTask):
                self.placed[task] = outcome
                self._tally.add(outcome)
            elif not (will_wait and outcome.transient):
                self._tally.refusals[outcome.code, outcome.stage] += 1
        return outcome

    def delete(self, task: Arrival) -> Generator[int, None, None]:
        """Delete the task's instance. A refused task has none."""
        if placed := self.placed.get(task):
            yield from self._target.delete(placed)
            with self._lock:
                self._tally.remove(placed)
