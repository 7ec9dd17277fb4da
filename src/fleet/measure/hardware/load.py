"""The part of the load average that arises on some CPUs."""

import math
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, NamedTuple

from fleet.measure.facts import LOAD_MINUTES, NO_LOAD

WINDOW_SECONDS_MIN: Final = 0.25  # the kernel counts in hundredths of a second


class Ticks(NamedTuple):
    busy: int
    total: int


@dataclass
class CpuLoad:
    """The kernel has no load by CPU. A dedicated CPU runs one vCPU, so its busy time, averaged alike, is its load."""

    root: Path
    monotonic: Callable[[], float] = time.monotonic
    sleep: Callable[[float], None] = time.sleep
    _ticks: dict[int, Ticks] = field(default_factory=dict)
    _read_at: float = 0.0
    _averages: tuple[float, ...] = NO_LOAD

    def averages(self, cpus: frozenset[int]) -> tuple[float, ...]:
        """Call it every few seconds, as the kernel updates its own averages."""
        if not cpus:
            self._ticks = {}
            return NO_LOAD
        elapsed = self.monotonic() - self._read_at
        if not self._ticks:  # the guests may have been busy for long, so the averages start at their present load
            self._ticks = read_ticks(self.root)
            self.sleep(WINDOW_SECONDS_MIN)
            elapsed = math.inf
        if elapsed < WINDOW_SECONDS_MIN:
            return self._averages
        ticks = read_ticks(self.root)
        load = sum(busy_part(self._ticks[cpu], ticks[cpu]) for cpu in cpus if cpu in ticks and cpu in self._ticks)
        self._averages = tuple(
            load + (average - load) * math.exp(-elapsed / (60 * minutes))
            for average, minutes in zip(self._averages, LOAD_MINUTES, strict=True)
        )
        self._ticks = ticks
        self._read_at = self.monotonic()
        return self._averages


def read_ticks(root: Path) -> dict[int, Ticks]:
    ticks = {}
    for line in (root / "proc/stat").read_text().splitlines():
        if line.startswith("cpu") and line[3].isdigit():
            # The two columns after these are the guests' time, which `user` and `nice` include.
            cpu, user, nice, system, idle, iowait, irq, softirq, steal = map(int, line[3:].split()[:9])
            busy = user + nice + system + irq + softirq + steal
            ticks[cpu] = Ticks(busy, busy + idle + iowait)
    return ticks


def busy_part(before: Ticks, after: Ticks) -> float:
    busy = max(0, after.busy - before.busy)
    return busy / max(1, busy, after.total - before.total)
