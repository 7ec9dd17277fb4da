"""When a policy takes an instance's next snapshot."""

from datetime import datetime
from zoneinfo import ZoneInfo

import pytest

from fleet.model.errors import InvalidRequest
from fleet.model.snapshots.snapshot_policy import CLUSTER, SnapshotPolicy, Turn

HOUR = 3600


def us(text: str) -> int:
    """A day of March 2027 and a time in Berlin. Summer time begins on the 28th."""
    offset = "+02:00" if text >= "28T03" else "+01:00"
    return int(datetime.fromisoformat(f"2027-03-{text}{offset}").timestamp()) * 1_000_000


def policy(hours: int) -> SnapshotPolicy:
    return SnapshotPolicy(
        scope=CLUSTER, every_seconds=hours * HOUR, window="01:00-05:00", zone=ZoneInfo("Europe/Berlin")
    )


@pytest.mark.parametrize(
    ("hours", "last", "now", "opens", "due"),
    [
        pytest.param(24, None, "01T12:00", "02T01:00", "02T05:00", id="first"),
        pytest.param(24, "10T04:59", "10T12:00", "11T01:00", "11T05:00", id="late in its window"),
        pytest.param(24, "10T01:00", "10T01:05", "11T01:00", "11T05:00", id="once in a window"),
        pytest.param(24, "10T01:00", "12T12:00", "13T01:00", "11T05:00", id="missed nights"),
        pytest.param(24, "28T04:30", "28T12:00", "29T01:00", "29T05:00", id="summer time"),
        pytest.param(168, "10T03:00", "11T02:00", "17T01:00", "17T05:00", id="weekly"),
        pytest.param(1, "10T02:00", "10T02:05", "10T03:00", "10T05:00", id="hourly"),
        pytest.param(1, "10T03:59", "10T04:05", "11T01:00", "11T05:00", id="hourly, but too close to the end"),
        pytest.param(24, "20T01:00", "01T12:00", "02T01:00", "02T05:00", id="the clock was ahead"),
    ],
)
def test_turn(hours: int, last: str | None, now: str, opens: str, due: str) -> None:
    turn = policy(hours).turn(last_at_us=us(last) if last else None, since_us=us("01T12:00"), now_us=us(now))

    assert turn == Turn(us(opens), us(due))


def test_interval_must_fit_a_daily_window() -> None:
    with pytest.raises(InvalidRequest, match="whole days"):
        policy(36).check()
