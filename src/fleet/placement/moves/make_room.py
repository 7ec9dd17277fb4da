"""Finds the fewest moves after which a refused request fits.

The problem contains bin packing. A greedy pass finds a first plan. Iterative deepening then looks for a shorter one
among all sequences of moves, including those that first clear a destination. The result is minimal unless the search
runs out of steps.
"""

from collections import defaultdict
from collections.abc import Callable, Hashable, Iterator, Sequence
from itertools import chain
from typing import Final, NamedTuple

import numpy as np

from fleet.model.capacity.capacity import limit_loss_mb
from fleet.model.capacity.resources import amount_text
from fleet.model.capacity.stock import Stock
from fleet.model.capacity.supply import held_of
from fleet.model.custom_resources import is_custom
from fleet.model.hardware.hardware import exclusive_of, locked_mb_of
from fleet.model.request import PlacementRequest
from fleet.model.storage.storage_pools import pool_of
from fleet.placement import stocks
from fleet.placement.columns import Indexes, Ints, Mask
from fleet.placement.explain.explanation import too_small
from fleet.placement.explain.rehearsal import Verdict
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.moves.layout import WITHOUT_RULES, Layout, PlannedMove
from fleet.placement.pipeline import walk_stages
from fleet.placement.query import PlacementQuery
from fleet.placement.stage import all_stages
from fleet.placement.stages import neighbour_rules

MOVES_MAX: Final = 32
STEPS_MAX: Final = 2000  # a step is a tried move or a run of the stages
REJECTED_PLAN_STEPS: Final = 20  # what a plan costs that passes the stages and fails its rehearsal
FREED_BY_MOVES: Final = {
    "sufficient_idle_cpu",
    "sufficient_idle_memory",
    "sufficient_free_disk",
    "instance_slots",
    "resources",
}
# Rehearses the request on the fleet that these moves lead to.
Rehearsal = Callable[[FleetColumns, Sequence[PlannedMove]], Verdict]


class RoomPlan(NamedTuple):
    moves: list[PlannedMove] | None  # in order; empty if the request fits already, and None if no plan was found
    is_proven: bool  # no shorter plan exists, or none at all


class _Target(NamedTuple):
    at: int
    cell: int | None  # that must give the local needs; None if the request has none


def possible_targets(request: PlacementRequest, frame: FleetColumns) -> Indexes:
    """Return the nodes on which moves might make room. This needs no instances, so a full fleet is found quickly."""
    query = PlacementQuery.of(request.model_copy(update=WITHOUT_RULES), frame)
    size = np.array([*query.amounts.as_dict().values()])
    free = np.clip(frame.limits - frame.used, 0, size[:, None]).sum(axis=1)
    stages = [stage for stage in all_stages() if stage.name not in FREED_BY_MOVES]
    left = walk_stages(stages, query, frame, explain=False).left
    left &= stocks.large_enough(frame, request.resource_needs) & ~too_small(query, frame)
    left &= ~stocks.offline(frame, request.resource_needs)
    for need in request.resource_needs:
        if not need.only_with:  # moves free nothing in the fleet as a whole
            left &= stocks.free_in_fleet(frame, need) >= need.amount
    return np.flatnonzero(left & (size <= free).all())


def plan_room(layout: Layout, request: PlacementRequest, rehearsal: Rehearsal | None = None) -> RoomPlan:
    """Without a `rehearsal`, only the stages judge the request."""
    search = _Search(layout, request, rehearsal)
    if search.fits():
        return RoomPlan([], is_proven=True)
    targets = sorted((search.bound(target), target) for target in search.targets())
    for bound, target in targets:
        if bound < search.shortest and search.steps > 0:
            search.greedy(target)
    movable = int(layout.movable.sum())
    for depth in range(1, min(search.shortest, movable + 1)):
        if any(search.deepen(target, depth, set()) for bound, target in targets if bound <= depth and search.steps > 0):
            break
    is_exhaustive = search.steps > 0
    meets_bounds = all(max(1, bound) >= search.shortest for bound, _ in targets)
    return RoomPlan(search.best, is_proven=is_exhaustive or meets_bounds)


def nodes_to_hold(request: PlacementRequest, frame: FleetColumns, moves: Sequence[PlannedMove]) -> Indexes:
    """Return where an arrival could take what the moves free: their sources, and sharers of a full disk."""
    sources = [frame.nodes.index[move.source] for move in moves]
    held = frame.mask(sources)
    lacks_disk = PlacementQuery.of(request, frame).short_of("disk_gb", frame.headroom("disk_gb"))
    needed = {need.name: need.amount for need in request.resource_needs}
    for at in sources:
        storage = frame.nodes.attributes[at].storage
        if storage and lacks_disk[at]:
            held |= frame.nodes.coded("storage").equal(storage)
        for supply in frame.supplies.of_node(at):
            if supply.shared and supply.name in needed and supply.free < needed[supply.name]:
                held |= frame.supplies.reaching(supply.holding(0))
    return np.flatnonzero(held)


def _fewest(frees: Ints, short: Ints) -> int:
    """Return how many rows of `frees` it takes at least to cover each figure of `short`."""
    if (frees.sum(axis=0) < short).any():
        return MOVES_MAX + 1
    freed = np.sort(frees, axis=0)[::-1].cumsum(axis=0)
    too_few = np.count_nonzero(freed < short, axis=0)  # by figure: this many of the largest do not suffice
    return int(np.where(short > 0, too_few + 1, too_few).max())


class _Search:
    def __init__(self, layout: Layout, request: PlacementRequest, rehearsal: Rehearsal | None) -> None:
        self._layout = layout
        self._request = request
        self._rehearsal = rehearsal
        self.steps = STEPS_MAX
        self._needs = stocks.relevant(layout.start, request.resource_needs)
        self._size = request.amounts(layout.start.config.instance_overhead_mb)
        self._neighbours = layout.neighbours(request)
        if neighbour_rules.applies(request, layout.start.config):
            self._neighbours |= layout.around_watchers(request)
        self._path: list[tuple[int, int]] = []
        self._fitting: dict[Hashable, Indexes] = {}  # by shape, for `_fitting_on`
        self._fitting_on = layout.frame
        self._frees: dict[_Target, Ints] = {}
        self._movable_on: dict[int, list[int]] = defaultdict(list)
        for instance in np.flatnonzero(layout.movable).tolist():
            self._movable_on[layout.origin[instance]].append(instance)
        self._held_of: dict[str, tuple[Indexes, Ints]] = {}  # by shared counter, for `_holders`
        self.best: list[PlannedMove] | None = None

    @property
    def shortest(self) -> int:
        return MOVES_MAX + 1 if self.best is None else len(self.best)

    def targets(self) -> Iterator[_Target]:
        frame = self._layout.start
        local = {need.name for need in self._needs if need.local}
        for at in possible_targets(self._request, frame).tolist():
            cells = {supply.cell for supply in frame.supplies.of_node(at) if supply.name in local} - {None}
            yield from (_Target(at, cell) for cell in cells or {None})

    def fits(self) -> bool:
        """Return whether the request fits now. If so, the moves so far become the best plan."""
        layout = self._layout
        frame = layout.with_neighbours(layout.frame, self._neighbours)
        left = walk_stages(all_stages(), PlacementQuery.of(self._request, frame), frame, explain=False).left
        if not left.any():
            return False
        moves = [layout.planned(instance, to, self._why(instance, int(left.argmax()))) for instance, to in self._path]
        if self._rehearsal is not None:
            verdict = self._rehearsal(frame, moves)
            if not verdict.is_admitted:
                self.steps = 0 if verdict.survival.is_late else self.steps - REJECTED_PLAN_STEPS
                return False
        self.best = moves
        return True

    def bound(self, target: _Target) -> int:
        """Return a lower bound for the number of instances that must still leave the target, or its shared pools."""
        (_, frees) = self._evictable(target)
        bounds = [_fewest(frees, self._shortfall(target))]
        for counter, short in self._shared_shortfalls(target).items():
            (_, amounts) = self._holders(counter)
            bounds.append(_fewest(amounts[:, None], np.array([short])))
        return max(bounds)

    def greedy(self, target: _Target) -> None:
        while len(self._path) + max(1, self.bound(target)) < self.shortest:
            move = next(chain(self._moves_off_pools(target), self._moves(self._helpful(target))), None)
            if move is None:
                break
            self._push(*move)
            if not self.bound(target) and self.fits():
                break
        while self._path:
            self._pop()

    def deepen(self, target: _Target, depth: int, seen: set[frozenset[tuple[int, int]]]) -> bool:
        """Try all ways to finish with exactly `depth` more moves."""
        bound = self.bound(target)
        if bound > depth or depth == 0:
            return bound == 0 and self.fits()
        candidates = self._helpful(target)
        if bound < depth:
            self.steps -= len(self._layout.home) // 100  # looking at all instances takes time even if none can move
            candidates = [*dict.fromkeys(candidates + np.flatnonzero(self._layout.movable).tolist())]
        for move in chain(self._moves_off_pools(target), self._moves(candidates)):
            state = frozenset([*self._path, move])
            if state not in seen:
                seen.add(state)
                self._push(*move)
                found = self.deepen(target, depth - 1, seen)
                self._pop()
                if found:
                    return True
        return False

    def _push(self, instance: int, to: int) -> None:
        self._layout.move(instance, to)
        self._path.append((instance, to))

    def _pop(self) -> None:
        instance, _ = self._path.pop()
        self._layout.undo(instance)

    def _moves(self, candidates: list[int], among: Mask | None = None) -> Iterator[tuple[int, int]]:
        """Yield the allowed moves. The tightest destination comes first, which keeps large gaps for later moves."""
        layout = self._layout
        frame = self._layout.frame
        if frame is not self._fitting_on:
            self._fitting = {}
            self._fitting_on = frame
        fitting = self._fitting
        for instance in candidates:
            shape = layout.shape(instance)
            fits_nowhere = shape in fitting and len(fitting[shape]) == 0
            if not fits_nowhere:
                self.steps -= 1
            if self.steps <= 0:
                return
            if shape not in fitting:
                nodes = np.flatnonzero(layout.optional_destinations(instance, frame))
                keys = (layout.copied_gb(instance, nodes), frame.headroom_memory[nodes], frame.headroom_cpus[nodes])
                nodes = nodes[np.lexsort(keys)]
                pressed = frame.nodes.pressed
                fitting[shape] = nodes if pressed is None else nodes[np.argsort(pressed[nodes], kind="stable")]
            nodes = fitting[shape] if among is None else fitting[shape][among[fitting[shape]]]
            for to in layout.within_rules(instance, nodes).tolist():
                self.steps -= 1
                if self.steps > 0 and to != layout.origin[instance] and not layout.disturbs(instance, to):
                    yield instance, to

    def _moves_off_pools(self, target: _Target) -> Iterator[tuple[int, int]]:
        """Yield the moves that free room in a shared pool of the target. They may start on any node of that pool."""
        supplies = self._layout.start.supplies
        short = self._shared_shortfalls(target)
        for supply in supplies.of_node(target.at):
            if supply.shared in short:
                (instances, _) = self._holders(supply.shared)
                yield from self._moves(instances.tolist(), among=~supplies.reaching(supply.holding(0)))

    def _shared_shortfalls(self, target: _Target) -> dict[str, int]:
        stock = stocks.of_node(self._layout.frame, target.at)
        return {
            supply.shared: int(stock.figure(need).shortfall)
            for need in self._needs
            for supply in stock.supplies_for(need)
            if supply.shared and supply.free < need.amount
        }

    def _holders(self, counter: str) -> tuple[Indexes, Ints]:
        """Return the instances that can still leave a shared counter, and what each holds, the largest first."""
        layout = self._layout
        if counter not in self._held_of:
            holdings = (resident.record.holdings for resident in layout.residents)
            sums = [sum(holding.amount for holding in own if holding.shared == counter) for own in holdings]
            held = np.array(sums, dtype=np.int64)
            order = np.argsort(-held, kind="stable")[: np.count_nonzero(held)]
            self._held_of[counter] = (order, held[order])
        (instances, amounts) = self._held_of[counter]
        movable = layout.movable[instances]
        return instances[movable], amounts[movable]

    def _shortfall(self, target: _Target) -> Ints:
        """Return what the node lacks: the four amounts of the ledger, measured memory and disk, then each need."""
        frame = self._layout.frame
        size = self._size
        at = target.at
        stock = self._stock_of(target)
        applicable = stocks.of_node(frame, at).applicable(self._needs)
        lost_mb = limit_loss_mb(stock.locked_mb, locked_mb_of(applicable), frame.config.ram_overcommit_ratio)
        is_local = not frame.nodes.attributes[at].storage  # moves from other nodes can also free a shared disk
        shared = {supply.name for supply in stock.supplies if supply.shared}
        own = [need for need in applicable if need.name not in shared]
        short = (
            size.cpus - frame.headroom_cpus[at] if size.cpus else 0,
            size.memory_mb + lost_mb - frame.headroom_memory[at] if size.memory_mb else 0,
            size.disk_gb - frame.headroom_disk[at] if is_local else 0,
            size.instances - frame.headroom_instances[at],
            size.memory_mb - frame.measured_memory[at] if size.memory_mb else 0,
            size.disk_gb - frame.measured_disk[at] if is_local else 0,
            *(stock.figure(need).shortfall if need in own else 0 for need in self._needs),
        )
        return np.maximum(np.array(short, dtype=np.int64), 0)

    def _stock_of(self, target: _Target) -> Stock:
        """Return the supplies that the request could use there."""
        local = {need.name for need in self._needs if need.local}
        supplies = self._layout.frame.supplies.of_node(target.at)
        return Stock(
            tuple(supply for supply in supplies if supply.name not in local or supply.cell in {target.cell, None})
        )

    def _evictable(self, target: _Target) -> tuple[Indexes, Ints]:
        """Return the instances that can still leave the node, and what each frees in the order of `_shortfall`."""
        layout = self._layout
        instances = np.array(self._movable_on[target.at], dtype=np.intp)
        if target not in self._frees:
            stock = self._stock_of(target)
            rows = [
                (*layout.sizes[instance], *layout.footprint(instance), *self._needed_of(instance, stock).values())
                for instance in self._movable_on[target.at]
            ]
            self._frees[target] = np.array(rows, dtype=np.int64).reshape(-1, 6 + len(self._needs))
        movable = layout.movable[instances]
        return instances[movable], self._frees[target][movable]

    def _needed_of(self, instance: int, stock: Stock) -> dict[str, int]:
        """Return how much of a stock the instance holds, for each resource that the request needs."""
        holdings = self._layout.residents[instance].record.holdings
        return {
            need.resource: sum(held_of(supply, holdings) for supply in stock.supplies_for(need)) for need in self._needs
        }

    def _helpful(self, target: _Target) -> list[int]:
        """Order the target's instances by how much of the shortfall they cover, then by what a move must copy."""
        short = self._shortfall(target)
        (instances, frees) = self._evictable(target)
        covered = (np.minimum(frees, short) / np.maximum(short, 1)).sum(axis=1)
        local_gb = [self._layout.local_gb(instance) for instance in instances.tolist()]
        copied_mb = frees[:, 1] + 1024 * np.array(local_gb)
        order = [at for at in np.lexsort((copied_mb, -covered)) if covered[at] or instances[at] in self._neighbours]
        return [int(instances[at]) for at in order]

    def _why(self, instance: int, target: int) -> str:
        layout = self._layout
        record = layout.residents[instance].record
        source = layout.origin[instance]
        if source != target and all(to != source for _, to in self._path):
            return f"lets the request fit on {layout.nodes.names[target]}"
        purpose = "the request" if source == target else "a later move"
        size = record.amounts + exclusive_of(record.holdings)
        freed = [amount_text(size.cpus, "cpus"), f"{size.memory_mb} MiB"]
        needed = self._needed_of(instance, stocks.of_node(layout.start, source))
        freed += [f"{amount} {name}" for name, amount in needed.items() if amount and is_custom(name)]
        kept = {holding.name for holding in layout.kept(instance, int(layout.home[instance]))}
        freed += [amount_text(gb, name) for name, gb in needed.items() if gb and pool_of(name) and name not in kept]
        return f"frees {' and '.join(freed)} on {layout.nodes.names[source]} for {purpose}"
