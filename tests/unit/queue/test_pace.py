"""The rates of screens, on a clock that only their pauses advance."""

import heapq
from collections import Counter

import pytest

from fleet.queue.pace import FRAME_COST_BYTES, NAMESPACE_BYTES_PER_SECOND, PROCESS_BYTES_PER_SECOND, ScreenRates

SECONDS = 20
FRAME_BYTES = 256 * 1024


def frames_per_second(screens, frame_bytes=FRAME_BYTES):
    """Each screen, named by its namespace, sends as fast as it may."""
    now = 0.0
    rates = ScreenRates(lambda: now)
    due = sorted((0.0, namespace) for namespace in screens)
    frames = Counter()
    while now < SECONDS:
        now, namespace = heapq.heappop(due)
        frames[namespace] += 1
        heapq.heappush(due, (now + rates.spend(namespace, frame_bytes), namespace))
    return {namespace: count / SECONDS for namespace, count in frames.items()}


def test_more_screens_give_a_namespace_no_more():
    assert frames_per_second("a" * 8)["a"] == pytest.approx(NAMESPACE_BYTES_PER_SECOND / FRAME_BYTES, rel=0.05)


def test_namespaces_share_the_rate_of_the_process():
    share = PROCESS_BYTES_PER_SECOND / FRAME_BYTES / 4

    assert frames_per_second("abcd") == pytest.approx(dict.fromkeys("abcd", share), rel=0.1)


def test_tiny_frames_are_limited_too():
    assert frames_per_second("a", 1)["a"] == pytest.approx(NAMESPACE_BYTES_PER_SECOND / FRAME_COST_BYTES, rel=0.05)


def test_busy_namespace_does_not_delay_the_echo_of_another():
    rates = ScreenRates(lambda: 0.0)
    while rates.spend("busy", FRAME_BYTES) == 0:
        pass

    assert rates.spend("typing", 100) == 0
