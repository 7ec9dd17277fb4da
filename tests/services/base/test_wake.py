"""Wake-ups after a commit never block the caller, and errors do not stop the sender."""

from __future__ import annotations

import threading
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from structlog.testing import capture_logs

from fleet.model.errors import QueueUnavailable
from fleet.queue.jobs import WakeUp
from fleet.services.base import wake as wake_module
from fleet.services.base.wake import BURST_WAKE_UPS, Wake, record_eviction

SECONDS = 60.0


class Clock:
    def __init__(self) -> None:
        self.now = 0.0

    def __call__(self) -> float:
        return self.now


class Queue:
    """A fake queue that records wake-ups or raises a scripted error."""

    def __init__(self) -> None:
        self.error: Exception | None = None
        self.taken: list[str] = []
        self.batch_sizes: list[int] = []

    def put(self, *wake_ups: WakeUp) -> None:
        if self.error is not None:
            raise self.error
        self.batch_sizes.append(len(wake_ups))
        self.taken += [wake_up.operation_uuid for wake_up in wake_ups]


@pytest.fixture
def queue() -> Queue:
    return Queue()


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
def wake(queue: Queue, clock: Clock) -> Wake:
    return Wake(queue, monotonic=clock)  # type: ignore[arg-type]


def test_wake_up_is_enqueued_promptly(wake: Wake, queue: Queue) -> None:
    for uuid in ("a", "b", "c"):
        wake(WakeUp(uuid, 1))

    assert wake.flush(SECONDS)
    assert queue.taken == ["a", "b", "c"]


def test_wake_ups_after_a_burst_are_sent_together(wake: Wake, queue: Queue, monkeypatch: pytest.MonkeyPatch) -> None:
    pause_is_over = threading.Event()
    monkeypatch.setattr(wake_module, "time", SimpleNamespace(sleep=lambda _seconds: pause_is_over.wait(SECONDS)))
    with wake._changed:  # so that the thread finds them all at once
        for number in range(BURST_WAKE_UPS):
            wake(WakeUp(str(number), 1))
    assert wake.flush(SECONDS)

    wake(WakeUp("a", 1))
    assert not wake.flush(0.05)
    wake(WakeUp("b", 1))
    pause_is_over.set()

    assert wake.flush(SECONDS)
    assert queue.batch_sizes == [BURST_WAKE_UPS, 2]


def test_enqueue_bug_loses_only_affected_wake_ups(wake: Wake, queue: Queue) -> None:
    queue.error = TypeError("a defect")
    with capture_logs() as logs:
        wake(WakeUp("lost", 1))
        assert wake.flush(SECONDS)

    # The capture includes logs of all threads.
    assert [line["operation_ids"] for line in logs if line["event"] == "operation.wake_ups_lost"] == [["lost"]]
    queue.error = None
    wake(WakeUp("next", 1))
    assert wake.flush(SECONDS)
    assert queue.taken == ["next"]


def test_unavailable_queue_triggers_backoff(wake: Wake, queue: Queue, clock: Clock) -> None:
    queue.error = QueueUnavailable("away")
    wake(WakeUp("lost", 1))
    assert wake.flush(SECONDS)
    queue.error = None
    wake(WakeUp("left to the sweeper", 1))

    clock.now += 3
    wake(WakeUp("back", 1))
    assert wake.flush(SECONDS)
    assert queue.taken == ["back"]


@pytest.mark.parametrize(("policy", "events"), [("volatile-ttl", 1), ("allkeys-lfu", 1), ("noeviction", 0), (None, 0)])
def test_only_evicting_policies_write_an_event(policy: str | None, events: int) -> None:
    db = Mock()
    record_eviction(db, Mock(config_get=lambda *_: {"maxmemory-policy": policy} if policy else {}, info=lambda _: {}))

    assert db.unit.call_count == events
