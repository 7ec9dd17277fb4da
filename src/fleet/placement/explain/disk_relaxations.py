"""The relaxations that concern data disks. Each changes the largest disk of a pool, which can give up most."""

from collections.abc import Iterator

import numpy as np

from fleet.model import storage_pools
from fleet.model.disks import DEFAULT_POOL
from fleet.model.request import PlacementRequest
from fleet.model.supply import Need
from fleet.placement import stocks
from fleet.placement.columns import Ints
from fleet.placement.explain.edits import Edit, Relaxation, amount_of, change_of, disk_field, least_usable, smaller_text
from fleet.placement.fleet_columns import FleetColumns


def largest_disks(request: PlacementRequest) -> dict[str, int]:
    """Return the position of the largest data disk, by pool."""
    by_size = sorted(enumerate(request.data_disks), key=lambda entry: entry[1].size_gb)
    return {disk.pool: position for position, disk in by_size}


def smaller_disk(
    request: PlacementRequest, frame: FleetColumns, pool: str, stages: set[str], lacking_gb: Ints
) -> Relaxation:
    name = disk_field(largest_disks(request)[pool])
    wanted_gb = amount_of(request, name)
    most_gb = wanted_gb - lacking_gb

    def edit(at: int, _node: str) -> Edit:
        size_gb = int(most_gb[at])
        return Edit(
            f"ask for {smaller_text(request, name, size_gb)}", [change_of(name, wanted_gb, size_gb)], {name: size_gb}
        )

    is_useless = (lacking_gb <= 0) | (most_gb < least_usable(request, frame, name))
    return Relaxation("amount", stages, is_useless, edit, np.asarray(lacking_gb / max(1, wanted_gb)))


def other_pools(request: PlacementRequest, frame: FleetColumns) -> Iterator[Edit]:
    """Yield the moves of one disk to a pool that has room for it on some node, the roomiest pool first."""
    free_gb = {DEFAULT_POOL: int(frame.headroom("disk_gb").max())}
    for name in sorted(frame.supplies.names()):
        if pool := storage_pools.pool_of(name):
            free_gb[pool] = int(stocks.free(frame, Need(name, 0)).max())
    for pool in sorted(free_gb, key=free_gb.__getitem__, reverse=True):
        for position in largest_disks(request).values():
            disk = request.data_disks[position]
            if pool != disk.pool and disk.size_gb <= free_gb[pool]:
                name = disk_field(position, "pool")
                text = f"put the disk {disk.name} into pool {pool} instead of {disk.pool}"
                yield Edit(text, [change_of(name, disk.pool, pool)], {name: pool})


def size_field(request: PlacementRequest, frame: FleetColumns, dimension: str, excess: int) -> str:
    """Return the field that can lower a payer's dimension by `excess`: a data disk's size, or else the dimension."""
    pool = storage_pools.pool_of(dimension)
    if dimension == "disk_gb" and request.disk_gb - excess < least_usable(request, frame, dimension):
        pool = DEFAULT_POOL
    positions = largest_disks(request)
    return disk_field(positions[pool]) if pool in positions else dimension
