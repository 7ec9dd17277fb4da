"""Projected use: how full each node would be with the request on it, as exact fractions.

A dimension has a ledger term and, except for CPU, a measured term; the larger counts (docs/reference/strategies.md).
Terms are not clamped. A node with an unknown figure, or a total of zero or less, ranks last in that dimension.
"""

from typing import Final, TypeAlias

import numpy as np

from fleet.model.capacity.capacity import exact_ratio, measured_use, projected_use, subscribed_use
from fleet.placement.columns import UNKNOWN, UNLIMITED, Floats, Indexes, Ints, Mask, shown
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.fractions import Fractions, Whole, keys, widened
from fleet.placement.query import PlacementQuery
from fleet.placement.ranking import ranking
from fleet.placement.stage import Figures, Ordering, Strategy

Terms: TypeAlias = tuple[Fractions, ...]
Ratio: TypeAlias = tuple[int, int]
PLAIN: Final = (1, 1)  # the factor that discounts nothing


def by_projected_use(*, highest_first: bool) -> Strategy:
    def order(query: PlacementQuery, frame: FleetColumns, candidates: Indexes, seed: int) -> Ordering:
        memory = memory_use(query, frame, candidates)
        disk = disk_use(query, frame, candidates)
        decisive = memory + disk
        uses = {"projected_use": decisive, "projected_memory": memory, "projected_disk": disk}
        sort_keys = keys(*decisive, highest_first=highest_first or query.is_sleepy)
        if query.is_sleepy:
            decisive = subscribed(query, frame, candidates)
            uses = {"subscribed": decisive, **uses}
            sort_keys = keys(*decisive, highest_first=True) + sort_keys

        def figures(at: int) -> Figures:
            return shown_uses(int(candidates.searchsorted(at)), **uses) | memory_figures(query, frame, at)

        return ranking(frame, candidates, sort_keys, weights_of(decisive), figures, note)

    def note(figures: Figures) -> str:
        packed = f", sleepy memory {percent(figures['subscribed'])}" if "subscribed" in figures else ""
        return f"use with this instance {percent(figures['projected_use'])}{packed}"

    return Strategy(order=order, axis="projected_use", highest_first=highest_first)


def memory_use(query: PlacementQuery, frame: FleetColumns, at: Indexes, factor: Ratio = PLAIN) -> Terms:
    """`factor` discounts sleepy memory."""
    sample = frame.sample
    added = query.added_each("memory_mb", at)
    sleepy = sleepy_memory(frame, at)
    actual = sample.column("memory_total_instance_actual").take(at)
    known = (frame.used[1].take(at) != UNKNOWN) & (actual != UNKNOWN)
    ledger = _of_ledger(frame.charged_memory.take(at), added, frame.limits[1].take(at), known, sleepy, factor)
    physical = sample.column("memory_max").take(at)
    headroom = frame.measured_memory.take(at)
    known = (physical != UNKNOWN) & (sample.column("memory_available").take(at) != UNKNOWN)
    offered = frame.offered_memory.take(at)
    ratio = exact_ratio(frame.config.ram_overcommit_ratio)
    return ledger, _of_measurement((offered - headroom, added, offered, sleepy), known, ratio, factor)


def disk_use(query: PlacementQuery, frame: FleetColumns, at: Indexes) -> Terms:
    sample = frame.sample
    added = query.added_each("disk_gb", at)
    used = frame.used[2].take(at)
    nothing = np.zeros(len(at), dtype=np.int64)
    ledger = _of_ledger(used, added, frame.limits[2].take(at), used != UNKNOWN, nothing, PLAIN)
    physical = sample.column("disk_total_gb").take(at)
    known = (physical != UNKNOWN) & (sample.column("disk_free_gb").take(at) != UNKNOWN)
    # The rounded reservation cancels out in `taken`. A fractional one needs thousandths of a GiB in the total.
    reserved = sample.disk_reserved.take(at)
    milli = sample.disk_reserved_milli.take(at)
    taken = physical - reserved - frame.measured_disk.take(at)
    ratio = exact_ratio(frame.config.disk_overcommit_ratio)
    if (reserved * 1000 == milli).all():
        return ledger, _of_measurement((taken, added, physical - reserved, nothing), known, ratio, PLAIN)
    physical, taken, added = _where(known, physical, taken, added)
    taken, added = (column * 1000 for column in widened(1000, taken, added))
    return ledger, _of_measurement((taken, added, physical * 1000 - milli, nothing), known, ratio, PLAIN)


def cpu_use(query: PlacementQuery, frame: FleetColumns, at: Indexes) -> Terms:
    limit = frame.limits[0].take(at)
    total = np.where(limit == UNLIMITED, frame.schedulable.take(at), limit)
    known = (frame.used[0].take(at) != UNKNOWN) & (frame.sample.column("cpu_total_instance_vcpus").take(at) != UNKNOWN)
    added = query.added_each("cpus", at)
    nothing = np.zeros(len(at), dtype=np.int64)
    return (_of_ledger(frame.charged_cpus.take(at), added, total, known, nothing, PLAIN),)


def subscribed(query: PlacementQuery, frame: FleetColumns, at: Indexes) -> Terms:
    """Return (sleepy memory + request) / memory limit. Without a limit, use physical memory less the reservation."""
    limit = frame.limits[1].take(at)
    physical = frame.sample.column("memory_max").take(at)
    unlimited = limit == UNLIMITED
    total = np.where(unlimited, frame.offered_memory.take(at), limit)
    known = (limit != UNKNOWN) & ~(unlimited & (physical == UNKNOWN))
    sleepy = sleepy_memory(frame, at)
    added = query.added_each("memory_mb", at)
    return (Fractions.of(*subscribed_use(sleepy, added, np.where(known, total, 0)), known),)


def sleepy_memory(frame: FleetColumns, at: Indexes) -> Ints:
    return np.maximum(frame.counter("sleepy_memory_mb").take(at), 0)


def shown_uses(position: int, **uses: Terms) -> Figures:
    """Return the largest term of each use for one candidate; None where a term is unknown."""
    figures: Figures = dict.fromkeys(uses)
    for name, terms in uses.items():
        if all(term.known[position] for term in terms):
            figures[name] = round(max(float(one.numerators[position] / one.denominators[position]) for one in terms), 6)
    return figures


def weights_of(terms: Terms) -> Floats:
    largest = np.maximum.reduce([term.shown() for term in terms])
    known = np.logical_and.reduce([term.known for term in terms])
    return np.where(known, largest, -1.0)


def percent(use: float | None) -> str:
    return "unknown" if use is None else f"{100 * use:.1f} %"


def memory_figures(query: PlacementQuery, frame: FleetColumns, at: int) -> Figures:
    known = frame.sample.column("memory_available")[at] != UNKNOWN
    return {
        "charged_memory_mb": shown(frame.charged_memory[at]),
        "requested_memory_mb": query.added("memory_mb", at),
        "limit_memory_mb": shown(frame.limits[1][at]),
        "measured_headroom_mb": int(frame.measured_memory[at]) if known else None,
        **({"sleepy_memory_mb": max(0, int(frame.counter("sleepy_memory_mb")[at]))} if query.is_sleepy else {}),
    }


def _of_ledger(charged: Ints, added: Ints, limit: Ints, known: Mask, sleepy: Ints, factor: Ratio) -> Fractions:
    unlimited = limit == UNLIMITED
    usable = known & (limit > 0)
    bound = usable & ~unlimited
    # The ledger term of an unlimited node is 0.
    total = limit if bound.all() else np.where(bound, limit, 1)
    charged, added, total, sleepy = widened(factor[0], *_where(bound, charged, added), total, *_where(bound, sleepy))
    return Fractions.of(*projected_use(charged, added, total, sleepy, factor), usable | unlimited)


def _of_measurement(columns: tuple[Whole, ...], known: Mask, ratio: Ratio, factor: Ratio) -> Fractions:
    taken, added, offered, sleepy = widened(max(ratio) * factor[0], *_where(known, *columns))
    return Fractions.of(*measured_use(taken, added, offered, sleepy, ratio, factor), known)


def _where(known: Mask, *columns: Whole) -> tuple[Whole, ...]:
    """Zero the unknown entries, so that no sentinel is multiplied."""
    return columns if known.all() else tuple(np.where(known, column, 0) for column in columns)
