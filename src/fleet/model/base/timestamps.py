"""The ledger's times, microseconds since 1970, as ISO 8601 in UTC; and durations as people write them."""

from datetime import UTC, datetime, timedelta
from typing import overload

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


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
