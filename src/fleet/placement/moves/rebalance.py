"""Plans the moves that repair broken rules, and then those that even out the load. `loads.py` defines the terms.

A move that evens out the load lowers the unevenness, by an amount that is its *benefit*. Unless the minimum gain is 0,
it also has that gain and lowers the imbalance. Its destination stays clear of pressure, so that it undoes no relief.
Under `SURVIVE=node` it also strands no guest: evenly spread room can leave no node for the restart of a large one.

The planner works in rounds, and each round begins with the move that has the largest benefit. A short plan takes only
that one. A long plan adds the moves between other nodes that are nearly as good, so that the stages run once per round
and shape of instance, and not once per move.

Later moves can spoil the destination of an earlier one, so that the next run would move the instance again. The planner
withdraws such moves and plans them anew. It leaves a spoiled repair as it is: planned anew, the repair would have to
wait for the moves that only even out the load.
"""

from collections import defaultdict
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

import numpy as np

from fleet.placement.columns import Indexes, Ints
from fleet.placement.moves.cpu_demand import CpuDemand, Reading
from fleet.placement.moves.layout import Layout, PlannedMove
from fleet.placement.moves.loads import Balance, Loads
from fleet.placement.moves.repairs import DESTINATIONS_TRIED_MAX, Repair, Repairer

SHORT_PLAN_MOVES_MAX: Final = 1000
NEARLY_AS_GOOD: Final = 0.8  # of the round's largest benefit
MISSES_MAX: Final = 256  # instances in a row for which a round has no good destination left
REVISIONS_MAX: Final = 8
RANKINGS_MAX: Final = 512  # bounds the memory if nearly every instance has its own shape
BEYOND_ALL: Final = 2**62  # costs and loads

Strands = Callable[[Iterable[PlannedMove]], bool]  # whether these moves together leave a guest without a restart


@dataclass(frozen=True, slots=True, kw_only=True)
class RebalancePlan:
    moves: list[PlannedMove]
    before: Balance
    after: Balance
    broken_before: int  # instances with a constraint that does not hold
    broken_after: int

    @property
    def imbalance_before(self) -> float:
        return self.before.imbalance

    @property
    def imbalance_after(self) -> float:
        return self.after.imbalance


def plan_rebalance(
    layout: Layout,
    *,
    min_gain_percent: float,
    max_moves: int,
    readings: Mapping[str, Reading] | None = None,
    strands: Strands | None = None,
) -> RebalancePlan:
    """Apply moves to `layout` until none repairs a rule or evens out the load."""
    planner = _Planner(layout, min_gain_percent, max_moves, readings or {}, strands)
    planner.extend()
    for _ in range(REVISIONS_MAX):
        if len(planner.moves) >= max_moves:
            break
        unsettled = planner.unsettled()
        if not unsettled:
            break
        planner.withdraw(unsettled)
        planner.extend()
    loads = Loads(layout)
    names = layout.nodes.names
    moves = []
    before = loads.balance()
    for instance, to in planner.moves:
        source = layout.origin[instance]
        size = layout.sizes[instance, :2]
        if repair := planner.repairs.get(instance):
            owner = layout.residents[repair.instance].record.uuid
            whose = "the instance" if repair.instance == instance else f"instance {owner}"
            move = layout.planned(instance, to, f"repairs {repair.constraint} of {whose}")
            moves.append(replace(move, repairs=owner))
        else:
            gain = 100 * (1 - loads.after(to, size) / loads.current[source])
            falls = f"{names[source]} falls {loads.describe(source, -size)}"
            rises = f"{names[to]} rises {loads.describe(to, size)}"
            moves.append(layout.planned(instance, to, f"{falls}, {rises}; gain {gain:.0f} %"))
        loads.move(source, to, size)
    return RebalancePlan(
        moves=moves,
        before=before,
        after=loads.balance(),
        broken_before=len(planner.broken),
        broken_after=sum(1 for instance in planner.broken if layout.broken(instance)),
    )


class _Ranking(NamedTuple):
    """The nodes that can take one shape of instance, the cheapest first, and then those that copy least."""

    nodes: Indexes
    costs: Ints
    loads: Ints  # with the instance


class _Planner:
    """`_cheapest` and `_lowest` say, by instance, what cost and load its destination has at least.

    They were true when the instance or its shape was last looked at, and let a round pass over most instances. They
    stay true while nodes only fill up. A short plan corrects them after each move, a long one in its next pass.
    """

    def __init__(
        self,
        layout: Layout,
        min_gain_percent: float,
        max_moves: int,
        readings: Mapping[str, Reading],
        strands: Strands | None,
    ) -> None:
        self._layout = layout
        self._min_gain = min_gain_percent
        self._max_moves = max_moves
        self._strands = strands
        self._loads = Loads(layout)
        self._cpu_demand = CpuDemand(layout, readings, is_cautious=False)
        self.moves: list[tuple[int, int]] = []  # instance and destination
        self.repairs: dict[int, Repair] = {}  # by the instance that moves
        self.broken = layout.with_broken_constraints()
        self._sizes = layout.sizes[:, :2].copy()
        self._cheapest = np.zeros(len(layout.home), dtype=np.int64)
        self._lowest = np.zeros_like(self._cheapest)
        self._relief = np.zeros_like(self._cheapest)  # by how much the unevenness falls if the instance leaves
        members = defaultdict(list)
        for instance in np.flatnonzero(layout.movable).tolist():
            members[layout.shape(instance)].append(instance)
        self._members = {shape: np.array(instances) for shape, instances in members.items()}
        image_needs = [resident.request.image_needs for resident in layout.residents]
        images_mb = [needs.size_mb for needs in image_needs if needs]
        self._largest_gb = layout.sizes[:, 2].max(initial=0) + max(images_mb, default=0) // 1024 + 1

    def extend(self) -> None:
        """Add moves until none is left. The last pass starts without estimates to confirm that."""
        planned = -1
        while planned < len(self.moves) < self._max_moves:
            planned = len(self.moves)
            self._repair()
            self._forget_estimates()
            while len(self.moves) < self._max_moves and self._round():
                pass

    def unsettled(self) -> set[int]:
        """Return the instances that have moved for the balance and would gain from another move."""
        self._forget_estimates()
        self._begin_round()
        moved = [instance for instance, _ in self.moves if instance not in self.repairs]
        return {instance for instance in moved if self._destination(instance, 1) is not None}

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
                self._loads.move(to, source, self._sizes[instance])
                self.repairs.pop(instance, None)
                fuller[source] = True
                emptier[to] = True
                changed |= ties
            else:
                kept.append((instance, to))
        self.moves = kept

    def _repair(self) -> None:
        repairer = Repairer(self._layout, self._loads, self._cpu_demand.pressed)
        for instance in self.broken:
            if len(self.moves) >= self._max_moves:
                return
            if repair := repairer.repair(instance, self._max_moves - len(self.moves)):
                self.moves += repair.moves
                self.repairs |= {moved: repair for moved, _ in repair.moves}

    def _forget_estimates(self) -> None:
        self._cheapest[:] = -BEYOND_ALL
        self._lowest[:] = 0
        self._relief = -self._loads.cost(self._layout.home, -self._sizes)

    def _begin_round(self) -> None:
        layout = self._layout
        self._frame = layout.frame
        self._cpu_demand.recount()
        self._busy = ~self._loads.counted  # the nodes that take part in no further move of this round
        self._spare_gb = self._frame.headroom("disk_gb")
        self._rankings: dict[Hashable, _Ranking] = {}
        self._ceilings = self._loads.ceiling(np.arange(len(self._frame)), self._min_gain)[layout.home]

    def _round(self) -> bool:
        """Make the best move, and in a long plan also those that are nearly as good. False: there is none."""
        layout = self._layout
        self._begin_round()
        best = self._best_move()
        if best is None:
            return False
        benefit, instance, to = best
        self._move(instance, to)
        if self._max_moves <= SHORT_PLAN_MOVES_MAX:
            source = layout.origin[instance]
            self._cheapest = np.minimum(self._cheapest, self._loads.cost(source, self._sizes))
            self._lowest = np.minimum(self._lowest, self._loads.after(source, self._sizes))
            self._cheapest[layout.home == to] = -BEYOND_ALL  # their ceiling has risen
        else:
            self._add_moves(max(1, int(benefit * NEARLY_AS_GOOD)))
        affected = np.flatnonzero(self._busy[layout.home])
        self._relief[affected] = -self._loads.cost(layout.home[affected], -self._sizes[affected])
        return True

    def _best_move(self) -> tuple[int, int, int] | None:
        """Return the largest benefit, its instance and its destination."""
        best = None
        wanted = 1
        candidates, hopes = self._candidates(wanted)
        for instance, hope in zip(candidates, hopes, strict=True):
            if hope < wanted:
                break
            relief = int(self._relief[instance])
            if relief - self._cheapest[instance] < wanted or self._lowest[instance] > self._ceilings[instance]:
                continue  # the ranking of its shape has just shown that
            found = self._destination(instance, 1)
            if found is None:
                self._cheapest[instance] = max(self._cheapest[instance], relief)
                continue
            to, benefit = found
            self._cheapest[instance] = relief - benefit
            if benefit >= wanted:
                best = (benefit, instance, to)
                wanted = benefit + 1
        return best

    def _add_moves(self, benefit_min: int) -> None:
        misses = 0
        for instance in self._candidates(benefit_min)[0]:
            if misses >= MISSES_MAX or len(self.moves) >= self._max_moves:
                return
            if self._busy[self._layout.origin[instance]]:
                continue
            found = self._destination(instance, benefit_min)
            if found is None:
                misses += 1
            else:
                misses = 0
                self._move(instance, found[0])

    def _candidates(self, benefit_min: int) -> tuple[list[int], list[int]]:
        """Return the instances that may reach this benefit and the most that each may reach, the largest first."""
        hopes = self._relief - self._cheapest
        found = np.flatnonzero(self._layout.movable & (hopes >= benefit_min) & (self._lowest <= self._ceilings))
        found = found[np.argsort(-hopes[found], kind="stable")]
        return found.tolist(), hopes[found].tolist()

    def _destination(self, instance: int, benefit_min: int) -> tuple[int, int] | None:
        """Return the best node that is not busy, and the benefit of the move."""
        layout = self._layout
        ranking = self._ranking(instance)
        ceiling = self._ceilings[instance]
        if self._lowest[instance] > ceiling:
            return None
        relief = self._relief[instance]
        count = ranking.costs.searchsorted(relief - benefit_min, side="right")
        nodes = ranking.nodes[:count]
        nodes = nodes[
            (ranking.loads[:count] <= ceiling) & ~self._busy[nodes] & self._cpu_demand.clear_with(instance)[nodes]
        ]
        size = self._sizes[instance]
        source = int(layout.home[instance])
        for to in layout.within_rules(instance, nodes)[:DESTINATIONS_TRIED_MAX].tolist():
            if not layout.has_shared_room(instance, to):
                continue
            if not self._loads.suits_imbalance(source, to, size, self._min_gain) or layout.disturbs(instance, to):
                continue
            if self._strands is None or not self._strands(self._moves_with(instance, to)):
                return to, int(relief - self._loads.cost(to, size))
        return None

    def _moves_with(self, instance: int, to: int) -> Iterator[PlannedMove]:
        """Lazy, because a long plan outlasts the time for proofs."""
        destinations = dict(self.moves) | {instance: to}
        for moved, destination in destinations.items():
            yield self._layout.planned(moved, destination, "")

    def _ranking(self, instance: int) -> _Ranking:
        shape = self._layout.shape(instance)
        if shape in self._rankings:
            return self._rankings[shape]
        if len(self._rankings) >= RANKINGS_MAX:
            self._rankings.clear()
        size = self._sizes[instance]
        nodes = np.flatnonzero(self._layout.optional_destinations(instance, self._frame) & self._loads.counted)
        costs = self._loads.cost(nodes, size)
        order = np.lexsort((self._layout.copied_gb(instance, nodes), costs))
        ranking = _Ranking(nodes[order], costs[order], self._loads.after(nodes[order], size))
        members = self._members[shape]
        self._cheapest[members] = np.maximum(self._cheapest[members], costs.min(initial=BEYOND_ALL))
        self._lowest[members] = ranking.loads.min(initial=BEYOND_ALL)
        self._rankings[shape] = ranking
        return ranking

    def _move(self, instance: int, to: int) -> None:
        layout = self._layout
        source = layout.origin[instance]
        self.moves.append((instance, to))
        self._loads.move(source, to, self._sizes[instance])
        layout.move(instance, to)
        self._busy[source] = True
        self._busy[to] = True
        # On a nearly full shared storage, the stages must look at all its nodes again.
        if layout.copies_disk(instance, to):
            sharing = layout.sharing(to)
            self._spare_gb[sharing] -= max(layout.sizes[instance, 2], layout.arrival(instance)[1])
            self._busy[sharing] |= self._spare_gb[sharing] < self._largest_gb
