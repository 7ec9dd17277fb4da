"""What fleet uses of `threading`, `time` and `concurrent.futures`, on the scheduler."""

import math
import threading
import time
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from types import SimpleNamespace

from tests.overlap.year.scheduler import Scheduler, Task


class Condition:
    """It needs no lock, because a thread runs until it waits."""

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self._waiting: list[Task] = []

    def __enter__(self):
        return self

    def __exit__(self, *_error) -> None:
        pass

    def wait_for(self, predicate, timeout=None):
        scheduler = self._scheduler
        task = scheduler.current
        deadline = math.inf if timeout is None else scheduler.clock() + max(timeout, 0.001)
        while not predicate() and scheduler.clock() < deadline:
            self._waiting.append(task)
            try:
                scheduler.wait(deadline - scheduler.clock())
            finally:
                self._waiting.remove(task)
        return predicate()

    def notify(self) -> None:
        for task in self._waiting:
            self._scheduler.wake(task)

    notify_all = notify


class Event:
    def __init__(self, scheduler: Scheduler) -> None:
        self._changed = Condition(scheduler)
        self._is_set = False

    def is_set(self) -> bool:
        return self._is_set

    def set(self) -> None:
        self._is_set = True
        self._changed.notify_all()

    def clear(self) -> None:
        self._is_set = False

    def wait(self, timeout=None) -> bool:
        return self._changed.wait_for(self.is_set, timeout)


class Lock:
    def __init__(self, scheduler: Scheduler) -> None:
        self._released = Condition(scheduler)
        self._is_held = False

    def acquire(self, blocking=True, timeout=None) -> bool:
        if self._is_held and not (blocking and self._released.wait_for(lambda: not self._is_held, timeout)):
            return False
        self._is_held = True
        return True

    def release(self) -> None:
        self._is_held = False
        self._released.notify_all()

    __enter__ = acquire

    def __exit__(self, *_error) -> None:
        self.release()


class Thread:
    def __init__(self, scheduler: Scheduler, *, target, args=(), name="", daemon=True) -> None:
        self._scheduler = scheduler
        self._body = partial(target, *args)
        self._name = name
        self._ended = Event(scheduler)

    def start(self) -> None:
        self._scheduler.start(self._name, self._scheduler.machine, self._run)

    def is_alive(self) -> bool:
        return not self._ended.is_set()

    def join(self, timeout=None) -> None:
        self._ended.wait(timeout)

    def _run(self) -> None:
        try:
            self._body()
        finally:
            self._ended.set()


class InlineExecutor:
    def __init__(self, *_args, **_options) -> None:
        pass

    def __enter__(self):
        return self

    def __exit__(self, *_error) -> None:
        pass

    def submit(self, work, *args, **options) -> Future:
        future = Future()
        try:
            future.set_result(work(*args, **options))
        except Exception as error:  # noqa: BLE001 - the future raises it again
            future.set_exception(error)
        return future

    def map(self, work, *arguments):
        return list(map(work, *arguments))


def stand_ins(scheduler: Scheduler) -> list[tuple[object, object]]:
    """Return each original with its replacement."""

    def wall_seconds() -> float:
        machine = scheduler.machine
        return scheduler.clock() + (machine.clock_offset_seconds if machine else 0)

    of_threading = {kind.__name__: partial(kind, scheduler) for kind in (Condition, Event, Lock, Thread)}
    of_time = {
        "monotonic": scheduler.clock,
        "sleep": scheduler.wait,
        "time": wall_seconds,
        "time_ns": lambda: round(wall_seconds() * 1e9),
        "thread_time": lambda: 0.0,
    }
    pairs = [(ThreadPoolExecutor, InlineExecutor)]
    for module, replaced in ((threading, of_threading), (time, of_time)):
        pairs.append((module, SimpleNamespace(**{**vars(module), **replaced})))
        pairs += [(getattr(module, name), stand_in) for name, stand_in in replaced.items()]
    return pairs
