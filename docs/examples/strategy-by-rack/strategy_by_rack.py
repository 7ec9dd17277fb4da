"""by-rack: the rack with the least committed memory first, then its emptiest node, then by name.

A rack is a value of the label `rack`. All its nodes count, including full and cordoned ones. A node without the label,
or whose committed memory is unknown, comes last.
"""

from __future__ import annotations

import numpy as np
from numpy.typing import NDArray

from fleet.placement.columns import UNKNOWN, Ints
from fleet.placement.fleet_columns import NO_VALUE, FleetColumns
from fleet.placement.fractions import LAST
from fleet.placement.query import PlacementQuery
from fleet.placement.ranking import ranking
from fleet.placement.stage import Figures, Ordering, Strategy


def committed_in_rack(frame: FleetColumns) -> Ints:
    """Return the MiB committed in each node's rack, or LAST if that is unknown."""
    racks = frame.nodes.labelled("rack")
    used = frame.used[1]
    known = used != UNKNOWN
    # Nodes without a rack have the code -1, so they are summed in an extra last entry.
    totals = np.zeros(len(racks.values) + 1, dtype=np.int64)
    np.add.at(totals, racks.codes[known], used[known])
    return np.where(known & (racks.codes != NO_VALUE), totals[racks.codes], LAST)


def order(query: PlacementQuery, frame: FleetColumns, candidates: NDArray[np.intp], seed: int) -> Ordering:
    """Rank the candidates. This works on whole columns, because a loop over nodes is slow in a large fleet."""
    in_rack = committed_in_rack(frame)
    keys = (in_rack[candidates], frame.used[1][candidates])

    def figures(at: int) -> Figures:
        known = in_rack[at] != LAST
        return {
            "rack": frame.nodes.attributes[at].labels.get("rack"),
            "rack_committed_memory_mb": int(in_rack[at]) if known else None,
            "committed_memory_mb": int(frame.used[1][at]) if known else None,
        }

    weights = np.where(keys[0] == LAST, -1, keys[0]).astype(np.float64)
    return ranking(frame, candidates, keys, weights, figures, note)


def note(found: Figures) -> str:
    """Describe a node's figures for the decision's summary."""
    if found["rack_committed_memory_mb"] is None:
        return "no rack known"
    return f"rack {found['rack']} with {found['rack_committed_memory_mb']} MiB committed"


STRATEGY = Strategy(order=order, axis="rack_committed_memory_mb")
