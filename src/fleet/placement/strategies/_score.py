"""The free-capacity score of `spread` and `binpack`. Where a limit is unlimited, the physical size replaces it."""

import numpy as np

from fleet.model.capacity.capacity import headroom_score, ledger_headroom
from fleet.placement.columns import UNKNOWN, UNLIMITED, Indexes
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.fractions import LAST
from fleet.placement.query import PlacementQuery
from fleet.placement.ranking import ranking
from fleet.placement.stage import Figures, Ordering, Strategy


def by_score(*, highest_first: bool) -> Strategy:
    def order(query: PlacementQuery, frame: FleetColumns, candidates: Indexes, seed: int) -> Ordering:
        limits = frame.limits[:2]
        used = frame.used[:2]
        physical = frame.sample.column("memory_max")
        offered = np.where(physical == UNKNOWN, UNKNOWN, physical - frame.sample.memory_reserved)
        totals = np.where(limits == UNLIMITED, np.stack([frame.schedulable, offered]), limits)
        known = ((totals != UNKNOWN) & (used != UNKNOWN)).all(axis=0)
        cpus, ram = np.where(known, ledger_headroom(totals, used), 0)
        score = headroom_score(cpus, ram)

        def figures(at: int) -> Figures:
            values = {"score": score[at], "free_cpus": cpus[at], "free_ram_mb": ram[at]}
            values["headroom_cpus"] = cpus[at] - query.added("cpus", at)
            values["headroom_ram"] = ram[at] - query.added("memory_mb", at)
            return {name: int(value) if known[at] else None for name, value in values.items()}

        key = np.where(known, -score if highest_first else score, LAST)
        return ranking(frame, candidates, [key[candidates]], np.where(known, score, -1.0)[candidates], figures, _note)

    return Strategy(order=order, axis="score", highest_first=highest_first)


def _note(figures: Figures) -> str:
    if figures["score"] is None:
        return "its free capacity is unknown"
    return f"leaves {figures['headroom_cpus']} vCPUs and {figures['headroom_ram']} MiB free"
