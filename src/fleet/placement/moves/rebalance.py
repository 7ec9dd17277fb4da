"""Plans the moves that even out the load.

A node's *load* is its committed share of vCPUs or of memory, whichever is higher. The *imbalance* is the standard
deviation of the loads. A move's *gain* compares the source before the move with the destination after it: from a node
at 80 % to one that ends at 60 %, the gain is 25 %.

The planner works in rounds. A node takes part in one move per round, so the stages run once per round and shape of
instance, and not once per move.

Later moves can spoil the destination of an earlier one, so that the next run would move the instance again. The planner
withdraws such moves and plans them anew.
"""

from collections.abc import Hashable
from dataclasses import dataclass
from typing import Final

import numpy as np

from fleet.model.request import PlacementRequest
from fleet.placement.columns import UNLIMITED, Indexes, Ints
from fleet.placement.moves.layout import Layout, PlannedMove
from fleet.placement.pipeline import walk_stages
from fleet.placement.query import PlacementQuery
from fleet.placement.stage import Filter, all_stages

FULL: Final = 10**6  # loads are integers, so that rounding errors cannot add up to a gain
IDLE: Final = FULL // 20  # below this load, a node has nothing to gain from a move
GAPS: Final = tuple(FULL * percent // 100 for percent in (64, 48, 32, 24, 16, 8, 4, 2, 0))
DESTINATIONS_TRIED_MAX: Final = 16  # per instance and round, among those that pass the stages and its own rules
REVISIONS_MAX: Final = 8
RANKINGS_MAX: Final = 512  # bounds the memory if nearly every instance has its own shape


@dataclass(frozen=True, slots=True)
class RebalancePlan:
    moves: list[PlannedMove]
    imbalance_before: float  # 0.1 is ten percentage points
    imbalance_after: float


def plan_rebalance(layout: Layout, *, min_gain_percent: float, max_moves: int) -> RebalancePlan:
    """Apply moves to `layout` until none has the minimum gain and lowers the imbalance."""
    planner = _Planner(layout, min_gain_percent, max_moves)
    planner.extend()
    for _ in range(REVISIONS_MAX):
        if len(planner.moves) >= max_moves:
            break
        unsettled = planner.unsettled()
        if not unsettled:
            break
        planner.withdraw(unsettled)
        planner.extend()
    loads = _Loads(layout)
    names = layout.nodes.names
    moves = []
    before = loads.imbalance()
    for instance, to in planner.moves:
        source = layout.origin[instance]
        size = layout.sizes[instance, :2]
        gain = 100 * (1 - loads.after(to, size) / loads.current[source])
        why = f"{names[source]} falls {loads.describe(source, -size)}, {names[to]} rises {loads.describe(to, size)}"
        moves.append(layout.planned(instance, to, f"{why}; gain {gain:.0f} %"))
        loads.move(source, to, size)
    return RebalancePlan(moves, before, loads.imbalance())


class _Loads:
    """The loads of the schedulable nodes. All other nodes have load 0 and take no part."""

    def __init__(self, layout: Layout) -> None:
        frame = layout.start
        stages = [
            named
            for named in all_stages()
            if isinstance(named.stage, Filter) and named.stage.refusal == "no_schedulable_nodes"
        ]
        query = PlacementQuery.of(PlacementRequest(cpus=1, memory_mb=1), frame)
        limits = frame.limits[:2].copy()
        limits[0] = np.where(limits[0] == UNLIMITED, frame.schedulable, limits[0])
        known = ((limits > 0) & (frame.used[:2] >= 0)).all(axis=0)
        self.counted = walk_stages(stages, query, frame, explain=False).left & known & (layout.group >= 0)
        self._limits = np.maximum(limits, 1).T
        self._used = np.where(self.counted, frame.used[:2], 0).T
        self.current = self.after(np.arange(len(frame)), 0)
        self._count = int(self.counted.sum())
        self._sum = int(self.current.sum())

    def after(self, at: int | Indexes, added: int | Ints) -> Ints:
        cpus, memory = ((self._used[at] + added) * FULL // self._limits[at]).T
        loads: Ints = np.maximum(cpus, memory)
        return loads

    def imbalance(self) -> float:
        return round(float(self.current[self.counted].std()) / FULL, 6) if self._count else 0.0

    def improves(self, source: int, to: int, size: Ints) -> bool:
        """Return whether the move lowers the variance. Between unequal nodes, a gain alone does not imply that."""
        old = (int(self.current[source]), int(self.current[to]))
        new = (int(self.after(source, -size)), int(self.after(to, size)))
        squares = sum(load**2 for load in new) - sum(load**2 for load in old)
        return self._count * squares < (self._sum + sum(new) - sum(old)) ** 2 - self._sum**2

    def move(self, source: int, to: int, size: Ints) -> None:
        for at, added in ((source, -size), (to, size)):
            load = int(self.after(at, added))
            self._sum += load - int(self.current[at])
            self._used[at] += added
            self.current[at] = load

    def describe(self, at: int, size: Ints) -> str:
        before = self._used[at] / self._limits[at]
        after = (self._used[at] + size) / self._limits[at]
        worse = int(np.maximum(before, after).argmax())
        return f"from {100 * before[worse]:.0f} % to {100 * after[worse]:.0f} % of its {('vCPUs', 'memory')[worse]}"


class _Planner:
    def __init__(self, layout: Layout, min_gain_percent: float, max_moves: int) -> None:
        self._layout = layout
        self._min_gain = min_gain_percent
        self._max_moves = max_moves
        self.loads = _Loads(layout)
        self.moves: list[tuple[int, int]] = []  # instance and destination
        self._lowest = np.zeros(len(layout.home), dtype=np.int64)  # by instance: the best load that it last found
        self._sizes = layout.sizes[:, :2]
        self._relief = self.loads.current[layout.home] - self.loads.after(layout.home, -self._sizes)
        image_needs = [resident.request.image_needs for resident in layout.residents]
        images_mb = [needs.size_mb for needs in image_needs if needs]
        self._largest_gb = layout.sizes[:, 2].max(initial=0) + max(images_mb, default=0) // 1024 + 1

    def extend(self) -> None:
        """Add moves until none is left. The last pass starts without estimates to confirm that."""
        planned = -1
        while planned < len(self.moves):
            planned = len(self.moves)
            self._lowest[:] = 0
            for gap in GAPS:  # wide gaps first, or half-full nodes would receive instances and then have to shed others
                while self._round(gap):
                    pass

    def unsettled(self) -> set[int]:
        """Return the moved instances that would gain from another move."""
        ceilings = self._begin_round(0)
        return {
            instance for instance, _ in self.moves if self._destination(instance, int(ceilings[instance])) is not None
        }

    def withdraw(self, instances: set[int]) -> None:
        """Take back these instances' moves, and each later move that may rely on one for its room, gain or rules."""
        layout = self._layout
        kept = []
        changed: set[Hashable] = set()
        fuller = np.zeros(len(layout.start), dtype=np.bool_)  # than the later moves assumed
        emptier = np.zeros_like(fuller)
        for instance, to in self.moves:
            source = layout.origin[instance]
            ties = layout.ties(instance, to)
            if instance in instances or fuller[to] or emptier[source] or ties & changed:
                layout.undo(instance)
                self.loads.move(to, source, self._sizes[instance])
                fuller[source] = emptier[to] = True
                changed |= ties
            else:
                kept.append((instance, to))
        self.moves = kept

    def _begin_round(self, gap: int) -> Ints:
        """Return, by instance, the highest load that its destination may reach."""
        layout = self._layout
        loads = self.loads.current
        self._frame = layout.frame
        self._busy = ~self.loads.counted  # the nodes that take part in no further move of this round
        self._spare_gb = self._frame.headroom("disk_gb")
        self._rankings: dict[Hashable, tuple[int, Indexes]] = {}
        ceilings = np.minimum(loads - max(1, gap), loads * (100 - self._min_gain) // 100)
        return np.where(loads >= IDLE, ceilings, -1)[layout.home]

    def _round(self, gap: int) -> bool:
        """Move instances to nodes that end at least `gap` below the source, fullest source first."""
        layout = self._layout
        loads = self.loads.current
        planned = len(self.moves)
        ceilings = self._begin_round(gap)
        candidates = np.flatnonzero(layout.movable & (self._lowest <= ceilings))
        order = np.lexsort((-self._relief[candidates], -ceilings[candidates]))
        idle = np.argsort(-loads).tolist()  # the emptiest node is last
        for instance in candidates[order].tolist():
            if self._busy[layout.origin[instance]]:
                continue
            while self._busy[idle[-1]]:
                idle.pop()
            if loads[idle[-1]] > ceilings[instance] or len(self.moves) >= self._max_moves:
                break
            to = self._destination(instance, int(ceilings[instance]))
            if to is not None:
                self._move(instance, to)
        return len(self.moves) > planned

    def _destination(self, instance: int, ceiling: int) -> int | None:
        layout = self._layout
        size = self._sizes[instance]
        self._lowest[instance], nodes = self._ranking(instance)
        if self._lowest[instance] > ceiling:
            return None
        for to in layout.within_rules(instance, nodes)[:DESTINATIONS_TRIED_MAX].tolist():
            if self._busy[to]:
                continue
            if self.loads.after(to, size) > ceiling:
                return None
            if self.loads.improves(int(layout.home[instance]), to, size) and not layout.disturbs(instance, to):
                return int(to)
            self._lowest[instance] = ceiling + 1
        return None

    def _ranking(self, instance: int) -> tuple[int, Indexes]:
        """Return the lowest load that a node would have with the instance, and the nodes in that order."""
        shape = self._layout.shape(instance)
        if shape not in self._rankings:
            if len(self._rankings) >= RANKINGS_MAX:
                self._rankings.clear()
            nodes = np.flatnonzero(self._layout.fitting(instance, self._frame) & self.loads.counted)
            loads = self.loads.after(nodes, self._sizes[instance])
            self._rankings[shape] = int(loads.min(initial=UNLIMITED)), nodes[np.argsort(loads, kind="stable")]
        lowest, nodes = self._rankings[shape]
        while len(nodes) and self._busy[nodes[0]]:
            busy = self._busy[nodes[:64]]  # in windows, because most of a long ranking is never reached
            skipped = len(busy) if busy.all() else busy.argmin()
            nodes = nodes[skipped:]
        self._rankings[shape] = lowest, nodes
        return lowest, nodes

    def _move(self, instance: int, to: int) -> None:
        layout = self._layout
        source = self._layout.origin[instance]
        self.moves.append((instance, to))
        self.loads.move(source, to, self._sizes[instance])
        layout.move(instance, to)
        self._busy[source] = self._busy[to] = True
        if layout.copies_disk(
            instance, to
        ):  # on a nearly full shared storage, the stages must look at all its nodes again
            sharing = layout.sharing(to)
            self._spare_gb[sharing] -= max(layout.sizes[instance, 2], layout.arrival(instance)[1])
            self._busy[sharing] |= self._spare_gb[sharing] < self._largest_gb
