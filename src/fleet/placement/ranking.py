"""Sorting candidates by keys, for built-in and installed strategies."""

from collections.abc import Callable, Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from fleet.placement.columns import Floats, Indexes, Ints
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.stage import Figures, Ordering

_NARROW = np.iinfo(np.int16)


def ranking(
    frame: FleetColumns,
    candidates: Indexes,
    keys: Sequence[Ints],
    weights: Floats,
    figures: Callable[[int], Figures],
    note: Callable[[Figures], str],
) -> Ordering:
    """Return the candidates by `keys` (the most significant first, each lowest first), then by name.

    `weights` are aligned with the candidates. `note` turns the figures of one node into a few words.
    """
    places = best_first(keys, by_name(frame, candidates))
    ranked = candidates[places]
    return Ordering(ranked, weights[places], lambda place: note(figures(int(ranked[place]))), figures)


def by_name(frame: FleetColumns, candidates: Indexes) -> Indexes:
    """Return the positions of the candidates in name order, without sorting."""
    positions = np.full(len(frame), -1, dtype=np.intp)
    positions[frame.nodes.name_rank[candidates]] = np.arange(len(candidates))
    return positions[positions >= 0]


def best_first(keys: Sequence[Ints], places: Indexes) -> Indexes:
    """Sort `places` stably by `keys`. Later keys only break ties, so a fleet of distinct nodes costs one sort."""
    places = places.copy()
    group = np.zeros(len(places), dtype=np.int64)
    for key in keys:
        same = group[1:] == group[:-1]
        tied = np.append(same, False) | np.append(False, same)
        if not tied.any():
            break
        part = places[tied]
        groups = group[tied]
        values = _narrow(key[part])
        alone = groups[0] == groups[-1]
        order = np.argsort(values, kind="stable") if alone else np.lexsort((values, _narrow(groups)))
        places[tied] = part[order]
        now = key[places]
        group[1:] = np.cumsum(~same | (now[1:] != now[:-1]))
    return places


def _narrow(values: Ints) -> NDArray[Any]:
    """Return values in 16 bits where they fit: those sort ten times as fast."""
    if len(values) and values.min() >= _NARROW.min and values.max() <= _NARROW.max:
        return values.astype(np.int16)
    return values
