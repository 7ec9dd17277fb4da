"""The figures of one simulated run. Sums stay integers until the end, so a run repeats byte for byte."""

from collections import Counter, deque
from collections.abc import Callable, Mapping, Sequence
from functools import cache
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray

from fleet.model.capacity import capacity
from fleet.model.capacity.resources import CLUSTER_DIMENSIONS, DIMENSIONS, Amounts, Limits
from fleet.model.hardware.gpu_inventory import GpuInventory, GpuRequest, free_units
from fleet.placement.columns import UNLIMITED
from fleet.simulation.ledger import Allocation, MemoryRow
from fleet.simulation.scenario import SECOND_US, Arrival, InstanceShape
from fleet.simulation.tally import PlacedTask, Tally, percent

BANDS: Final = ("0-25 %", "25-50 %", "50-75 %", "75-100 %", "100 % and more")
"""Load per thread or committed memory, whichever is higher. `load-aware` sorts by it."""
# The 1 % point is reached when 10 of the last 1,000 answers were refusals of GPU requests.
POINT_REFUSALS: Final = 10
POINT_ANSWERS: Final = 1000


class FreeCapacity:
    """The free resources of every node, as columns."""

    def __init__(self, limits: Sequence[Limits], used: Sequence[Amounts], inventories: Sequence[GpuInventory]) -> None:
        offered = np.array([[UNLIMITED if x is None else x for x in node.as_dict().values()] for node in limits])
        free = np.maximum(offered - np.array([list(node.as_dict().values()) for node in used]), 0)
        self._gpus = cache(lambda kind: np.array([free_units(gpus, GpuRequest(1, kind)) for gpus in inventories]))
        self._free = dict(zip(DIMENSIONS, free.T, strict=True), gpus=self._gpus(""))

    def fits(self, shape: InstanceShape) -> NDArray[np.bool_]:
        enough = [self._free[name] >= amount for name, amount in (shape.sizes | {"instances": 1}).items()]
        of_one_kind = np.max([self._gpus(kind) for kind in shape.gpu_kinds or ("",)], axis=0)
        return np.asarray(np.all([*enough, of_one_kind >= shape.gpus], axis=0))

    def stranded_percent(self, resource: str, shapes: Mapping[InstanceShape, int]) -> float | None:
        """Return the expected share of a free resource that lies on nodes where a random request does not fit.

        This is the measure of Weng et al., "Beware of Fragmentation" (USENIX ATC 2023), for whole units. `shapes`
        counts the requests. For GPUs, only requests for GPUs count.
        """
        free = self._free[resource]
        counts = {shape: count for shape, count in shapes.items() if shape.gpus or resource != "gpus"}
        stranded = sum(count * int(free[~self.fits(shape)].sum()) for shape, count in counts.items())
        return percent(stranded, sum(counts.values()) * int(free.sum()))


def compaction(limits: Sequence[Limits], total: Amounts, nodes_in_use: int) -> float:
    """Return the fewest nodes that could hold `total`, ignoring shapes, divided by the nodes in use."""
    needed = 1
    for name, amount in total.as_dict().items():
        offered = [getattr(node, name) for node in limits]
        if None not in offered:
            needed = max(needed, int(np.cumsum(sorted(offered, reverse=True)).searchsorted(amount)) + 1)
    return needed / max(needed, nodes_in_use)


class SimulationTally(Tally):
    """Adds what only a simulation can observe: exact time averages, bands and fragmentation."""

    def __init__(self, rows: Sequence[MemoryRow], arrivals: Sequence[Arrival], now_us: Callable[[], int]) -> None:
        super().__init__()
        self.requested: Counter[str] = Counter()  # both by size class
        self.rejected: Counter[str] = Counter()
        self.wake_shortfalls_mb: list[int] = []  # one for each wake
        self._rows = rows
        self._now_us = now_us
        self._shapes = Counter(arrival.shape for arrival in arrivals)
        self._limits = [row.limits for row in rows]
        limits = {name: [getattr(node, name) for node in self._limits] for name in CLUSTER_DIMENSIONS}
        self._total = {name: None if None in column else sum(column) for name, column in limits.items()}
        if gpus := sum(row.spec.gpus for row in rows):
            self._total["gpus"] = gpus
        self._sum = Amounts()
        self._bound_gpus: set[str] = set()
        self._integral: Counter[str] = Counter()  # usage times microseconds
        self._integrated_us = 0
        self._bands: Counter[int] = Counter()
        self._compaction: list[float] = []
        self._first_gpu_refusal: tuple[Any, ...] = ()
        self._gpu_refusals: deque[int] = deque(maxlen=POINT_REFUSALS)  # the number of answers before each
        self._unallocated_at_one_percent: int | None = None
        empty = self._free()
        self.never_fit = {shape for shape in self._shapes if not empty.fits(shape).any()}

    def add(self, placed: PlacedTask) -> None:
        self._integrate(self._now_us())
        super().add(placed)
        charge: Allocation = placed.detail
        for name, limit in self._limits[charge.node].as_dict().items():
            self.counts["oversold"] += limit is not None and getattr(self.used[placed.node], name) > limit
        self.counts["oversold"] += len(self._bound_gpus.intersection(charge.gpus))
        self._bound_gpus.update(charge.gpus)
        self._sum += charge.amounts

    def remove(self, placed: PlacedTask) -> None:
        self._integrate(self._now_us())
        super().remove(placed)
        self._bound_gpus.difference_update(placed.detail.gpus)
        self._sum -= placed.amounts

    def note_gpu_refusal(self, shape: InstanceShape) -> None:
        """Record the state at the first refusal and at the 1 % point, if an empty fleet would accept the request."""
        if shape in self.never_fit:
            return
        unallocated = (self._total["gpus"] or 0) - len(self._bound_gpus)
        answers = self.counts["placed"] + self.refusals.total()
        self._gpu_refusals.append(answers)
        frequent = len(self._gpu_refusals) == POINT_REFUSALS and answers - self._gpu_refusals[0] < POINT_ANSWERS
        if frequent and self._unallocated_at_one_percent is None:
            self._unallocated_at_one_percent = unallocated
        if not self._first_gpu_refusal:
            stranded = self._free().stranded_percent("gpus", self._shapes)
            self._first_gpu_refusal = (str(shape), self.counts["placed"], unallocated, stranded)

    def observe(self, now_us: int) -> None:
        """Sample the curve, the bands and the compaction."""
        self.add_point(now_us, self._usage(), self._total)
        self._compaction.append(compaction(self._limits, self._sum, len(self.used)))
        for row in self._rows:
            memory = capacity.memory_band(row.used.memory_mb, row.limits.memory_mb) if row.limits.memory_mb else 0
            self._bands[min(max(memory, capacity.load_band(row.load_milli, row.threads)), len(BANDS) - 1)] += 1

    def figures(self, now_us: int, pending: int) -> dict[str, Any]:
        """Return the figures of the JSON report. A ratio is None if its divisor is zero."""
        self._integrate(now_us)
        counts = self.counts
        free = self._free()
        usage = self._usage()
        total = self._total
        requested = self.requested.total()
        placed = counts["placed"]
        by_size = sorted(self._shapes, key=lambda shape: (_size(shape), shape.size_class))
        classes = [shape.size_class for shape in by_size if shape.size_class in self.requested]
        fitting = [shape for shape, _ in self._shapes.most_common() if free.fits(shape).any()]
        figures = {
            "requested": requested,
            "placed": placed,
            "refused": self.refusals.total(),
            "pending": pending,
            **{name: counts[name] for name in ("expired", "delayed", "departed", "oversold", "never_fits")},
            "placed_percent": percent(placed, requested),
            "refused_by_code": Counter(sorted(code for code, _ in self.refusals.elements())),
            "refused_by_stage": Counter(sorted(stage for _, stage in self.refusals.elements())),
            "rejected_percent_by_class": {name: percent(self.rejected[name], self.requested[name]) for name in classes},
            "wait_ms": self.percentiles_ms(),
            "walks_per_request": _ratio(counts["walks"], requested),
            **{f"{key}_per_placement": _ratio(counts[key], placed) for key in ("tries", "refused_tries", "busy_tries")},
            "contended_percent": percent(counts["contended"], requested),
            "demand_waived": counts["waived"],
            "utilisation_percent": {
                name: percent(self._integral[name], (limit or 0) * now_us) or 0.0 for name, limit in total.items()
            },
            "utilisation_percent_at_end": {key: percent(usage[key], total[key]) or 0.0 for key in CLUSTER_DIMENSIONS},
            "nodes_in_use": _ratio(self._integral["nodes"], now_us),
            "nodes_in_use_at_end": len(self.used),
            "compaction": _ratio(sum(self._compaction), len(self._compaction)) or 0.0,
            "bands_percent": {name: percent(self._bands[band], self._bands.total()) for band, name in enumerate(BANDS)},
            "stranded_percent": {name: free.stranded_percent(name, self._shapes) for name in CLUSTER_DIMENSIONS},
            "largest_placeable": str(max(fitting, key=_size)) if fitting else None,
            "sleeps": counts["sleeps"],
            "wakes": len(self.wake_shortfalls_mb),
            "wake_shortfalls": sum(missing > 0 for missing in self.wake_shortfalls_mb),
            "wake_shortfall_mb_peak": max(self.wake_shortfalls_mb, default=0),
            "simulated_seconds": round(now_us / SECOND_US, 3),
        }
        if gpus := total.get("gpus"):
            shape, placed_before, unallocated, stranded = self._first_gpu_refusal or (None,) * 4
            figures |= {
                "gpus_total": gpus,
                "gpus_unallocated_at_end": gpus - usage["gpus"],
                "gpus_unallocated_percent": percent(gpus - usage["gpus"], gpus),
                "gpu_fragmentation_percent_at_end": free.stranded_percent("gpus", self._shapes),
                "first_gpu_refusal": shape,
                "placed_at_first_gpu_refusal": placed_before,
                "gpus_unallocated_at_first_refusal": unallocated,
                "gpu_fragmentation_percent_at_first_refusal": stranded,
                "gpus_unallocated_at_one_percent_refused": self._unallocated_at_one_percent,
            }
        return figures

    def _usage(self) -> dict[str, int]:
        return {**self._sum.as_dict(), "gpus": len(self._bound_gpus), "nodes": len(self.used)}

    def _integrate(self, now_us: int) -> None:
        self._integral.update({name: used * (now_us - self._integrated_us) for name, used in self._usage().items()})
        self._integrated_us = now_us

    def _free(self) -> FreeCapacity:
        used = [self.used.get(row.spec.name, Amounts()) for row in self._rows]
        return FreeCapacity(self._limits, used, [row.gpus for row in self._rows])


def _size(shape: InstanceShape) -> tuple[int, ...]:
    return (shape.gpus, shape.memory_mb, shape.cpus, shape.disk_gb)


def _ratio(part: float, whole: int) -> float | None:
    return round(part / whole, 4) if whole else None
