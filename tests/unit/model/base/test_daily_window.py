"""Windows of local time, across midnight and changes of summer time."""

from datetime import date, datetime
from zoneinfo import ZoneInfo

import pytest

from fleet.model.base.daily_window import DailyWindow
from fleet.model.base.timestamps import format_minute

SPRING = date(2027, 3, 28)  # Berlin skips 02:00-03:00
AUTUMN = date(2027, 10, 31)  # and repeats it


def us(text: str) -> int:
    return int(datetime.fromisoformat(f"{text}Z").timestamp()) * 1_000_000


@pytest.mark.parametrize(
    ("text", "day", "opens", "closes"),
    [
        ("01:00-05:00", date(2027, 1, 4), "2027-01-04T00:00", "2027-01-04T04:00"),
        ("22:30-4:00", date(2027, 7, 4), "2027-07-04T20:30", "2027-07-05T02:00"),
        ("00:00-24:00", date(2027, 1, 4), "2027-01-03T23:00", "2027-01-04T23:00"),
        ("01:00-05:00", SPRING, "2027-03-28T00:00", "2027-03-28T03:00"),
        ("02:00-03:00", SPRING, "2027-03-28T01:00", "2027-03-28T02:00"),
        ("02:30-03:10", SPRING, "2027-03-28T01:30", "2027-03-28T02:10"),
        ("01:00-05:00", AUTUMN, "2027-10-30T23:00", "2027-10-31T04:00"),
        ("02:10-02:40", AUTUMN, "2027-10-31T00:10", "2027-10-31T00:40"),
    ],
)
def test_window_follows_the_wall_clock(text: str, day: date, opens: str, closes: str) -> None:
    opening = DailyWindow.parse(text, ZoneInfo("Europe/Berlin")).on(day)

    assert format_minute(opening.opens_at_us) == format_minute(us(opens))
    assert format_minute(opening.closes_at_us) == format_minute(us(closes))


@pytest.mark.parametrize(
    ("moment", "is_open"), [("21:59", False), ("22:00", True), ("00:00", True), ("03:59", True), ("04:00", False)]
)
def test_window_across_midnight_includes_its_start_but_not_its_end(moment: str, *, is_open: bool) -> None:
    assert DailyWindow.parse("22:00-04:00").is_open(us(f"2027-01-04T{moment}")) is is_open


@pytest.mark.parametrize("text", ["", "01:00", "1-5", "24:00-01:00", "01:00-24:01", "01:60-05:00"])
def test_malformed_window_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match="is not a window"):
        DailyWindow.parse(text)


def test_empty_window_is_refused() -> None:
    with pytest.raises(ValueError, match="is empty"):
        DailyWindow.parse("1:00-01:00")
