"""How many more instances of one shape fit on each node.

The count is exact for its cluster view, if each placement is charged and stays pending until the next sample.
"""

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

import numpy as np

from fleet.model.capacity.capacity import charged, to_milli
from fleet.model.capacity.resources import LOCKED_MEMORY
from fleet.model.request import PlacementRequest
from fleet.placement import locked_memory, stocks
from fleet.placement.columns import UNLIMITED, Ints, Mask
from fleet.placement.explain import cells
from fleet.placement.explain.explanation import Drop, all_drops, union
from fleet.placement.explain.supply_count import count_needs
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.query import PlacementQuery
from fleet.placement.stages import failure_reserve, resources

STAGE_DIMENSIONS: Final = {
    "sufficient_idle_cpu": "cpus",
    "sufficient_idle_memory": "memory_mb",
    "sufficient_free_disk": "disk_gb",
    "instance_slots": "instances",
    "gpu": "gpus",
}
DIMENSIONS: Final = tuple(STAGE_DIMENSIONS.values())
NOT_OFFERED: Final = frozenset({resources.UNDECLARED.code, resources.POOL_MISSING.code})
UNBOUNDED: Final = UNLIMITED // 2  # an unlimited dimension stays above this, whatever is used of it


@dataclass(frozen=True, slots=True, kw_only=True)
class Locking:
    """Of all `instances` that fit, those that lock their memory would lower the limits by `lost_mb` together."""

    instances: int = 0
    locked: int = 0
    lost_mb: int = 0

    def lost_by(self, count: int) -> int:
        """Return what that many instances lose, if those that lock memory come first."""
        if not self.locked:
            return 0
        locked = count if self.locked == self.instances else min(count, self.locked)
        return -(-self.lost_mb * locked // self.locked)

    def count_within(self, headroom_mb: int, paid_mb: int) -> int:
        """Return how many instances a headroom of the cluster covers, if those that lock memory come first."""
        headroom_mb = max(0, headroom_mb)
        of_locked_mb = self.locked * paid_mb + self.lost_mb
        if headroom_mb < of_locked_mb or self.locked == self.instances:
            return headroom_mb * self.locked // of_locked_mb
        return self.locked + (headroom_mb - of_locked_mb) // paid_mb if paid_mb else self.instances


@dataclass(frozen=True, slots=True)
class ShapeCount:
    """For each node, `bound` is an index into `bounds`: a dimension or stage, with the reason if nothing fits."""

    counts: Ints
    bound: Ints
    bounds: list[tuple[str, str | None]]
    reserve: tuple[int, str] | None = None  # the total that the failure reserve allows, and the dimension that binds
    locking: Locking = field(default_factory=Locking)


def count_shape(request: PlacementRequest, frame: FleetColumns) -> ShapeCount:
    if request.placement_rules or request.affinity_spec:
        raise ValueError("capacity queries do not support placement rules or affinity")
    query = PlacementQuery.of(request, frame)
    sample = frame.sample
    config = frame.config
    fits = {name: np.full(len(frame), UNBOUNDED) for name in DIMENSIONS}
    for name, free in zip(DIMENSIONS, frame.limits - frame.used, strict=False):
        if amount := getattr(query.amounts, name):
            fits[name] = np.where(free >= UNBOUNDED, UNBOUNDED, np.maximum(free, 0) // amount)
    for name, margin, ratio in (
        ("memory_mb", sample.column("memory_available") - sample.memory_reserved, config.ram_overcommit_ratio),
        ("disk_gb", sample.column("disk_free_gb") - sample.disk_reserved, config.disk_overcommit_ratio),
    ):
        if amount := getattr(query.amounts, name):
            # The last of k placements needs: margin - ceil((pending + (k - 1) * amount) / ratio) >= amount.
            # The product with the ratio is computed in two parts to stay within 64 bits.
            thousands, rest = np.divmod(margin - amount, 1000)
            spare = thousands * to_milli(ratio) + rest * to_milli(ratio) // 1000 - frame.counter(f"pending_{name}")
            fits[name] = np.minimum(fits[name], np.where((margin >= amount) & (spare >= 0), spare // amount + 1, 0))
    needs = stocks.relevant(frame, request.needs)
    fits |= count_needs(frame, needs)
    locked_mb = np.zeros(len(frame), dtype=np.int64)  # by each instance
    for need in needs:
        if need.name == LOCKED_MEMORY:
            locked_mb[stocks.applying(frame, need)] = need.amount
            fits["memory_mb"] = _under_falling_limit(query, frame, locked_mb, fits["memory_mb"])

    matrix = np.array(list(fits.values()))
    counts = matrix.min(axis=0)
    bound = matrix.argmin(axis=0)
    bounds: list[tuple[str, str | None]] = [(name, None) for name in fits]
    left = np.ones(len(frame), dtype=np.bool_)
    drops = all_drops(query, frame)
    # More memory or disk would not help a node that has none of a resource.
    unequipped = union(frame, (drop for drop in drops if drop.reason in NOT_OFFERED))
    for drop in drops:
        parts = {drop.stage: drop.nodes}
        if drop.stage in STAGE_DIMENSIONS:
            parts = {STAGE_DIMENSIONS[drop.stage]: drop.nodes & ~unequipped}
        if drop.stage == "resources":
            parts = _by_resource(query, frame, drop) | parts
        for name, nodes in parts.items():
            counts[nodes] = 0
            bound[left & nodes] = len(bounds)
            bounds.append((name, drop.reason))
            left &= ~nodes

    storages = frame.nodes.coded("storage")
    counters = {"disk_gb": np.where(storages.equal(""), 0, storages.codes + 1)}
    counters |= {need.resource: frame.supplies.counters(need.name) for need in needs}
    _share_out(counters, fits, counts, bound)
    locking = Locking(
        instances=int(counts.sum()),
        locked=int(counts[locked_mb > 0].sum()),
        lost_mb=int(locked_memory.lost_with(frame, counts * locked_mb).sum()),
    )
    reserve = _within_reserve(query, frame, counts, locking) if config.survive == "node" else None
    return ShapeCount(counts=counts, bound=bound, bounds=bounds, reserve=reserve, locking=locking)


def _by_resource(query: PlacementQuery, frame: FleetColumns, drop: Drop) -> dict[str, Mask]:
    """Split the dropped nodes by the resource to which the reason applies."""
    parts = {}
    for need, short in cells.short(query, frame).items():
        nodes = drop.nodes & short
        if drop.reason in NOT_OFFERED:
            nodes &= ~frame.supplies.declaring(need.name)
        if drop.reason == resources.POOL_OFFLINE.code:
            nodes &= stocks.offline(frame, [need])
        parts[need.resource] = nodes
    return parts


def _share_out(counters: Mapping[str, Ints], fits: Mapping[str, Ints], counts: Ints, bound: Ints) -> None:
    """Lower `counts`, and set `bound`, where an instance on one node takes from all nodes with the same counter.

    `counters` numbers them for each resource; 0 is a node's own. The tightest node is filled first.
    """
    tightest = np.min([np.where(numbers > 0, fits[name], UNBOUNDED) for name, numbers in counters.items()], axis=0)
    nodes = np.flatnonzero((tightest < UNBOUNDED) & (counts > 0))
    positions = {name: position for position, name in enumerate(fits)}
    taken: Counter[tuple[str, int]] = Counter()
    for at in nodes[np.argsort(tightest[nodes], kind="stable")].tolist():
        drawn_on = [(name, int(numbers[at])) for name, numbers in counters.items() if numbers[at]]
        for name, number in drawn_on:
            room = max(0, int(fits[name][at]) - taken[name, number])
            if room < counts[at]:
                counts[at] = room
                bound[at] = positions[name]
        for counter in drawn_on:
            taken[counter] += int(counts[at])


def _under_falling_limit(query: PlacementQuery, frame: FleetColumns, locked_mb: Ints, at_most: Ints) -> Ints:
    """Lower the counts by memory where each instance also lowers the limit."""
    size_mb = query.amounts.memory_mb
    running_mb = frame.sample.column("memory_total_instance_actual")

    def last_fits(counts: Ints) -> Mask:
        before_mb = charged(running_mb, frame.used[1, :] + (counts - 1) * size_mb)
        return before_mb + size_mb <= frame.limits[1, :] - locked_memory.lost_with(frame, counts * locked_mb)

    return locked_memory.bisect_largest(last_fits, at_most)


def _within_reserve(
    query: PlacementQuery, frame: FleetColumns, counts: Ints, locking: Locking
) -> tuple[int, str] | None:
    totals = []
    for name, spare in failure_reserve.headroom(frame).items():
        if amount := getattr(query.amounts, name):
            lowers_limits = name == "memory_mb" and locking.lost_mb
            covered = locking.count_within(spare, amount) if lowers_limits else max(0, spare) // amount
            totals.append((covered + int(counts[~failure_reserve.covered(frame, name)].sum()), name))
    return min(totals, default=None)
