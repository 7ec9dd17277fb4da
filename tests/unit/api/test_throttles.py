"""The limits on screenshots, on requests to type, and on opening consoles and screens."""

from contextlib import ExitStack

import pytest

from fleet.api import throttles
from fleet.model.errors import RateLimited
from fleet.services.access.authentication import Caller

GREEDY = Caller(namespace="greedy", key="a")
MODEST = Caller(namespace="modest", key="a")


def test_namespace_that_asks_a_thousand_times_limits_only_itself():
    now = 0.0
    requests = throttles.ScreenRequests("requests to type", lambda: now)
    waits = []

    for _ in range(1000):
        try:
            with requests.admit(GREEDY):
                pass
        except RateLimited as refusal:
            waits.append(refusal.extra["retry_after_seconds"])

    assert waits == [10] * 970
    with requests.admit(MODEST):
        pass
    now = 10.0
    with requests.admit(GREEDY):
        pass


def test_requests_in_progress_are_limited_until_they_end():
    requests = throttles.ScreenRequests("requests to type")
    with ExitStack() as running:
        for _ in range(throttles.CONSOLES_OF_NAMESPACE_MAX):
            running.enter_context(requests.admit(GREEDY))

        with pytest.raises(RateLimited, match="16 requests to type in progress") as refused:
            running.enter_context(requests.admit(GREEDY))

    assert refused.value.extra == {"retry_after_seconds": 1}
    with requests.admit(GREEDY):
        pass


def test_namespace_that_opens_without_pause_is_slowed_down_after_its_burst():
    now = 0.0
    pace = throttles.OpeningPace(lambda: now)
    opened_at = []

    for _ in range(throttles.OPENINGS_BURST + 1001):
        now += pace.pause_seconds("greedy")
        opened_at.append(now)
        pace.count("greedy")

    assert opened_at[throttles.OPENINGS_BURST - 1] == 0
    assert opened_at[-1] == pytest.approx(1000 / throttles.OPENINGS_PER_SECOND)
    assert pace.pause_seconds("modest") == 0


def test_waves_of_reconnecting_browsers_never_wait():
    now = 0.0
    pace = throttles.OpeningPace(lambda: now)

    for _ in range(100):
        now += 10
        for _ in range(2 * throttles.CONSOLES_OF_NAMESPACE_MAX):  # each has a screen and a console
            assert pace.pause_seconds("busy") == 0
            pace.count("busy")
