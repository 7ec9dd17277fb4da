"""When a guest counts as idle."""

import pytest

from fleet.model.power.idleness import Activity, IdleTimer


def idle_at(activity, cpu_percent: float = 2) -> int | None:
    timer = IdleTimer(120, cpu_percent)
    return next((now for now in range(0, 600, 5) if timer.observe(now, activity(now))), None)


@pytest.mark.parametrize(("cpu_ms", "packets", "expected"), [(0, 0, 120), (19, 9, 120), (20, 0, None), (0, 10, None)])
def test_both_rates_must_stay_below_their_limits(cpu_ms: int, packets: int, expected: int | None) -> None:
    assert idle_at(lambda now: Activity(now * cpu_ms * 10**6, now * packets)) == expected


@pytest.mark.parametrize(("cpu_ms", "expected"), [(49, 120), (50, None)])
def test_slow_host_can_have_a_higher_limit(cpu_ms: int, expected: int | None) -> None:
    assert idle_at(lambda now: Activity(now * cpu_ms * 10**6), cpu_percent=5) == expected


@pytest.mark.parametrize(("cpu_ms", "expected"), [(300, 120), (700, 220), (-1, 220)], ids=["blip", "burst", "restart"])
def test_burst_or_restart_resets_the_timer(cpu_ms: int, expected: int) -> None:
    assert idle_at(lambda now: Activity(10**9 + (now >= 100) * cpu_ms * 10**6)) == expected
