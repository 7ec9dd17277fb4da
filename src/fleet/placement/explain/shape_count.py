"""How many more instances of one shape fit on each node.

The count is exact for its snapshot, if each placement is charged and stays pending until the next sample.
"""

from dataclasses import dataclass
from typing import Final

import numpy as np

from fleet.model.capacity import to_milli
from fleet.model.request import PlacementRequest
from fleet.placement import stocks
from fleet.placement.columns import UNLIMITED, Ints
from fleet.placement.explain.explanation import all_drops
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.query import PlacementQuery
from fleet.placement.stages import failure_reserve

STAGE_DIMENSIONS: Final = {
    "sufficient_idle_cpu": "cpus",
    "sufficient_idle_memory": "memory_mb",
    "sufficient_free_disk": "disk_gb",
    "instance_slots": "instances",
    "gpu": "gpus",
}
DIMENSIONS: Final = tuple(STAGE_DIMENSIONS.values())
UNBOUNDED: Final = UNLIMITED // 2  # an unlimited dimension stays above this, whatever is used of it


@dataclass(frozen=True, slots=True)
class ShapeCount:
    """For each node, `bound` is an index into `bounds`: a dimension or stage, with the reason if nothing fits."""

    counts: Ints
    bound: Ints
    bounds: list[tuple[str, str | None]]
    reserve: tuple[int, str] | None = None  # the total that the failure reserve allows, and the dimension that binds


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
    for need in request.needs:
        fits[need.resource] = stocks.free(frame, need).sum(axis=0) // need.amount

    matrix = np.array(list(fits.values()))
    counts = matrix.min(axis=0)
    bound = matrix.argmin(axis=0)
    bounds: list[tuple[str, str | None]] = [(name, None) for name in fits]
    left = np.ones(len(frame), dtype=np.bool_)
    for drop in all_drops(query, frame):
        parts = {STAGE_DIMENSIONS.get(drop.stage, drop.stage): drop.nodes}
        if drop.stage == "resources":
            parts = {need.name: drop.nodes & (fits[need.resource] == 0) for need in request.resource_needs} | parts
        for name, nodes in parts.items():
            counts[nodes] = 0
            bound[left & nodes] = len(bounds)
            bounds.append((name, drop.reason))
            left &= ~nodes

    storages = frame.nodes.coded("storage")
    disk = fits["disk_gb"]
    for storage in filter(None, storages.present()):
        # An instance on one node takes disk from all nodes of the storage. The tightest node is filled first.
        taken = 0
        for at in sorted(np.flatnonzero(storages.equal(storage) & left).tolist(), key=lambda at: disk[at]):
            if disk[at] < min(UNBOUNDED, taken + int(counts[at])):
                counts[at] = disk[at] - taken
                bound[at] = DIMENSIONS.index("disk_gb")
            taken += int(counts[at])
    totals = [
        (max(0, spare) // amount + int(counts[~failure_reserve.covered(frame, name)].sum()), name)
        for name, spare in (failure_reserve.headroom(frame) if config.survive == "node" else {}).items()
        if (amount := getattr(query.amounts, name))
    ]
    return ShapeCount(counts, bound, bounds, min(totals, default=None))
