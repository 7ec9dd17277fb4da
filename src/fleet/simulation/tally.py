"""The counts of a run, simulated or live.

A tally sums up the placements itself and never reads the ledger's counters, so it detects a ledger that oversells.
"""

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, NamedTuple

from fleet.model.capacity.resources import Amounts


def percent(part: float, whole: float | None) -> float | None:
    return round(100 * part / whole, 4) if whole else None


@dataclass(frozen=True, slots=True)
class UsagePoint:
    """One point of the utilisation curve. It includes `gpus` only if the nodes have any."""

    at_us: int  # workload time
    used: Mapping[str, int]
    total: Mapping[str, int | None]  # None: unlimited
    placed: int
    refused: int  # with the expired requests
    departed: int
    nodes_in_use: int
    elapsed_seconds: float  # real time

    def percent(self, dimension: str) -> float:
        return percent(self.used[dimension], self.total[dimension]) or 0.0


class PlacedTask(NamedTuple):
    node: str
    amounts: Amounts
    detail: Any  # the target's own record


class Tally:
    def __init__(self) -> None:
        self.counts: Counter[str] = Counter()
        self.refusals: Counter[tuple[str, str]] = Counter()  # by code and stage
        self.latencies_us: list[int] = []
        self.used: dict[str, Amounts] = {}  # by node name; without empty nodes
        self.points: list[UsagePoint] = []

    def add(self, placed: PlacedTask) -> None:
        self.counts["placed"] += 1
        self.used[placed.node] = self.used.get(placed.node, Amounts()) + placed.amounts

    def remove(self, placed: PlacedTask) -> None:
        self.counts["departed"] += 1
        self.used[placed.node] -= placed.amounts
        if not self.used[placed.node].instances:
            del self.used[placed.node]

    def add_point(self, at_us: int, used: dict[str, int], total: Mapping[str, int | None], elapsed: float = 0) -> None:
        outcomes = (self.counts["placed"], self.refusals.total() + self.counts["expired"], self.counts["departed"])
        self.points.append(UsagePoint(at_us, used, total, *outcomes, len(self.used), elapsed))

    def percentiles_ms(self) -> dict[str, float | None]:
        """Return p50, p95 and p99 of the latencies, by nearest rank."""
        values = sorted(self.latencies_us)
        return {f"p{p}": values[(len(values) * p - 1) // 100] / 1000 if values else None for p in (50, 95, 99)}
