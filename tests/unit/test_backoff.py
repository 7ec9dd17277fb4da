"""Pauses grow, and differ among nodes."""

from collections import Counter

from fleet.backoff import Backoff, phase


def test_pauses_double_up_to_their_limit_and_begin_anew() -> None:
    backoff = Backoff(2, 15, uniform=max)
    assert [backoff.failed() for _ in range(5)] == [2, 4, 8, 15, 15]
    assert backoff.is_failing

    backoff.succeeded()
    assert not backoff.is_failing
    assert backoff.failed() == 2


def test_nodes_that_fail_together_pause_for_different_times() -> None:
    pauses = {Backoff(2, 15).failed() for _ in range(100)}

    assert len(pauses) > 90
    assert 1 <= min(pauses) < max(pauses) <= 2


def test_numbered_nodes_are_spread_over_the_period() -> None:
    by_second = Counter(int(60 * phase(f"node-{number}")) for number in range(6000))

    assert max(by_second.values()) < 140
