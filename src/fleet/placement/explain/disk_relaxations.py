"""The relaxations that concern storage pools. Each changes the largest disk of a pool, which can give up most."""

from collections.abc import Iterator
from typing import NamedTuple

import numpy as np

from fleet.model.capacity.supply import Need
from fleet.model.disks import DEFAULT_POOL, Disk
from fleet.model.request import PlacementRequest
from fleet.model.storage import closed_pools, storage_pools
from fleet.placement import stocks
from fleet.placement.columns import Ints
from fleet.placement.explain.edits import (
    Edit,
    Relaxation,
    amount_of,
    change_of,
    disk_field,
    least_usable,
    lowering,
)
from fleet.placement.fleet_columns import FleetColumns


class DiskFields(NamedTuple):
    """A disk, and the fields of the request that set its size and its pool."""

    disk: Disk
    size: str
    pool: str


def largest_disks(request: PlacementRequest) -> dict[str, DiskFields]:
    """Return them by pool. A root disk in `default` is left out, because it shrinks like vCPUs and memory."""
    root, *data_disks = request.disks
    disks = [DiskFields(disk, disk_field(at), disk_field(at, "pool")) for at, disk in enumerate(data_disks)]
    disks.sort(key=lambda fields: fields.disk.size_gb)
    largest = {fields.disk.pool: fields for fields in disks}
    if root.pool != DEFAULT_POOL:
        in_same_pool = largest.get(root.pool)
        # Its data disks cannot shrink.
        if in_same_pool is None or in_same_pool.disk.size_gb < root.size_gb or request.instance:
            largest[root.pool] = DiskFields(root, "disk_gb", "pool")
    return largest


def smaller_disk(
    request: PlacementRequest, frame: FleetColumns, pool: str, stages: set[str], lacking_gb: Ints
) -> Relaxation:
    name = largest_disks(request)[pool].size
    wanted_gb = amount_of(request, name)
    most_gb = wanted_gb - lacking_gb

    def edit(at: int, _node: str) -> Edit:
        return lowering(request, name, int(most_gb[at]))

    is_useless = (lacking_gb <= 0) | (most_gb < least_usable(request, frame, name))
    return Relaxation("amount", stages, is_useless, edit, np.asarray(lacking_gb / max(1, wanted_gb)))


def other_pools(request: PlacementRequest, frame: FleetColumns) -> Iterator[Edit]:
    """Yield the moves of one disk to a pool that has room for it on some node, the roomiest pool first."""
    free_gb = {DEFAULT_POOL: int(frame.headroom("disk_gb").max())}
    for name in sorted(frame.supplies.names()):
        if pool := storage_pools.pool_of(name):
            free_gb[pool] = int(stocks.free(frame, Need(name, 0)).max())
    for closed in closed_pools.closed_to(frame.config, request.namespace):
        free_gb.pop(closed, None)
    movable = list(largest_disks(request).values()) or [DiskFields(request.disks[0], "disk_gb", "pool")]
    for pool in sorted(free_gb, key=free_gb.__getitem__, reverse=True):
        for disk, _, name in movable:
            if pool != disk.pool and 0 < disk.size_gb <= free_gb[pool]:
                text = f"put the disk {disk.name} into pool {pool} instead of {disk.pool}"
                yield Edit(text, [change_of(name, disk.pool, pool)], {name: pool})
