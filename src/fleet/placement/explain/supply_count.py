"""How many more times each node can meet the needs of one request.

A division is exact only for a count. A unit goes whole to one guest, and local needs must meet in one cell.
"""

from collections import defaultdict
from collections.abc import Sequence
from typing import Final

import numpy as np

from fleet.model.capacity.stock import Stock
from fleet.model.capacity.supply import Need, Supply
from fleet.model.hardware.gpu_inventory import GpuRequest, is_gpu
from fleet.placement import stocks
from fleet.placement.columns import Ints
from fleet.placement.fleet_columns import FleetColumns

CELLS: Final = "NUMA cells"  # binds where each need alone would fit more often than all together


def count_needs(frame: FleetColumns, needs: Sequence[Need]) -> dict[str, Ints]:
    """Return upper bounds by resource. On each node, the lowest of them is exact."""
    counts = {need.resource: stocks.free(frame, need).sum(axis=0) // need.amount for need in needs}
    counts |= {need.resource: frame.gpus.fitting(GpuRequest.of(need)) for need in needs if is_gpu(need.name)}
    in_parts = [need for need in needs if not is_gpu(need.name) and frame.supplies.passing_through(need.name).any()]
    if not in_parts:
        return counts
    together = np.zeros(len(frame), dtype=np.int64)
    for at in np.flatnonzero(stocks.fitting(frame, in_parts)).tolist():
        stock = stocks.of_node(frame, at)
        by_cell = {need: _count_by_cell(stock, need) for need in in_parts}
        if any(None in cells and len(cells) > 1 for cells in by_cell.values()):
            together[at] = _count_by_taking(stock, in_parts)  # the cells compete for the devices that have none
            continue
        for need, cells in by_cell.items():
            counts[need.resource][at] = sum(cells.values())
        bounds = [cells[None] for cells in by_cell.values() if None in cells]
        if local := [cells for cells in by_cell.values() if None not in cells]:
            bounds.append(sum(min(cells.get(cell, 0) for cells in local) for cell in local[0]))
        together[at] = min(bounds)
    return counts | {CELLS: together}


def _count_by_cell(stock: Stock, need: Need) -> dict[int | None, int]:
    """The key None stands for the supplies that serve every cell."""
    free = defaultdict(list)
    for supply in stock.supplies_for(need):
        if supply.free:
            free[supply.cell if need.local else None].append(supply)
    return {cell: _count_of(supplies, need) for cell, supplies in free.items()}


def _count_of(supplies: Sequence[Supply], need: Need) -> int:
    if not any(supply.whole for supply in supplies):
        return sum(supply.free for supply in supplies) // need.amount
    size = supplies[0].total
    if all(supply.whole and supply.total == size for supply in supplies):
        units_each = -(-need.amount // size)
        return len(supplies) // units_each
    return _count_by_taking(Stock(tuple(supplies)), [need])


def _count_by_taking(stock: Stock, needs: Sequence[Need]) -> int:
    """One of the needs is for devices, so this ends within as many rounds as the node has groups."""
    count = 0
    while (holdings := stock.fit(needs)) is not None:
        stock = stock.taking(holdings, "counted")
        count += 1
    return count
