"""The ledger's times, microseconds since 1970, as ISO 8601 in UTC; and durations as people write them."""

import re
from datetime import UTC, datetime, timedelta
from typing import Final, NamedTuple, overload

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_DATE: Final = re.compile(
    r"(\d{4}-\d\d-\d\d)(?:[T ](\d\d:\d\d(?::\d\d(?:\.\d{1,6})?)?))? ?(?:Z|UTC|([+-]\d\d(?::?[0-5]\d)?))?",
    re.ASCII | re.IGNORECASE,
)


class Period(NamedTuple):
    first_us: int
    last_us: int


def period_of(text: str) -> Period:
    """Parse a moment, or a date, which means its whole day. Without a zone it is UTC. Raises ValueError."""
    match = _DATE.fullmatch(text.strip())
    if match is None:
        raise ValueError(f"{text!r} is not a date; write for example 2027-01-03, or 2027-01-03T14:30+01:00")
    day, time, zone = match.groups()
    try:
        moment = datetime.fromisoformat(f"{day}T{time or '00:00'}{zone or 'Z'}")
    except ValueError as error:
        raise ValueError(f"{text!r} is not a date: {error}") from None
    first_us = (moment - _EPOCH) // timedelta(microseconds=1)
    return Period(first_us, first_us if time else first_us + 86_400_000_000 - 1)


@overload
def iso(at_us: int) -> str: ...
@overload
def iso(at_us: int | None) -> str | None: ...
def iso(at_us: int | None) -> str | None:
    if at_us is None:
        return None
    moment = _EPOCH + timedelta(microseconds=at_us)
    return moment.isoformat(timespec="microseconds").replace("+00:00", "Z")  # faster than `strftime`


def format_minute(at_us: int) -> str:
    return (_EPOCH + timedelta(microseconds=at_us)).strftime("%Y-%m-%d %H:%M UTC")


def format_duration(seconds: int) -> str:
    left = abs(seconds)
    text = "-" if seconds < 0 else ""
    for unit, length in (("d", 86_400), ("h", 3600), ("min", 60), ("s", 1)):
        count, left = divmod(left, length)
        if count:
            text += f"{count}{unit}"
    return text or "0s"
