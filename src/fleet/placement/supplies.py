"""The supplies of all nodes. The columns of a resource are built when a request first names it."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

import numpy as np

from fleet.model.capacity.supply import Holding, Need, Supply, with_shared_use
from fleet.model.hardware.hardware import with_open_reserves
from fleet.placement.columns import Ints, Mask

RESOURCES_CACHED_MAX: Final = 256  # requests choose the names, so the cache of their columns needs a bound


class _Columns(NamedTuple):
    """One resource. In `total` and `free`, row 0 has the supplies without a cell, and row c + 1 those of cell c."""

    total: Ints
    free: Ints  # of a shared supply: its total
    counter: Ints  # of a shared supply: its position in `SupplyTable.shared`, from 1
    declared: Mask
    used: Ints  # of all cells
    has_parts: Mask
    has_kept: Mask


@dataclass(frozen=True, eq=False)
class SupplyTable:
    size: int = 0
    by_node: Mapping[int, tuple[Supply, ...]] = field(default_factory=dict)
    # The use of each shared counter. It outranks the copies in `by_node`, so a change touches no node.
    # Names are only appended, so their positions stay valid.
    shared: Mapping[str, int] = field(default_factory=dict)
    _cached: dict[Need, _Columns] = field(default_factory=dict)  # by the sort of supplies that a need accepts

    @classmethod
    def of(cls, nodes: Sequence[tuple[Supply, ...]]) -> SupplyTable:
        return cls(len(nodes)).replace({at: supplies for at, supplies in enumerate(nodes) if supplies})

    def of_node(self, at: int) -> tuple[Supply, ...]:
        supplies = self.by_node.get(at, ())
        return with_shared_use(supplies, self.shared) if self.shared else supplies

    def replace(self, fresh: Mapping[int, tuple[Supply, ...]]) -> SupplyTable:
        """Replace the supplies of some nodes. Shared counters that are known keep their values."""
        if not fresh:
            return self
        shared = dict(self.shared)
        for supplies in fresh.values():
            for supply in supplies:
                if supply.shared:
                    shared.setdefault(supply.shared, supply.used)
        table = SupplyTable(self.size, {**self.by_node, **fresh}, shared)
        for sort, columns in self._cached.copy().items():  # other threads may add entries
            changed = {
                at: supplies
                for at, supplies in fresh.items()
                if any(supply.name == sort.name for supply in (*supplies, *self.by_node.get(at, ())))
            }
            table._cached[sort] = table._written(sort, columns, changed) if changed else columns
        return table

    def with_shared(self, used: Mapping[str, int]) -> SupplyTable:
        return replace(self, shared={**self.shared, **used}, _cached=self._cached.copy()) if used else self

    def free(self, need: Need, held: Sequence[Holding] = ()) -> Ints:
        """Return the free amounts by cell and node. What is `held` is free where it is `Stock.reachable`."""
        columns = self._columns(need)
        if not self.shared:
            return columns.free
        used = np.array([0, *self.shared.values()])
        free = columns.free.copy()
        free[0] = np.maximum(free[0] - used[columns.counter], 0)
        for holding in held:
            if holding.shared and holding.name == need.name:
                free[0, self.reaching(holding)] += holding.amount
        return free

    def reaching(self, holding: Holding) -> Mask:
        """Return the nodes on which an instance of another node can keep a holding."""
        if holding.shared not in self.shared:
            return np.zeros(self.size, dtype=np.bool_)
        columns = self._columns(Need(holding.name, 0))
        position = list(self.shared).index(holding.shared) + 1
        return np.asarray((columns.counter == position) & (columns.total[0] > 0))

    def counters(self, name: str) -> Ints:
        """Return a number that is equal on the nodes that share the resource's counter, and 0 on all others."""
        return self._columns(Need(name, 0)).counter

    def differs(self, at: int, supplies: tuple[Supply, ...]) -> bool:
        """Whether a node has changed. The use of a shared counter belongs to no node."""
        return supplies != self.by_node.get(at, ()) and with_shared_use(supplies, self.shared) != self.of_node(at)

    def total(self, need: Need) -> Ints:
        return self._columns(need).total

    def used(self, name: str) -> Ints:
        """Return the use of a resource that is not shared, by node."""
        return self._columns(Need(name, 0)).used

    def passing_through(self, name: str) -> Mask:
        """Return the nodes on which the name stands for devices, not for a count."""
        return self._columns(Need(name, 0)).has_parts

    def keeping(self, name: str) -> Mask:
        """Return the nodes on which a device of this name is kept for a namespace."""
        return self._columns(Need(name, 0)).has_kept

    def declaring(self, name: str) -> Mask:
        return self._columns(Need(name, 0)).declared

    def names(self) -> set[str]:
        """Return what some node declares. This reads every supply."""
        return {supply.name for supplies in self.by_node.values() for supply in supplies if supply.declared_by}

    def _columns(self, need: Need) -> _Columns:
        sort = Need(
            need.name,
            0,
            only_units=need.only_units,
            unit_size=need.unit_size,
            may_use_reserve=need.may_use_reserve,
            namespace=None,
        )
        columns = self._of_sort(sort)
        # All namespaces share the columns of a resource of which nothing is kept.
        return self._of_sort(sort._replace(namespace=need.namespace)) if columns.has_kept.any() else columns

    def _of_sort(self, sort: Need) -> _Columns:
        columns = self._cached.get(sort)
        if columns is None:
            nothing = np.zeros((1, self.size), dtype=np.int64)
            nowhere = nothing[0] > 0
            empty = _Columns(
                total=nothing,
                free=nothing,
                counter=nothing[0],
                declared=nowhere,
                used=nothing[0],
                has_parts=nowhere,
                has_kept=nowhere,
            )
            columns = self._written(sort, empty, self.by_node)
            if len(self._cached) >= RESOURCES_CACHED_MAX:
                self._cached.clear()
            self._cached[sort] = columns
        return columns

    def _written(self, sort: Need, before: _Columns, nodes: Mapping[int, Sequence[Supply]]) -> _Columns:
        """Return a copy of the columns with the figures of these nodes."""
        if sort.may_use_reserve:
            nodes = {at: with_open_reserves(supplies) for at, supplies in nodes.items()}
        named = ((at, supply) for at, supplies in nodes.items() for supply in supplies if supply.name == sort.name)
        found = [(at, supply) for at, supply in named if sort.accepts(supply)]
        rows = [0 if supply.cell is None else supply.cell + 1 for _, supply in found]
        shape = (max(len(before.total), max(rows, default=0) + 1), self.size)
        total = np.zeros(shape, dtype=np.int64)
        free = np.zeros(shape, dtype=np.int64)
        total[: len(before.total)] = before.total
        free[: len(before.free)] = before.free
        after = _Columns(
            total=total,
            free=free,
            counter=before.counter.copy(),
            declared=before.declared.copy(),
            used=before.used.copy(),
            has_parts=before.has_parts.copy(),
            has_kept=before.has_kept.copy(),
        )
        replaced = np.fromiter(nodes, dtype=np.intp)
        for column in after:
            column[..., replaced] = 0
        positions = {shared: position for position, shared in enumerate(self.shared, start=1)}
        # A large fleet has a million cores, and a write to a single element of an array is slow.
        indexes = np.array([at for at, _ in found], dtype=np.intp)
        places = (np.array(rows, dtype=np.intp), indexes)
        np.add.at(total, places, [supply.total for _, supply in found])
        np.add.at(free, places, [supply.total if supply.shared else sort.as_seen(supply).free for _, supply in found])
        np.add.at(after.used, indexes, [supply.used for _, supply in found])
        after.declared[[at for at, supply in found if supply.declared_by]] = True
        after.has_parts[[at for at, supply in found if supply.part and supply.is_present]] = True
        after.has_kept[[at for at, supply in found if supply.kept_for]] = True
        for at, supply in found:
            if supply.shared:
                after.counter[at] = positions[supply.shared]
        for column in after:
            column.flags.writeable = False
        return after
