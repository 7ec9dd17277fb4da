"""balanced: lowest projected memory use first, in bands of 5 %, then disk, then CPU, then by name.

Nodes at 41 % and 43 % of memory are in one band, so the one with less disk use comes first. Disk and CPU are compared
exactly; CPU use may exceed 100 %. The weight is the projected memory use.

For a sleepy request, sleepy memory counts less: `used - sl * (1 - 1/f) + request / f`. Here f is
`SLEEPY_OVERCOMMIT_FACTOR` and sl is the sleepy memory, at most `used`. This changes the order, never which nodes fit.
"""

import numpy as np

from fleet.model.capacity.capacity import MEMORY_BANDS, exact_ratio
from fleet.placement.columns import Indexes
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.fractions import LAST, keys
from fleet.placement.query import PlacementQuery
from fleet.placement.ranking import ranking
from fleet.placement.stage import Figures, Ordering, Strategy
from fleet.placement.strategies import _projected as projected


def order(query: PlacementQuery, frame: FleetColumns, candidates: Indexes, seed: int) -> Ordering:
    factor = frame.config.sleepy_overcommit_factor
    memory = projected.memory_use(query, frame, candidates, exact_ratio(factor) if query.is_sleepy else projected.PLAIN)
    disk = projected.disk_use(query, frame, candidates)
    cpus = projected.cpu_use(query, frame, candidates)
    band = np.maximum.reduce([term.bands(MEMORY_BANDS) for term in memory])

    def figures(at: int) -> Figures:
        position = int(candidates.searchsorted(at))
        values = {
            "memory_band": None if band[position] == LAST else int(band[position]),
            **projected.shown_uses(position, projected_memory=memory, projected_disk=disk, projected_cpus=cpus),
            **projected.memory_figures(query, frame, at),
        }
        return {**values, "sleepy_overcommit_factor": float(factor)} if query.is_sleepy else values

    return ranking(frame, candidates, (band, *keys(*disk), *keys(*cpus)), projected.weights_of(memory), figures, note)


def note(figures: Figures) -> str:
    memory, disk, cpus = (projected.percent(figures[f"projected_{name}"]) for name in ("memory", "disk", "cpus"))
    return f"with this instance, memory {memory}, disk {disk}, CPU {cpus}"


STRATEGY = Strategy(order=order, axis="memory_band")
