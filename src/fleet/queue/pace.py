"""Limits the rate of the screens that share a process, because Redis and that process also carry a node's work."""

import threading
import time
from collections.abc import Callable
from typing import Final

from fleet.model.base.units import MIB

NAMESPACE_BYTES_PER_SECOND: Final = 16 * MIB
PROCESS_BYTES_PER_SECOND: Final = 32 * MIB
FRAME_COST_BYTES: Final = 32 * 1024  # a smaller frame takes about as much processor time
BURST_SECONDS: Final = 0.25


class Pace:
    """A token bucket that holds the seconds of a burst. It is not thread-safe."""

    def __init__(self, burst_seconds: float, clock: Callable[[], float] = time.monotonic) -> None:
        self._burst_seconds = burst_seconds
        self._clock = clock
        self._full_at = clock()

    @property
    def is_full(self) -> bool:
        return self._full_at <= self._clock()

    def spend(self, seconds: float) -> float:
        """Return how long the caller must pause afterwards."""
        now = self._clock()
        self._full_at = max(now, self._full_at) + seconds
        return max(0.0, self._full_at - self._burst_seconds - now)


class ScreenRates:
    """The screens of a namespace share one rate, and all namespaces another."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._lock = threading.Lock()
        self._of_process = Pace(BURST_SECONDS, clock)
        self._of_namespace: dict[str, Pace] = {}

    def spend(self, namespace: str, frame_bytes: int) -> float:
        """Return how long the screen must pause after this frame."""
        cost_bytes = max(frame_bytes, FRAME_COST_BYTES)
        with self._lock:
            if namespace not in self._of_namespace:
                self._of_namespace = {name: pace for name, pace in self._of_namespace.items() if not pace.is_full}
                self._of_namespace[namespace] = Pace(BURST_SECONDS, self._clock)
            return max(
                self._of_namespace[namespace].spend(cost_bytes / NAMESPACE_BYTES_PER_SECOND),
                self._of_process.spend(cost_bytes / PROCESS_BYTES_PER_SECOND),
            )
