"""The order in which a group gets the most out of shared storages and pools.

Each node compares a shared counter with a limit of its own. Its *depth* is the number of members on that counter at
which the node is full. So the shallowest nodes must go first. If a rack has nodes on different counters, the choice
among them is a bipartite matching of racks with the positions on the counters.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import replace
from functools import cached_property

import numpy as np

from fleet.model.request import PlacementRequest
from fleet.placement.columns import LEDGER_AT, Mask
from fleet.placement.explain.explanation import all_drops, union
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.query import PlacementQuery

Counters = frozenset[tuple[str, str]]  # each by its resource and its name
Position = tuple[Counters, int]


class SharedRoom:
    def __init__(self, request: PlacementRequest, frame: FleetColumns, count: int) -> None:
        self._request = request
        self._frame = frame
        self._count = count
        self._disk_gb = request.amounts().disk_gb
        self._on_storage = ~frame.nodes.coded("storage").equal("")
        self._needs = [need for need in request.resource_needs if frame.supplies.counters(need.name).any()]

    @cached_property
    def is_tight(self) -> bool:
        """Whether members on other nodes can fill a node."""
        draws_on_counters = self._needs or (self._disk_gb and self._on_storage.any())
        return bool(draws_on_counters) and bool(self._tight.any())

    @property
    def is_exact(self) -> bool:
        """Whether `order` is optimal. It may not be if two nodes share some of their counters, but not all."""
        uses = Counter(counter for counters in set(map(self._counters_of, self._depths)) for counter in counters)
        return max(uses.values(), default=1) == 1

    def order(self, within: str | None) -> list[int]:
        """Return the nodes to fill before all others. With `within`, a value of that label takes only one member."""
        nodes = self._depths if within is None else self._matched(within)
        return sorted(nodes, key=self._depths.__getitem__)

    def _matched(self, within: str) -> list[int]:
        racks = self._frame.nodes.labelled(within)
        is_contested = racks.has_value() & ~racks.groups_of(np.flatnonzero(self._fitting & ~self._tight))
        options = defaultdict[int, dict[Position, int]](dict)  # by rack: the node that can take each position
        for at, depth in self._depths.items():
            if is_contested[at]:
                counters = self._counters_of(at)
                options[int(racks.codes[at])] |= {(counters, number): at for number in range(depth)}
        return [options[rack][position] for position, rack in _matching(options, self._count).items()]

    @cached_property
    def _fitting(self) -> Mask:
        return self._fitting_after(0)

    @cached_property
    def _tight(self) -> Mask:
        return self._fitting & ~self._fitting_after(self._count - 1)

    @cached_property
    def _depths(self) -> dict[int, int]:
        """Of the tight nodes."""
        if not self.is_tight:
            return {}
        depths: dict[int, int] = {}
        left = self._tight
        for members in range(1, self._count):
            fitting = self._fitting_after(members)
            depths |= dict.fromkeys(np.flatnonzero(left & ~fitting).tolist(), members)
            left = left & fitting
            if not left.any():
                break
        return depths

    def _fitting_after(self, members: int) -> Mask:
        """Ask the stages where one more fits, after that many members on other nodes have drawn on each counter."""
        frame = self._frame
        ledger = frame.ledger.copy()
        for name in ("used_disk_gb", "pending_disk_gb"):
            ledger[LEDGER_AT[name], self._on_storage] += members * self._disk_gb
        used = {name: frame.supplies.shared[name] + members * amount for name, amount in self._pool_amounts.items()}
        frame = replace(frame, ledger=ledger, supplies=frame.supplies.with_shared(used))
        return ~union(frame, all_drops(PlacementQuery.of(self._request, frame), frame))

    @cached_property
    def _pool_amounts(self) -> dict[str, int]:
        """What a member takes from each shared counter of a supply."""
        supplies = self._frame.supplies
        names = list(supplies.shared)
        return {
            names[number - 1]: need.amount
            for need in self._needs
            for number in np.unique(supplies.counters(need.name)).tolist()
            if number
        }

    def _counters_of(self, at: int) -> Counters:
        def counters() -> Iterator[tuple[str, str]]:
            if self._disk_gb and self._on_storage[at]:
                yield "disk_gb", self._frame.nodes.attributes[at].storage
            for supply in self._frame.supplies.of_node(at):
                if supply.shared in self._pool_amounts:
                    yield supply.name, supply.shared

        return frozenset(counters())


def _matching(options: Mapping[int, Mapping[Position, int]], enough: int) -> dict[Position, int]:
    """Return a maximum matching by Kuhn's algorithm. It ends at `enough` pairs, which bounds the recursion."""
    holders: dict[Position, int] = {}
    visited: set[Position] = set()

    def augment(rack: int) -> bool:
        for position in sorted(options[rack], key=holders.__contains__):  # a free one first
            if position not in visited:
                visited.add(position)
                if position not in holders or augment(holders[position]):
                    holders[position] = rack
                    return True
        return False

    for rack in options:
        if len(holders) < enough and augment(rack):
            visited.clear()
    return holders
