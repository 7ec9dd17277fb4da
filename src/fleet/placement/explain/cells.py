"""What each node lacks of a request whose local needs must come from one NUMA cell.

Each need may be free in some cell although no cell has all. So a node is judged by its *nearest* cell: the one that
lacks the fewest needs, and of those the smallest share.
"""

from collections.abc import Mapping

import numpy as np

from fleet.model.capacity.supply import Need, held_of
from fleet.model.hardware.hardware import is_device
from fleet.placement import stocks
from fleet.placement.columns import Floats, Ints, Mask
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.query import PlacementQuery


def by_cell(query: PlacementQuery, frame: FleetColumns, *, emptied: bool = False) -> dict[Need, Ints]:
    """Return what the instance could have of each local need, by cell and node."""
    local = [need for need in query.request.resource_needs if need.local]
    rows = {need: stocks.total(frame, need) if emptied else stocks.free(frame, need, query.holdings) for need in local}
    cell_count = max([1, *(len(amounts) - 1 for amounts in rows.values())])
    home = query.resize_home
    found = {}
    for need, amounts in rows.items():
        padded = np.pad(amounts, ((0, cell_count + 1 - len(amounts)), (0, 0)))
        if home >= 0 and not emptied:
            for supply in stocks.of_node(frame, home).supplies_for(need):
                if not supply.shared:
                    padded[0 if supply.cell is None else supply.cell + 1, home] += held_of(supply, query.holdings)
        found[need] = padded[1:] + padded[0]  # supplies without a cell serve all
    return found


def cell_of_devices(query: PlacementQuery, frame: FleetColumns) -> int | None:
    """Return the cell that a resize in place cannot leave, because the guest keeps its devices."""
    local = {need.name for need in query.request.resource_needs if need.local}
    devices = [holding for holding in query.holdings if holding.name in local and is_device(holding)]
    supplies = frame.supplies.of_node(query.resize_home)
    return next((supply.cell for supply in supplies if supply.cell is not None and held_of(supply, devices)), None)


def distances(amounts: Mapping[Need, Ints]) -> Floats:
    """Return how far each cell is from fitting. Having nothing of a need counts like lacking one more."""
    shares = np.array([np.maximum(need.amount - free, 0) / need.amount for need, free in amounts.items()])
    return np.asarray(np.count_nonzero(shares, axis=0) + np.count_nonzero(shares == 1, axis=0) + shares.mean(axis=0))


def most(query: PlacementQuery, frame: FleetColumns) -> dict[Need, Ints]:
    """Return the largest amount of each need that each node could give: of a local one, in its nearest cell."""
    found = {need: stocks.most(query, frame, need) for need in stocks.relevant(frame, query.request.resource_needs)}
    local = by_cell(query, frame)
    if not local:
        return found
    nearest = distances(local).argmin(axis=0)
    own_cell = cell_of_devices(query, frame)
    if own_cell is not None:
        nearest[query.resize_home] = own_cell
    return found | {need: amounts[nearest, np.arange(len(frame))] for need, amounts in local.items()}


def short(query: PlacementQuery, frame: FleetColumns) -> dict[Need, Mask]:
    """Return the nodes that lack each need. Together they are those that the stage `resources` drops."""
    amounts = most(query, frame)
    dropped = stocks.short_of(query, frame, list(amounts))
    return {need: dropped & (amounts[need] < need.amount) for need in amounts}
