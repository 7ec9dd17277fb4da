"""Plans the moves that end the pressure on nodes. `cpu_demand.py` says how CPU is counted.

| pressure | the node's *excess*                                    | what a guest frees  |
|----------|--------------------------------------------------------|---------------------|
| memory   | what it lacks of its spare memory; at least one guest  | its resident memory |
| cpu      | its demand above the use at which pressure can begin   | its demand          |

A move's *relief* is the part of the excess that it removes. Each round takes one guest from each node: the one with
the most relief for each GiB that is copied. So a guest that is largely swapped out, and slow to move, comes last.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum
from typing import Final

import numpy as np

from fleet.model.nodes.pressure import ENDING_LEVEL, short_of_memory
from fleet.placement.columns import Indexes
from fleet.placement.moves.cpu_demand import IDLE_THREADS, CpuDemand, Reading
from fleet.placement.moves.layout import Layout, PlannedMove
from fleet.placement.moves.loads import Loads
from fleet.placement.moves.repairs import DESTINATIONS_TRIED_MAX
from fleet.placement.stages import failure_reserve

SETTLE_SECONDS: Final = 75  # rates are means over about a minute
CHECK_SECONDS: Final = 30  # between two automatic plans
AUTOMATIC_MOVES_MAX: Final = 8
SPARE_MEMORY: Final = 0.05  # of a node's memory, beyond its reservation
AMPLE_MEMORY: Final = 0.25  # with so much available, stalls have another cause, and moves would only empty the node
WORTHWHILE: Final = 0.1  # of the excess. Each move costs minutes, so guests that free less come last.
REMEMBERED_SECONDS: Final = 7 * 86_400
LONG_REST_FACTOR: Final = 24  # with the default rest of an hour, no guest moves more than twice a day


class Obstacle(Enum):
    """Why no move helps a node, in the order of the checks."""

    NOT_SCHEDULABLE = "it is not schedulable, or cannot migrate guests; see `fleet node show`"
    SETTLING = "a guest is leaving or has just left, and its figures do not show that yet"
    EASING = "its latest figures need no move, so the pressure should end by itself"
    AMPLE_MEMORY = "it stalls although it has ample memory; look for a process at its memory limit, or a full NUMA cell"
    NO_FIGURES = "it reports no figures of its guests; see `fleet node check`"
    NO_RIVALS = "its guests do not compete with each other; look for other processes, or a guest that is too large"
    MUST_STAY = "the guests whose move would help must stay"
    NO_ROOM = "no other node can take a guest whose move would help; add a node, or free capacity"
    NOT_CLEAR = "each node with room would come close to pressure itself, or reports no load; add a node"
    RULES = "each move that would help breaks a rule or lowers an affinity; relax one, or add a node"
    RESERVE = "no move that would help is proven to keep the failure reserve; add a node"

    @property
    def code(self) -> str:
        return self.name.lower()


@dataclass(frozen=True, slots=True)
class ReliefPlan:
    moves: list[PlannedMove]
    obstacles: dict[str, Obstacle]  # by the name of each node that the moves leave under pressure


def rest_seconds(moves: int, first_rest_seconds: int) -> int:
    """Return how long a guest stays after the last of its `moves` within REMEMBERED_SECONDS."""
    return first_rest_seconds * max(1, LONG_REST_FACTOR * (moves - 1))


class ReliefPlanner:
    """`strands` says whether some moves together leave a guest without a restart after the loss of its node."""

    def __init__(
        self,
        layout: Layout,
        readings: Mapping[str, Reading],
        strands: Callable[[Sequence[PlannedMove]], bool] = lambda moves: False,
    ) -> None:
        self._layout = layout
        self._strands = strands
        self._cpu_demand = CpuDemand(layout, readings, is_cautious=True)
        self._schedulable = Loads(layout).counted
        self._moves: list[PlannedMove] = []
        self._relieved: set[int] = set()  # the nodes that have given up a guest
        frame = layout.start
        self._spare_mb = frame.measured_memory - SPARE_MEMORY * frame.offered_memory
        self._has_ample_memory = self._spare_mb > (AMPLE_MEMORY - SPARE_MEMORY) * frame.offered_memory
        self._resident_mb = np.array([load.memory_mb or 0 for load in self._cpu_demand.guest_loads])
        loads = [reading.load for reading in self._cpu_demand.readings]
        self._lacks_memory = np.array(
            [bool(short_of_memory(load, frame.config, ENDING_LEVEL)) for load in loads], dtype=np.bool_
        )

    def plan(self, *, max_moves: int, rounds: int, without: Collection[str] = ()) -> ReliefPlan:
        """Apply moves to the layout, `without` some nodes. The most overloaded node chooses first."""
        nodes = np.flatnonzero([name not in without for name in self._layout.nodes.names])
        sources = sorted(nodes[self._cpu_demand.pressed[nodes]].tolist(), key=self._percent, reverse=True)
        obstacles: dict[str, Obstacle] = {}
        for _ in range(rounds):
            for source in sources.copy():
                if len(self._moves) >= max_moves:
                    return ReliefPlan(self._moves, obstacles)
                obstacle = self.relieve(source, np.flatnonzero(self._layout.movable), nodes)
                if obstacle is None:
                    continue
                sources.remove(source)
                has_ended = source in self._relieved and obstacle in {Obstacle.EASING, Obstacle.NO_RIVALS}
                if not has_ended:
                    obstacles[self._layout.nodes.names[source]] = obstacle
        return ReliefPlan(self._moves, obstacles)

    def relieve(self, source: int, movable: Indexes, destinations: Indexes) -> Obstacle | None:
        """Move the best guest of the node, or return what stopped the one that came furthest."""
        layout = self._layout
        cpu_demand = self._cpu_demand
        reading = cpu_demand.readings[source]
        if not self._schedulable[source]:
            return Obstacle.NOT_SCHEDULABLE
        if reading.is_settling or source in layout.home[layout.migrating]:
            return Obstacle.SETTLING
        guests = np.flatnonzero(layout.home == source)
        if self._needs_memory(source):
            guests = guests[self._resident_mb[guests] > 0]
            freed = self._resident_mb[guests]
            # No figure says how much a node lacks that swaps although it has memory available.
            excess = -self._spare_mb[source] if self._spare_mb[source] < 0 else freed.max(initial=0)
        else:
            excess = cpu_demand.of_nodes[source] - cpu_demand.busy_from[source]
            if "cpu" not in reading.pressure or excess <= 0:
                is_unexplained = self._stalls(source) and self._has_ample_memory[source]
                return Obstacle.AMPLE_MEMORY if is_unexplained else Obstacle.EASING
            guests = guests[cpu_demand.of_guests[guests] >= IDLE_THREADS]
            if len(guests) < 2:
                return Obstacle.NO_RIVALS
            guests = guests[[cpu_demand.guest_loads[guest].cpu_use is not None for guest in guests]]
            freed = cpu_demand.of_guests[guests]
        if not len(guests):
            return Obstacle.NO_FIGURES

        relief = np.minimum(freed, excess)
        copied_gb = np.array(
            [layout.residents[guest].request.memory_mb / 1024 + layout.local_gb(guest) for guest in guests.tolist()]
        )
        guests = guests[np.lexsort((-relief / copied_gb, relief < WORTHWHILE * excess))]
        obstacles = [Obstacle.MUST_STAY]
        for guest in guests[np.isin(guests, movable)].tolist():
            obstacle = self._move_to_one_of(guest, destinations[destinations != source])
            if obstacle is None:
                return None
            obstacles.append(obstacle)
        return max(obstacles, key=list(Obstacle).index)

    def _stalls(self, at: int) -> bool:
        return "memory" in self._cpu_demand.readings[at].pressure and bool(self._lacks_memory[at])

    def _needs_memory(self, at: int) -> bool:
        if not self._stalls(at) or self._has_ample_memory[at]:
            return False
        return at not in self._relieved or bool(self._spare_mb[at] < 0)

    def _move_to_one_of(self, instance: int, nodes: Indexes) -> Obstacle | None:
        layout = self._layout
        cpu_demand = self._cpu_demand
        nodes = nodes[(layout.optional_destinations(instance, layout.frame) & self._schedulable)[nodes]]
        if not len(nodes):
            return Obstacle.NO_ROOM
        memory_mb = layout.residents[instance].record.amounts.memory_mb  # all of it: swapped pages arrive as memory
        is_clear = cpu_demand.clear_with(instance) & ~self._lacks_memory & (self._spare_mb >= memory_mb)
        nodes = nodes[is_clear[nodes]]
        if not len(nodes):
            return Obstacle.NOT_CLEAR
        nodes = layout.within_rules(instance, nodes)
        shares = (cpu_demand.of_nodes[nodes] + cpu_demand.of_guests[instance]) / cpu_demand.capacity[nodes]
        source = layout.origin[instance]
        fullness = -self._spare_mb[nodes] if self._needs_memory(source) else shares
        order = np.lexsort((fullness, layout.copied_gb(instance, nodes)))
        obstacle = Obstacle.RULES
        for to in nodes[order[:DESTINATIONS_TRIED_MAX]].tolist():
            if layout.disturbs(instance, to):
                continue
            move = layout.planned(instance, to, self._figures(instance, to))
            layout.move(instance, to)
            if not self._keeps_reserve(move):
                layout.undo(instance)
                obstacle = Obstacle.RESERVE
                continue
            cpu_demand.recount()
            self._spare_mb[source] += self._resident_mb[instance]
            self._spare_mb[to] -= memory_mb
            self._relieved.add(source)
            self._moves.append(move)
            return None
        return obstacle

    def _keeps_reserve(self, move: PlannedMove) -> bool:
        layout = self._layout
        if layout.start.config.survive == "none":
            return True
        before = failure_reserve.headroom(layout.start)
        after = failure_reserve.headroom(layout.frame)
        if any(left < min(0, before.get(name, 0)) for name, left in after.items()):
            return False
        return not self._strands([*self._moves, move])

    def _percent(self, at: int, added: float = 0.0) -> float:
        return float(100 * (self._cpu_demand.of_nodes[at] + added) / (self._cpu_demand.capacity[at] or 1))

    def _figures(self, instance: int, to: int) -> str:
        """Describe a move that is not made yet."""
        layout = self._layout
        names = layout.nodes.names
        source = layout.origin[instance]
        size_mb = layout.residents[instance].request.memory_mb
        copied = f"copies {size_mb / 1024 + layout.copied_gb(instance, np.array([to]))[0]:.1f} GiB"
        if self._needs_memory(source):
            frees = f"frees {self._resident_mb[instance]} MiB on {names[source]}, which is short of memory"
            return f"{frees}; {names[to]} has {self._spare_mb[to]:.0f} MiB to spare; {copied}"
        demand = self._cpu_demand.of_guests[instance]
        gets = f"gets {self._cpu_demand.guest_loads[instance].cpu_use:.1f} of the {demand:.1f} threads that it wants"
        falls = f"{names[source]} falls from {self._percent(source):.0f} % to {self._percent(source, -demand):.0f} %"
        rises = f"{names[to]} rises from {self._percent(to):.0f} % to {self._percent(to, demand):.0f} %"
        return f"{gets}; {falls} of its CPU, {rises}; {copied}"
