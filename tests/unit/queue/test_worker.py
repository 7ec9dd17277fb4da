"""The worker loop: bounded concurrency, outages and clean shutdown."""

from __future__ import annotations

import queue
import threading
from collections.abc import Callable, Iterable
from threading import Event
from uuid import uuid4

import fakeredis
import pytest

from fleet.model.errors import DatabaseUnavailable, QueueUnavailable
from fleet.queue.jobs import NOTICE, Inbox, WakeUp, WakeUps, queue_key
from fleet.queue.worker import Worker, WorkerStuck
from tests.servers import wait_until

SECONDS_MAX = 60.0


class Waiting(Inbox):
    """An inbox in this process; an exception in it is raised when its turn comes."""

    def __init__(self, *wake_ups: str | Exception) -> None:
        self.served: list[int] = []
        self.wake_ups: queue.SimpleQueue[str | Exception] = queue.SimpleQueue()
        for wake_up in wake_ups:
            self.wake_ups.put(wake_up)

    def serve(self, node_ids: Iterable[int]) -> None:
        self.served = list(node_ids)

    def take(self, seconds: int) -> str | None:
        try:
            found = self.wake_ups.get(timeout=0.02)
        except queue.Empty:
            return None
        if isinstance(found, Exception):
            raise found
        return found


class Running:
    """A worker in a thread."""

    def __init__(
        self, inbox: Waiting, handle: Callable[[str], object], *, slots: int = 4, stuck_seconds: float = 60
    ) -> None:
        self.stop = threading.Event()
        self.turns = 0
        self.error: BaseException | None = None
        self.worker = Worker(
            inbox,
            handle,
            node_ids=lambda: [1],
            stop=self.stop,
            alive=self._alive,
            slots=slots,
            stuck_seconds=stuck_seconds,
        )
        self.thread = threading.Thread(target=self._run, daemon=True)
        self.thread.start()

    def _alive(self) -> None:
        self.turns += 1

    def _run(self) -> None:
        try:
            self.worker.run()
        except WorkerStuck as error:
            self.error = error

    def end(self) -> None:
        self.stop.set()
        self.thread.join(SECONDS_MAX)
        assert not self.thread.is_alive()


def test_operations_run_concurrently_up_to_slot_count() -> None:
    barrier = threading.Barrier(3, timeout=SECONDS_MAX)
    now, most, guard = [0], [0], threading.Lock()

    def handle(_uuid: str) -> None:
        with guard:
            now[0] += 1
            most[0] = max(most[0], now[0])
        barrier.wait()
        with guard:
            now[0] -= 1

    inbox = Waiting(*(f"o{number}" for number in range(9)))
    running = Running(inbox, handle, slots=3)
    wait_until(lambda: inbox.wake_ups.empty() and running.worker.busy == 0, seconds=SECONDS_MAX, what="all are done")
    running.end()

    assert most[0] == 3


def test_notice_passes_busy_slots_and_the_end_of_an_operation_is_told() -> None:
    release, noticed, ended = threading.Event(), threading.Event(), threading.Event()
    handled = []

    def handle(uuid: str) -> None:
        handled.append(uuid)
        release.wait(SECONDS_MAX)

    inbox = Waiting()
    running = Running(inbox, handle, slots=1)
    running.worker.noticed = noticed.set
    running.worker.ended = ended.set
    for uuid in ("slow", NOTICE):
        inbox.wake_ups.put(uuid)

    assert noticed.wait(SECONDS_MAX)
    assert not ended.is_set()
    release.set()
    assert ended.wait(SECONDS_MAX)
    running.end()
    assert handled == ["slow"]


def test_operations_that_free_their_slot_run_together() -> None:
    barrier = threading.Barrier(4, timeout=SECONDS_MAX)

    def handle(_uuid: str) -> None:
        running.worker.free_slot()
        barrier.wait()

    inbox = Waiting()
    running = Running(inbox, handle, slots=1)
    for uuid in "abc":
        inbox.wake_ups.put(uuid)
    barrier.wait()
    running.end()


def test_failing_operation_does_not_stop_others() -> None:
    done: list[str] = []

    def handle(uuid: str) -> None:
        if uuid == "broken":
            raise ZeroDivisionError
        if uuid == "unlucky":
            raise DatabaseUnavailable("away")
        done.append(uuid)

    running = Running(Waiting("broken", "unlucky", "good"), handle)
    wait_until(lambda: done == ["good"], seconds=SECONDS_MAX, what="the good one is done")
    running.end()


def test_worker_survives_queue_outage() -> None:
    done: list[str] = []
    running = Running(Waiting(QueueUnavailable("away"), QueueUnavailable("away"), "o"), done.append)
    wait_until(lambda: done == ["o"], seconds=SECONDS_MAX, what="work goes on after the outage")
    running.end()


def test_watchdog_is_fed_by_loop_itself() -> None:
    running = Running(Waiting(), lambda _uuid: None)
    wait_until(lambda: running.turns > 3, seconds=SECONDS_MAX, what="the loop turns")
    running.end()


def test_stop_waits_for_running_operations() -> None:
    begun, go = threading.Event(), threading.Event()
    done: list[str] = []

    def handle(uuid: str) -> None:
        begun.set()
        go.wait(SECONDS_MAX)
        done.append(uuid)

    running = Running(Waiting("o"), handle)
    assert begun.wait(SECONDS_MAX)
    running.stop.set()
    go.set()
    running.end()

    assert done == ["o"]


def test_stuck_operation_makes_worker_exit() -> None:
    never = threading.Event()
    running = Running(Waiting("stuck"), lambda _uuid: never.wait(2 * SECONDS_MAX), stuck_seconds=0.2)
    wait_until(lambda: running.error is not None, seconds=SECONDS_MAX, what="the worker gives up")
    never.set()

    assert "stuck" in str(running.error)


def test_worker_stays_while_a_restart_would_not_free_its_operation() -> None:
    storage_returns = threading.Event()
    asked: list[None] = []
    inbox = Waiting()
    running = Running(inbox, lambda _uuid: storage_returns.wait(2 * SECONDS_MAX), stuck_seconds=0.05)
    running.worker.restart_helps = lambda: bool(asked.append(None))
    running.worker._accept("stuck")

    wait_until(lambda: len(asked) > 1, seconds=SECONDS_MAX, what="the operation is overdue twice")
    storage_returns.set()
    running.end()
    assert running.error is None


def test_worker_without_nodes_waits_for_some() -> None:
    stop = threading.Event()
    inbox = Waiting("o")
    asked: list[int] = []

    def node_ids() -> list[int]:
        asked.append(1)
        return [] if len(asked) < 2 else [1]

    done: list[str] = []

    def handle(uuid: str) -> None:
        done.append(uuid)
        stop.set()

    Worker(inbox, handle, node_ids=node_ids, stop=stop).run()

    assert done == ["o"]


def test_burst_ends_when_queue_is_empty() -> None:
    done: list[str] = []
    worker = Worker(Waiting("a", "b"), done.append, node_ids=lambda: [1], stop=threading.Event())

    assert (worker.burst(), done) == (2, ["a", "b"])


@pytest.mark.parametrize("slots", [1, 4])
def test_same_operation_may_be_delivered_twice_at_once(slots: int) -> None:
    done: list[str] = []
    inbox = Waiting("same", "same")
    running = Running(inbox, done.append, slots=slots)
    wait_until(lambda: len(done) == 2 and running.worker.busy == 0, seconds=SECONDS_MAX, what="both deliveries ended")
    running.end()


def test_operation_takes_a_slot_again_after_its_wait() -> None:
    second_works = threading.Event()
    second_may_end = threading.Event()
    answers: list[bool] = []

    def handle(uuid: str) -> None:
        if uuid == "second":
            second_works.set()
            second_may_end.wait(SECONDS_MAX)
            return
        running.worker.free_slot()
        second_works.wait(SECONDS_MAX)
        answers.append(running.worker.take_slot(0))
        second_may_end.set()
        answers.append(running.worker.take_slot(SECONDS_MAX))

    inbox = Waiting()
    running = Running(inbox, handle, slots=1)
    inbox.wake_ups.put("first")
    inbox.wake_ups.put("second")
    wait_until(lambda: len(answers) == 2, seconds=SECONDS_MAX, what="the first has a slot")
    running.end()

    assert answers == [False, True]


def test_backlog_runs_once_and_in_order_if_its_groups_are_unknown() -> None:
    may_end = threading.Event()
    done: list[str] = []

    def handle(uuid: str) -> None:
        may_end.wait(SECONDS_MAX)
        done.append(uuid)

    def groups_of(_uuids: list[str]) -> dict:
        raise DatabaseUnavailable("away")

    inbox = Waiting()
    running = Running(inbox, handle, slots=1)
    running.worker.groups_of = groups_of
    for uuid in "abcbcd":  # a sweep repeats the wake-ups that the worker keeps
        inbox.wake_ups.put(uuid)
    wait_until(inbox.wake_ups.empty, seconds=SECONDS_MAX, what="all are taken")
    may_end.set()
    wait_until(lambda: "d" in done, seconds=SECONDS_MAX, what="the last is done")
    running.end()

    assert done == list("abcd")


def test_short_backlog_needs_no_call(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("fleet.queue.worker.SORT_PAUSE_SECONDS", 10 * SECONDS_MAX)
    may_end = threading.Event()
    done: list[str] = []
    asked: list[list[str]] = []

    def handle(uuid: str) -> None:
        may_end.wait(SECONDS_MAX)
        done.append(uuid)

    inbox = Waiting()
    running = Running(inbox, handle, slots=1)
    running.worker.groups_of = lambda uuids: asked.append(uuids) or {}
    for uuid in "abcd":
        inbox.wake_ups.put(uuid)
    wait_until(inbox.wake_ups.empty, seconds=SECONDS_MAX, what="all are taken")
    may_end.set()
    wait_until(lambda: "d" in done, seconds=SECONDS_MAX, what="the last is done")

    assert (done, asked) == (list("abcd"), [])
    running.end()


def test_operation_that_starts_while_its_group_is_asked_runs_once() -> None:
    is_asked = threading.Event()
    done: list[str] = []

    def handle(uuid: str) -> None:
        is_asked.wait(SECONDS_MAX)
        done.append(uuid)

    def groups_of(_uuids: list[str]) -> dict:
        is_asked.set()
        wait_until(lambda: "b" in done, seconds=SECONDS_MAX, what="the second is done")
        inbox.wake_ups.put("c")
        return {}

    inbox = Waiting()
    running = Running(inbox, handle, slots=1)
    running.worker.groups_of = groups_of
    for uuid in "ab":
        inbox.wake_ups.put(uuid)
    wait_until(lambda: "c" in done, seconds=SECONDS_MAX, what="the last is done")
    running.end()

    assert done[:3] == list("abc")


def test_single_round_continues_after_malformed_entry() -> None:
    client, stop = fakeredis.FakeStrictRedis(), Event()
    client.rpush(queue_key(7), b"\xff\x00")
    WakeUps(client).put(WakeUp(str(uuid4()), 7))

    assert Worker(Inbox(client), lambda _uuid: stop.set(), lambda: [7], stop).burst() == 1


def test_operations_that_hang_with_their_pool_leave_room_for_others() -> None:
    release = Event()
    done = Event()
    hanging = [f"o{number}" for number in range(20)]

    running = Running(Waiting(*hanging, "local"), lambda uuid: release.wait() if uuid in hanging else done.set())
    running.worker.stalled = lambda: hanging
    try:
        assert done.wait(SECONDS_MAX)
    finally:
        release.set()
        running.end()
