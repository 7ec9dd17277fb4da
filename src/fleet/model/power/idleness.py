"""When a guest counts as idle."""

from dataclasses import dataclass
from typing import Final, NamedTuple

CPU_NS_PER_PERCENT: Final = 10_000_000  # in each second
PACKETS_PER_SECOND: Final = 10
WINDOW_SECONDS_MAX: Final = 30  # the rates are averages, so that a timer in the guest does not keep it awake


@dataclass(frozen=True, slots=True)
class AwakeInstance:
    uuid: str
    namespace: str
    node_id: int
    node: str
    updated_at_us: int
    idle_seconds: int
    must_wait: bool  # its node is saving or copying a guest, so the free disk space is not known


class Activity(NamedTuple):
    """A guest's counters since it started."""

    cpu_ns: int = 0
    packets: int = 0  # received and sent


@dataclass(slots=True)
class IdleTimer:
    seconds: int
    cpu_percent: float  # of one CPU
    _idle_since: float = 0
    _window_since: float = 0
    _window_base: Activity | None = None

    def observe(self, now: float, activity: Activity) -> bool:
        """Record a reading, and return whether the guest has been idle for `seconds`."""
        base = self._window_base
        elapsed = now - self._window_since
        window = max(elapsed, min(self.seconds, WINDOW_SECONDS_MAX))
        # Counters that fall belong to a guest that was started again.
        is_idle = (
            base is not None
            and 0 <= activity.cpu_ns - base.cpu_ns < self.cpu_percent * CPU_NS_PER_PERCENT * window
            and 0 <= activity.packets - base.packets < PACKETS_PER_SECOND * window
        )
        if not is_idle:
            self._idle_since = now
        if not is_idle or elapsed >= window:
            self._window_since = now
            self._window_base = activity
        return now - self._idle_since >= self.seconds
