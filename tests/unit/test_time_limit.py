"""Calls with a time limit."""

import threading
from functools import partial
from unittest.mock import Mock

import pytest

from fleet.time_limit import TimeLimit

PATIENCE_SECONDS = 60.0


def test_error_in_thread_reaches_caller(tmp_path):
    with pytest.raises(FileNotFoundError):
        TimeLimit(PATIENCE_SECONDS).run((tmp_path / "absent").stat)


def test_call_that_is_not_overdue_keeps_no_other_from_starting():
    limit = TimeLimit(PATIENCE_SECONDS)

    assert limit.run(lambda: limit.run(lambda: "inner")) == "inner"


def test_blocked_call_times_out_and_is_not_started_twice():
    release = threading.Event()
    blocked = Mock(side_effect=lambda: release.wait(PATIENCE_SECONDS))
    limit = TimeLimit(0.02)
    earlier = set(threading.enumerate())

    with pytest.raises(TimeoutError, match=r"no answer within 0\.02 s"):
        limit.run(blocked)
    with pytest.raises(TimeoutError, match="still blocked"):
        limit.run(blocked)

    (thread,) = set(threading.enumerate()) - earlier
    release.set()
    thread.join(PATIENCE_SECONDS)
    limit.seconds = PATIENCE_SECONDS
    assert limit.run(blocked) is True
    assert blocked.call_count == 2


def test_probe_recovers_after_its_thread_could_not_start(monkeypatch):
    probe = partial(TimeLimit(60).run, lambda: "read")
    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", Mock(side_effect=RuntimeError("can't start new thread")))
        with pytest.raises(RuntimeError):
            probe()

    assert probe() == "read"
