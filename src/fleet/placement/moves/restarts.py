"""The restart planner: where the guests of lost nodes go. Admission, the report and the evacuation all ask it.

It makes a few greedy passes, and a short search if none restarts every guest. A plan proves that its guests fit, but
the planner can miss a very tight packing. Equal inputs give equal plans. `guests_by_node.py` explains the terms.
"""

from __future__ import annotations

import copy
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import chain
from types import MappingProxyType
from typing import Final

import numpy as np

from fleet.model.capacity.stock import Stock
from fleet.model.capacity.supply import with_shared_use
from fleet.placement import stocks
from fleet.placement.columns import Floats, Ints, Mask
from fleet.placement.fleet_columns import NodeIndex
from fleet.placement.moves.destinations import DISK_ROWS, FREE_MAX, ROWS, Destinations
from fleet.placement.moves.guests_by_node import Unit

Restarts = Mapping[str, int]
"""Node indexes by uuid, in an order in which the guests can start."""

NO_RESTARTS: Final[Restarts] = MappingProxyType({})
SEARCH_STEPS_MAX: Final = 60

Score = Callable[[Floats, Floats], Floats]
"""Rates nodes by their free shares of vCPUs and memory before and after an arrival. The lowest wins."""


def plan_restarts(
    destinations: Destinations,
    lost: Sequence[str],
    *,
    without: Collection[str] = (),
    earlier: Restarts = NO_RESTARTS,
    last_resort: Mask | None = None,
) -> Restarts:
    """Return a destination for as many guests as possible, except those `without`.

    The first passes follow an `earlier` plan where it still fits. A guest goes to a node of `last_resort` only if no
    other has room left in that pass.
    """
    guests_by_node = destinations.guests_by_node
    joined = [unit for node in lost for unit in guests_by_node.units(node, without)]
    single = [unit for node in lost for unit in guests_by_node.units(node, without, joins_companions=False)]
    alive = ~destinations.frame.mask([destinations.frame.nodes.index[node] for node in lost])
    at_most = sum(bool((destinations.fitting(unit) & alive).any()) for unit in single)
    best = NO_RESTARTS
    for units, score, hints in _passes(destinations, joined, single, earlier):
        packing = Packing(destinations, lost, last_resort)
        for unit in units:
            at = next(packing.candidates(unit, score, hints.get(unit.guests[0].uuid)), None)
            if at is not None:
                packing.put(unit, at)
        if len(packing.restarts) > len(best):
            best = packing.restarts
        if len(best) == at_most:
            return best
    hopeful = [unit for unit in joined if (destinations.fitting(unit) & alive).any()]
    found = _search(Packing(destinations, lost, last_resort), sorted(hopeful, key=_by_memory))
    return found if len(found) > len(best) else best


def is_room_certain(destinations: Destinations, units: Sequence[Unit], *, in_any_order: bool = False) -> bool:
    """Whether the planner's first pass is sure to place these units of one node, whichever nodes it chooses.

    A unit is sure of a place if it would take more units to shut it out than come before it. The node's other units
    may be left out if each has more nodes than the node has guests: they come later. `in_any_order`
    needs all units that will restart.
    """
    guests = destinations.guests_by_node.guests[units[0].home]
    home = destinations.frame.nodes.index[units[0].home]
    largest = np.max([destinations.amounts(unit)[1] for unit in units], axis=0)
    for position, unit in enumerate(_scarce_first(destinations, units)):
        allowed = destinations.allowed(unit, NO_RESTARTS)
        nodes = destinations.independent(unit, allowed).copy()
        nodes[home] = False
        # A guest that the unit must avoid shuts it out of a whole topology.
        shut = sum(
            topology_size(destinations.frame.nodes, link.within)
            for link in unit.links
            for guest in guests
            if guest not in unit.guests and guest.matches(link, unit.namespace)
        )
        room = int(np.count_nonzero(nodes)) - shut
        # Left-out units can come before one that has many nodes, of which few are independent.
        may_follow_others = np.count_nonzero(allowed) > len(guests)
        before = len(units) - 1 if in_any_order else position
        if may_follow_others and len(units) < len(guests) and not in_any_order:
            before = len(guests) - 1
        elif room <= before and not shut and not unit.has_needs:
            spare = destinations.free[:, nodes] - destinations.amounts(unit)[0][:, None]
            spare = spare[:, (spare >= 0).all(axis=0)]
            taken = largest > 0
            room += int((spare[taken] // largest[taken, None]).min(axis=0).clip(max=len(guests)).sum())
        if room <= before:
            return False
    return True


def topology_size(node_index: NodeIndex, label: str | None) -> int:
    """Return the most nodes that share a value of the label; 1 without a label."""
    return 1 if label is None else node_index.labelled(label).largest_group


def _search(empty: Packing, units: Sequence[Unit]) -> Restarts:
    """Place all units or none, depth first."""
    waiting = [(empty, 0, empty.candidates(units[0], _keep_balance))] if units else []
    for _ in range(SEARCH_STEPS_MAX):
        if not waiting:
            break
        before, position, candidates = waiting[-1]
        at = next(candidates, None)
        if at is None:
            waiting.pop()
            continue
        packing = before.copy()
        packing.put(units[position], at)
        rest = units[position + 1 :]
        if not rest:
            return packing.restarts
        if packing.may_hold(rest):
            waiting.append((packing, position + 1, packing.candidates(rest[0], _keep_balance)))
    return NO_RESTARTS


def _passes(
    destinations: Destinations, joined: Sequence[Unit], single: Sequence[Unit], earlier: Restarts
) -> Iterator[tuple[Sequence[Unit], Score, Restarts]]:
    if earlier:
        positions = {uuid: position for position, uuid in enumerate(earlier)}
        for units in (joined, single):
            ordered = sorted(units, key=lambda unit: positions.get(unit.guests[0].uuid, len(positions)))
            yield ordered, _keep_balance, earlier
    yield _scarce_first(destinations, joined), _keep_balance, NO_RESTARTS
    by_memory = sorted(joined, key=_by_memory)
    by_cpus = sorted(by_memory, key=lambda unit: -unit.size.cpus)
    for score in (_keep_balance, _fill_up, _spread):
        yield by_memory, score, NO_RESTARTS
        yield by_cpus, score, NO_RESTARTS
    if len(single) > len(joined):  # companions may fit on several nodes
        yield sorted(single, key=lambda unit: (unit.guests[0].needs.requires_others, _by_memory(unit))), _spread, {}


def _by_memory(unit: Unit) -> tuple[int, int, str, str]:
    return -unit.size.memory_mb, -unit.size.cpus, unit.guests[0].name, unit.guests[0].uuid


def _scarce_first(destinations: Destinations, units: Sequence[Unit]) -> list[Unit]:
    return sorted(units, key=lambda unit: (np.count_nonzero(destinations.allowed(unit, NO_RESTARTS)), _by_memory(unit)))


def _keep_balance(before: Floats, after: Floats) -> Floats:
    """A node that runs out of one resource wastes the other, so widen the gap between their free shares least."""
    widening: Floats = np.abs(after[0] - after[1]) - np.abs(before[0] - before[1])
    scores: Floats = widening.round(9) + 1e-10 * after.sum(axis=0)  # of equal nodes, the fullest
    return scores


def _fill_up(_before: Floats, after: Floats) -> Floats:
    left: Floats = after.sum(axis=0)
    return left


def _spread(_before: Floats, after: Floats) -> Floats:
    left: Floats = after.min(axis=0)
    return -left


class Packing:
    """The fleet during one pass."""

    def __init__(self, destinations: Destinations, lost: Sequence[str], last_resort: Mask | None = None) -> None:
        frame = destinations.frame
        self._last_resort = last_resort
        self._destinations = destinations
        self._alive = ~frame.mask([frame.nodes.index[node] for node in lost])
        self._free = destinations.free.copy()
        self._starting = np.zeros_like(self._free)  # what a guest needs beyond what it takes, until it has started
        self._limits: Ints = frame.limits[0:2].clip(1, FREE_MAX)
        self._untouched = np.ones(len(frame), dtype=np.bool_)  # there, the stages have the last word
        self._stocks: dict[int, Stock] = {}  # of the nodes on which some were taken
        self._shared: dict[str, int] = {}  # the use of the shared counters from which some was taken
        self.restarts: dict[str, int] = {}

    def copy(self) -> Packing:
        other = copy.copy(self)
        for name in ("_free", "_starting", "_untouched", "_stocks", "_shared", "restarts"):
            setattr(other, name, getattr(self, name).copy())
        return other

    def may_hold(self, units: Sequence[Unit]) -> bool:
        """False if the nodes that still fit some unit lack the vCPUs or the memory for all."""
        sizes = np.array([(unit.amounts.cpus, unit.amounts.memory_mb) for unit in units])
        free = self._free[0:2].clip(min=0)
        usable = self._alive & np.logical_and.reduce(free >= sizes.min(axis=0)[:, None])
        wanted = sizes.sum(axis=0)
        return bool((np.minimum(free[:, usable], wanted[:, None]).sum(axis=1) >= wanted).all())

    def candidates(self, unit: Unit, score: Score, hint: int | None = None) -> Iterator[int]:
        """Yield the nodes that can take the unit: the hint first, and then the best."""
        needed = self._destinations.amounts(unit)[0]
        has_room = self._untouched | (self._free >= needed[:, None]).all(axis=0)
        fits = self._destinations.allowed(unit, self.restarts) & self._alive & has_room
        if self._shared:  # spares the loop below from trying every node of a full pool
            frame = self._destinations.frame
            fits &= stocks.fitting(frame.with_supplies(frame.supplies.with_shared(self._shared)), unit.taken[0])
        if self._last_resort is not None:
            yield from self._best_first(unit, fits & ~self._last_resort, score, hint)
            fits &= self._last_resort
        yield from self._best_first(unit, fits, score, hint)

    def _best_first(self, unit: Unit, fits: Mask, score: Score, hint: int | None) -> Iterator[int]:
        taken = self._destinations.amounts(unit)[1]
        if hint is not None and fits[hint] and self._has_stock(unit, hint):
            yield hint
        nodes = np.flatnonzero(fits)
        free = self._free[0:2, nodes]
        limits = self._limits[:, nodes]
        scores = score(free / limits, (free - taken[0:2, None]) / limits)
        for _ in nodes:
            # Processes number the nodes differently, so names break ties.
            tied = np.flatnonzero(scores == scores.min())
            best = tied[self._destinations.frame.nodes.name_rank[nodes[tied]].argmin()]
            if self._has_stock(unit, int(nodes[best])):
                yield int(nodes[best])
            scores[best] = np.inf

    def put(self, unit: Unit, at: int) -> None:
        node_index = self._destinations.frame.nodes
        needed, taken = self._destinations.amounts(unit)
        self._free[:, at] -= taken
        self._starting[:, at] = np.maximum(self._starting[:, at], needed - taken)
        self._untouched[at] = False
        storage = node_index.attributes[at].storage
        if storage and unit.takes_disk:
            sharing = node_index.coded("storage").equal(storage)
            self._untouched &= ~sharing
            sharing[at] = False
            self._free[DISK_ROWS, sharing] -= taken[DISK_ROWS, None]
        if unit.has_needs and (stock := self._stock_after(unit, at)) is not None:
            self._stocks[at] = stock
            names = {need.name for need in chain(*unit.taken)}
            self._shared |= {
                supply.shared: supply.used for supply in stock.supplies if supply.shared and supply.name in names
            }
        for guest in unit.guests:
            self.restarts[guest.uuid] = at

    def release(self, unit: Unit, at: int) -> None:
        """Take a `put` back. Its GPUs and supplies stay taken, and its disk on the other nodes of a storage."""
        self._free[:, at] += self._destinations.amounts(unit)[1]

    def spare_for(self, unit: Unit) -> Mask:
        """Return the nodes on which the unit takes no room from those that were put, even if it starts first."""
        spare: Mask = ~np.logical_or.reduce(self._overdrawn_by(unit))
        spare[[at for at in self._stocks if not self._has_stock(unit, at)]] = False
        spare |= self._untouched
        # Each node compares a shared counter with its own total, so room on this node proves none on the others.
        return spare & ~self._destinations.drawing_on_shared(unit) if self._shared else spare

    def short_for(self, unit: Unit, nodes: Sequence[int]) -> list[str]:
        """Return the resources of which some of these nodes have too little to spare for the unit."""
        rows = self._overdrawn_by(unit)[:, nodes]
        short = [resource for resource, row in zip(ROWS.values(), rows, strict=True) if row.any()]
        taken_from = [self._stock_of(at) for at in nodes if at in self._stocks or self._shared]
        needs = chain(*unit.taken)
        short += [need.resource for need in needs if any(stock.fit([need]) is None for stock in taken_from)]
        return list(dict.fromkeys(short))

    def _overdrawn_by(self, unit: Unit) -> Mask:
        """Return, by row of `free` and node, where the unit would take what those that were put need."""
        taken = self._destinations.amounts(unit)[1][:, None]
        overdrawn: Mask = (taken > 0) & (self._free - taken < self._starting)
        return overdrawn

    def _has_stock(self, unit: Unit, at: int) -> bool:
        return not unit.has_needs or self._stock_after(unit, at) is not None

    def _stock_of(self, at: int) -> Stock:
        stock = self._stocks.get(at) or stocks.of_node(self._destinations.frame, at)
        return replace(stock, supplies=with_shared_use(stock.supplies, self._shared)) if self._shared else stock

    def _stock_after(self, unit: Unit, at: int) -> Stock | None:
        """Return the node's stock after the unit has taken what it needs, or None if too little is free."""
        stock = self._stock_of(at)
        for guest, needs in zip(unit.guests, unit.taken, strict=True):
            holdings = stock.fit(needs)
            if holdings is None:
                return None
            stock = stock.taking(holdings, guest.uuid)
        return stock
