"""Which of the NUMA cells that fit a guest gets (docs/adr/0051)."""

from collections.abc import Sequence
from math import inf
from typing import NamedTuple

from fleet.model.capacity.resources import CELL_VCPUS, CORES
from fleet.model.capacity.supply import Holding, Need, Supply, held_of
from fleet.model.hardware.gpu_inventory import GPUS, GpuDevice
from fleet.model.hardware.hardware import VCPUS_PER_THREAD_MAX, is_device, page_size_of


class CellRank(NamedTuple):
    """The lowest wins. Among equals, the order of `supply.cells_for` holds, which packs dedicated cores."""

    is_foreign: bool  # the guest has its cores or memory in another cell
    overload: float  # `crowding`, but at least 1: up to there, no vCPU waits for another
    remote_cards: int  # of the guest's own GPUs
    stranded_names: int  # of free devices that the guest does not use; a dedicated guest needs this cell for them
    crowding: float


def rank(
    cell: int | None,
    supplies: Sequence[Supply],
    needs: Sequence[Need],
    held: Sequence[Holding],
    *,
    cards: Sequence[GpuDevice],
    own_cards: Sequence[GpuDevice],
) -> CellRank:
    """`supplies` and `cards` are all those of the node. The guest would have `own_cards` if it took this cell."""
    in_cell = [supply for supply in supplies if supply.cell == cell]
    local = {need.name for need in needs if need.local}
    stranded = {supply.name for supply in in_cell if is_device(supply) and supply.free}
    if not own_cards and any(card.is_free and card.cell == cell for card in cards):
        stranded.add(GPUS)
    stranded -= {need.name for need in needs}
    has_free_cores = any(supply.name == CORES and supply.free for supply in in_cell)
    crowding = _crowding(supplies, in_cell, sum(need.shared_vcpus for need in needs))
    return CellRank(
        is_foreign=not any(held_of(supply, held) for supply in in_cell if supply.name in local),
        overload=max(1, crowding),
        remote_cards=sum(1 for card in own_cards if card.cell not in {cell, None}),
        stranded_names=len(stranded) if has_free_cores else 0,
        crowding=crowding,
    )


def _crowding(supplies: Sequence[Supply], in_cell: Sequence[Supply], added_vcpus: int) -> float:
    """Return the confined vCPUs for each shared thread of a cell, with those of the new guest."""
    if not added_vcpus:
        return 0
    for supply in in_cell:
        if supply.name == CELL_VCPUS and supply.total:
            return (supply.used + added_vcpus) * VCPUS_PER_THREAD_MAX / supply.total
    if any(supply.name == CELL_VCPUS and supply.total for supply in supplies):
        return inf  # the cell has no shared thread, so all the guest's memory would be remote
    # stored(0.3.0): its cluster views have no shared threads, so the pages in use stand in for the vCPUs.
    return sum(supply.used for supply in in_cell if page_size_of(supply))
