"""Finds the fewest moves after which a refused request fits.

The problem contains bin packing. A greedy pass finds a first plan. Iterative deepening then looks for a shorter one
among all sequences of moves, including those that first clear a destination. The result is minimal unless the search
runs out of steps.
"""

from collections import defaultdict
from collections.abc import Hashable, Iterator
from typing import Final, NamedTuple

import numpy as np

from fleet.model.request import PlacementRequest
from fleet.model.supply import totals_of
from fleet.placement import stocks
from fleet.placement.columns import Indexes, Ints
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.moves.layout import WITHOUT_RULES, Layout, PlannedMove
from fleet.placement.pipeline import walk_stages
from fleet.placement.query import PlacementQuery
from fleet.placement.stage import all_stages
from fleet.placement.stages import neighbour_rules

MOVES_MAX: Final = 32
STEPS_MAX: Final = 2000  # a step is a tried move or a run of the stages
FREED_BY_MOVES: Final = {
    "sufficient_idle_cpu",
    "sufficient_idle_memory",
    "sufficient_free_disk",
    "instance_slots",
    "resources",
}


class RoomPlan(NamedTuple):
    moves: list[PlannedMove] | None  # in order; empty if the request fits already, and None if no plan was found
    is_proven: bool  # no shorter plan exists, or none at all


def possible_targets(request: PlacementRequest, frame: FleetColumns) -> Indexes:
    """Return the nodes on which moves might make room. This needs no instances, so a full fleet is found quickly."""
    query = PlacementQuery.of(request.model_copy(update=WITHOUT_RULES), frame)
    size = np.array([*query.amounts.as_dict().values()])
    free = np.clip(frame.limits - frame.used, 0, size[:, None]).sum(axis=1)
    stages = [stage for stage in all_stages() if stage.name not in FREED_BY_MOVES]
    left = walk_stages(stages, query, frame, explain=False).left
    for need in request.resource_needs:  # moves free nothing in the fleet as a whole
        left &= stocks.large_enough(frame, [need]) & (stocks.free(frame, need).sum() >= need.amount)
    return np.flatnonzero(left & (size <= frame.limits.T).all(axis=1) & (size <= free).all())


def plan_room(layout: Layout, request: PlacementRequest) -> RoomPlan:
    search = _Search(layout, request)
    if search.fits():
        return RoomPlan([], is_proven=True)
    targets = sorted((search.bound(at), at) for at in possible_targets(request, layout.frame).tolist())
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


class _Search:
    def __init__(self, layout: Layout, request: PlacementRequest) -> None:
        self._layout = layout
        self._request = request
        self.steps = STEPS_MAX
        self._needs = request.resource_needs
        self._size = request.amounts(layout.start.config.instance_overhead_mb)
        self._neighbours = layout.neighbours(request)
        if neighbour_rules.applies(request, layout.start.config):
            self._neighbours |= layout.around_watchers(request)
        self._path: list[tuple[int, int]] = []
        self._fitting: dict[Hashable, Indexes] = {}  # by shape, for `_fitting_on`
        self._fitting_on = layout.frame
        self._frees: dict[int, Ints] = {}
        self._movable_on: dict[int, list[int]] = defaultdict(list)
        for instance in np.flatnonzero(layout.movable).tolist():
            self._movable_on[layout.origin[instance]].append(instance)
        self.best: list[PlannedMove] | None = None

    @property
    def shortest(self) -> int:
        return MOVES_MAX + 1 if self.best is None else len(self.best)

    def fits(self) -> bool:
        """Return whether the request fits now. If so, the moves so far become the best plan."""
        layout = self._layout
        frame = layout.with_neighbours(layout.frame, self._neighbours)
        left = walk_stages(all_stages(), PlacementQuery.of(self._request, frame), frame, explain=False).left
        if left.any():
            self.best = [
                layout.planned(instance, to, self._why(instance, int(left.argmax()))) for instance, to in self._path
            ]
        return bool(left.any())

    def bound(self, target: int) -> int:
        """Return a lower bound for the number of instances that must still leave the target."""
        short = self._shortfall(target)
        (_, frees) = self._evictable(target)
        if (frees.sum(axis=0) < short).any():
            return MOVES_MAX + 1
        freed = np.sort(frees, axis=0)[::-1].cumsum(axis=0)
        too_few = np.count_nonzero(freed < short, axis=0)  # by figure: this many of the largest do not suffice
        return int(np.where(short > 0, too_few + 1, too_few).max())

    def greedy(self, target: int) -> None:
        while len(self._path) + max(1, self.bound(target)) < self.shortest:
            move = next(self._moves(self._helpful(target)), None)
            if move is None:
                break
            self._push(*move)
            if not self.bound(target) and self.fits():
                break
        while self._path:
            self._pop()

    def deepen(self, target: int, depth: int, seen: set[frozenset[tuple[int, int]]]) -> bool:
        """Try all ways to finish with exactly `depth` more moves."""
        bound = self.bound(target)
        if bound > depth or depth == 0:
            return bound == 0 and self.fits()
        candidates = self._helpful(target)
        if bound < depth:
            self.steps -= len(self._layout.home) // 100  # looking at all instances takes time even if none can move
            candidates = [*dict.fromkeys(candidates + np.flatnonzero(self._layout.movable).tolist())]
        for move in self._moves(candidates):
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

    def _moves(self, candidates: list[int]) -> Iterator[tuple[int, int]]:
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
                nodes = np.flatnonzero(layout.fitting(instance, frame))
                fitting[shape] = nodes[np.lexsort((frame.headroom_memory[nodes], frame.headroom_cpus[nodes]))]
            for to in layout.within_rules(instance, fitting[shape]).tolist():
                self.steps -= 1
                if self.steps > 0 and to != layout.origin[instance] and not layout.disturbs(instance, to):
                    yield instance, to

    def _shortfall(self, at: int) -> Ints:
        """Return what the node lacks: the four amounts of the ledger, measured memory and disk, then each need."""
        frame = self._layout.frame
        size = self._size
        is_local = not frame.nodes.attributes[at].storage  # moves from other nodes can also free a shared disk
        short = (
            size.cpus - frame.headroom_cpus[at],
            size.memory_mb - frame.headroom_memory[at],
            size.disk_gb - frame.headroom_disk[at] if is_local else 0,
            size.instances - frame.headroom_instances[at],
            size.memory_mb - frame.measured_memory[at],
            size.disk_gb - frame.measured_disk[at] if is_local else 0,
            *(stocks.of_node(frame, at).figure(need).shortfall for need in self._needs),
        )
        return np.maximum(np.array(short, dtype=np.int64), 0)

    def _evictable(self, at: int) -> tuple[Indexes, Ints]:
        """Return the instances that can still leave the node, and what each frees in the order of `_shortfall`."""
        layout = self._layout
        instances = np.array(self._movable_on[at], dtype=np.intp)
        if at not in self._frees:
            rows = [
                (*layout.sizes[instance], *layout.footprint(instance), *self._needed_of(instance).values())
                for instance in self._movable_on[at]
            ]
            self._frees[at] = np.array(rows, dtype=np.int64).reshape(-1, 6 + len(self._needs))
        movable = layout.movable[instances]
        return instances[movable], self._frees[at][movable]

    def _needed_of(self, instance: int) -> dict[str, int]:
        """Return how much the instance holds of each resource that the request needs."""
        held = totals_of(self._layout.residents[instance].record.holdings)
        return {need.resource: held[need.resource] for need in self._needs}

    def _helpful(self, target: int) -> list[int]:
        """Order the target's instances by how much of the shortfall they cover, then by the memory to copy."""
        short = self._shortfall(target)
        (instances, frees) = self._evictable(target)
        covered = (np.minimum(frees, short) / np.maximum(short, 1)).sum(axis=1)
        order = [at for at in np.lexsort((frees[:, 1], -covered)) if covered[at] or instances[at] in self._neighbours]
        return [int(instances[at]) for at in order]

    def _why(self, instance: int, target: int) -> str:
        layout = self._layout
        cpus, memory_mb, *_ = layout.sizes[instance]
        source = layout.origin[instance]
        if source != target and all(to != source for _, to in self._path):
            return f"lets the request fit on {layout.nodes.names[target]}"
        purpose = "the request" if source == target else "a later move"
        size = f"{cpus} {'vCPU' if cpus == 1 else 'vCPUs'} and {memory_mb} MiB"
        size += "".join(f" and {amount} {name}" for name, amount in self._needed_of(instance).items() if amount)
        return f"frees {size} on {layout.nodes.names[source]} for {purpose}"
