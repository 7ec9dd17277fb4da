"""A snapshot policy: the schedule of all instances of a namespace, or of the cluster, that have none of their own."""

from dataclasses import dataclass
from datetime import UTC, tzinfo
from math import ceil
from typing import Final, NamedTuple

from fleet.model.base.daily_window import DAY, DailyWindow
from fleet.model.base.timestamps import format_duration
from fleet.model.input_errors import invalid
from fleet.model.snapshots.disk_snapshot import KEEP_DEFAULT
from fleet.model.snapshots.snapshot_coverage import PolicyException

CLUSTER: Final = "*"  # the scope of the cluster's policy; no namespace can have this name
DAY_SECONDS: Final = 86_400
MARGIN_SECONDS: Final = 900  # a further copy is not planned for the last minutes of a window, which it could miss


class Turn(NamedTuple):
    """When an instance's next copy may begin, and when the first window closes in which it could have begun."""

    opens_at_us: int
    due_at_us: int


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotPolicy:
    scope: str  # a namespace, or `CLUSTER`
    every_seconds: int = 0
    keep: int = KEEP_DEFAULT
    window: str = ""  # empty: at any time
    zone: tzinfo = UTC  # `str` gives its name
    begins_at_us: int = 0  # no copy begins earlier; only the policy of a new fleet has this, until it is changed
    exception: PolicyException | None = None  # None: it is no weaker than the cluster's, or it is the admin's own

    @property
    def namespace(self) -> str | None:
        return None if self.scope == CLUSTER else self.scope

    @property
    def is_default(self) -> bool:
        """Whether it is the policy of a new fleet, which no operator has set or changed."""
        return self.begins_at_us > 0

    @property
    def daily_window(self) -> DailyWindow | None:
        return DailyWindow.parse(self.window, self.zone) if self.window else None

    @property
    def in_words(self) -> str:
        window = f", {self.window} {self.zone}" if self.window else ""
        return f"every {format_duration(self.every_seconds)}, keep {self.keep}{window}"

    @property
    def longest_period_seconds(self) -> int:
        """How far back the snapshots that it keeps of a guest reach."""
        window = self.daily_window
        if window is None or self.every_seconds >= DAY_SECONDS:
            return self.every_seconds * self.keep
        copies_per_day = ceil((window.end - window.start).total_seconds() / self.every_seconds)
        return ceil(self.keep / copies_per_day) * DAY_SECONDS

    def check(self) -> None:
        """Raise InvalidRequest unless its values, each of which is valid, make a policy together."""
        if not self.every_seconds:
            raise invalid("every_seconds", "is required for a new policy")
        if self.window and self.every_seconds > DAY_SECONDS and self.every_seconds % DAY_SECONDS:
            raise invalid("every_seconds", "must be whole days, or less than a day, because the window opens daily")

    def may_begin(self, at_us: int) -> bool:
        window = self.daily_window
        return window is None or window.is_open(at_us)

    def turn(self, *, last_at_us: int | None, since_us: int, now_us: int) -> Turn | None:
        """None: it has no window.

        `last_at_us` is when the instance's last good scheduled copy was requested. No window that closed before
        `since_us` counts as missed.
        """
        window = self.daily_window
        if window is None:
            return None
        since_us = max(since_us, self.begins_at_us)
        earliest_us = since_us
        if last_at_us is not None and last_at_us <= now_us:  # a later one is from a clock that was ahead
            earliest_us = max(since_us, self._next_after(window, last_at_us))
        coming = window.first_from(max(earliest_us, now_us))
        return Turn(max(coming.opens_at_us, earliest_us), window.first_from(earliest_us).closes_at_us)

    def next_period_at_us(self, last_at_us: int, offset_us: int) -> int:
        """Return when the period after that of a copy begins. `offset_us` is the guest's place in the interval."""
        window = self.daily_window
        if window is None:
            every_us = self.every_seconds * 1_000_000
            return last_at_us + every_us - (last_at_us - offset_us) % every_us
        next_at_us = self._next_after(window, last_at_us)
        return max(next_at_us, window.first_from(next_at_us).opens_at_us)

    def _next_after(self, window: DailyWindow, last_at_us: int) -> int:
        """Days are counted from window to window, so that neither a late copy nor summer time costs a night."""
        days = self.every_seconds // DAY_SECONDS
        if days:
            return window.on(window.last_until(last_at_us).day + days * DAY).opens_at_us
        next_at_us = last_at_us + self.every_seconds * 1_000_000
        margin_us = min(self.every_seconds, MARGIN_SECONDS) * 1_000_000
        opening = window.first_from(next_at_us)
        is_too_late = opening.opens_at_us < last_at_us and next_at_us + margin_us > opening.closes_at_us
        return opening.closes_at_us if is_too_late else next_at_us
