"""A span of local time that recurs each day, such as 01:00-05:00 in Europe/Berlin.

| when summer time                                 | the window                                  |
|--------------------------------------------------|---------------------------------------------|
| begins or ends inside it                         | is an hour shorter or longer                |
| skips one of its ends                            | has that end an hour later on the clock     |
| skips so much that nothing would be left of it   | opens an hour later, for its usual length   |
| repeats one of its ends                          | takes the first of the two moments          |
"""

import re
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta, tzinfo
from typing import Final, NamedTuple, Self

from fleet.model.input_errors import shown

DAY: Final = timedelta(days=1)
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_SYNTAX: Final = re.compile(r"([01]?\d|2[0-3]):([0-5]\d)-([01]?\d|2[0-3]|24(?=:00)):([0-5]\d)", re.ASCII)


class Opening(NamedTuple):
    day: date  # on which it opens
    opens_at_us: int
    closes_at_us: int


@dataclass(frozen=True, slots=True)
class DailyWindow:
    start: timedelta  # after midnight
    end: timedelta  # after the same midnight, so more than a day if the window crosses the next
    zone: tzinfo

    @classmethod
    def parse(cls, text: str, zone: tzinfo = UTC) -> Self:
        match = _SYNTAX.fullmatch(text)
        if match is None:
            raise ValueError(f"{shown(text)} is not a window; write for example 01:00-05:00 or 22:30-04:00")
        start = timedelta(hours=int(match[1]), minutes=int(match[2]))
        end = timedelta(hours=int(match[3]), minutes=int(match[4]))
        if start == end:
            raise ValueError(f"{text} is empty: it ends when it begins")
        return cls(start, end if end > start else end + DAY, zone)

    def on(self, day: date) -> Opening:
        midnight = datetime.combine(day, time(), self.zone)
        opens_at = (midnight + self.start).timestamp()  # such a sum follows the wall clock
        closes_at = (midnight + self.end).timestamp()
        if closes_at <= opens_at:
            closes_at = opens_at + (self.end - self.start).total_seconds()
        return Opening(day, int(opens_at) * 1_000_000, int(closes_at) * 1_000_000)

    def first_from(self, at_us: int) -> Opening:
        """Return the opening that includes this moment, or else the next."""
        moment = _EPOCH + timedelta(microseconds=at_us)
        today = moment.astimezone(self.zone).date()
        openings = (self.on(today + days * DAY) for days in range(-1, 3))
        return next(opening for opening in openings if at_us < opening.closes_at_us)

    def last_until(self, at_us: int) -> Opening:
        """Return the opening that includes this moment, or else the one before."""
        opening = self.first_from(at_us)
        return opening if opening.opens_at_us <= at_us else self.on(opening.day - DAY)

    def is_open(self, at_us: int) -> bool:
        return self.first_from(at_us).opens_at_us <= at_us

    def includes(self, other: Self) -> bool:
        """Windows in different zones shift against each other, so neither includes the other."""
        if str(self.zone) != str(other.zone):
            return False
        lead = (other.start - self.start) % DAY
        length = self.end - self.start
        return length >= DAY or lead + (other.end - other.start) <= length
