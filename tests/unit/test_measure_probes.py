"""Write probes, and calls with a timeout."""

import threading
from unittest.mock import Mock

import pytest

from fleet.measure.probes import TimedCall, write_and_read_back

PATIENCE_SECONDS = 60.0


def test_write_probe_leaves_no_file(tmp_path):
    write_and_read_back(str(tmp_path))

    assert list(tmp_path.iterdir()) == []


def test_error_in_thread_reaches_caller(tmp_path):
    with pytest.raises(FileNotFoundError):
        TimedCall(lambda: write_and_read_back(str(tmp_path / "absent")), PATIENCE_SECONDS)()


def test_blocked_call_times_out_and_is_not_started_twice():
    release = threading.Event()
    blocked = Mock(side_effect=lambda: release.wait(PATIENCE_SECONDS))
    probe = TimedCall(blocked, 0.02)

    with pytest.raises(TimeoutError, match=r"no answer within 0\.02 s"):
        probe()
    with pytest.raises(TimeoutError, match="still blocked"):
        probe()

    release.set()
    probe._last.result(PATIENCE_SECONDS)
    probe._timeout_seconds = PATIENCE_SECONDS
    assert probe() is True
    assert blocked.call_count == 2
