"""Finds moves after which a broken constraint holds again. No such move breaks another one.

Three ways are tried in order: the instance moves; the neighbours that it must avoid leave; a neighbour that it needs
comes to its node. The last two matter if the instance is pinned or has GPUs.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

import numpy as np

from fleet.placement.columns import Indexes, Mask
from fleet.placement.moves.layout import Layout
from fleet.placement.moves.loads import Loads

DESTINATIONS_TRIED_MAX: Final = 16  # per instance, among those that pass the stages and its own rules
NEIGHBOURS_TRIED_MAX: Final = 16


@dataclass(frozen=True, slots=True)
class Repair:
    instance: int  # whose constraint it is
    constraint: str
    moves: list[tuple[int, int]]  # instance and destination


class Repairer:
    def __init__(self, layout: Layout, loads: Loads, pressed: Mask) -> None:
        self._layout = layout
        self._loads = loads
        self._pressed = pressed  # these nodes are the last resort, and none for a rule that is only preferred

    def repair(self, instance: int, moves_max: int) -> Repair | None:
        """Apply moves that repair at least one constraint of the instance, or change nothing and return None."""
        layout = self._layout
        broken = layout.broken(instance)
        if not broken:
            return None
        is_hard = bool(layout.broken(instance, with_rules=layout.start.config.enforces_rules))
        usable = self._loads.counted if is_hard else self._loads.counted & ~self._pressed
        ways: tuple[Callable[[int, Mask], list[tuple[int, int]]], ...] = (self._leave, self._send_away, self._fetch)
        for way in ways:
            moves = way(instance, usable)
            still_broken = layout.broken(instance) if moves else broken
            repaired = [constraint for constraint in broken if constraint not in still_broken]
            if repaired and len(moves) <= moves_max:
                return Repair(instance, repaired[0], moves)
            for moved, _ in reversed(moves):
                self._undo(moved)
        return None

    def _leave(self, instance: int, usable: Mask) -> list[tuple[int, int]]:
        return self._move_to_one_of(instance, np.flatnonzero(usable))

    def _send_away(self, instance: int, usable: Mask) -> list[tuple[int, int]]:
        layout = self._layout
        intruders = layout.intruders(instance)
        if len(intruders) > NEIGHBOURS_TRIED_MAX:
            return []
        moves = []
        for intruder, reach in intruders.items():
            moves += self._move_to_one_of(intruder, np.flatnonzero(usable & ~reach))
        return moves

    def _fetch(self, instance: int, usable: Mask) -> list[tuple[int, int]]:
        layout = self._layout
        home = layout.home[instance : instance + 1].copy()
        if not usable[home].all():
            return []
        broken = set(layout.broken(instance))
        neighbours = sorted(layout.neighbours(layout.residents[instance].request) - {instance})
        for neighbour in [neighbour for neighbour in neighbours if layout.movable[neighbour]][:NEIGHBOURS_TRIED_MAX]:
            moves = self._move_to_one_of(neighbour, home)
            if moves and broken - set(layout.broken(instance)):
                return moves
            if moves:
                self._undo(neighbour)
        return []

    def _move_to_one_of(self, instance: int, nodes: Indexes) -> list[tuple[int, int]]:
        """Move the instance to the allowed node with its best affinity score, and then the best for the balance."""
        layout = self._layout
        source = layout.origin[instance]
        if not layout.movable[instance] or not self._loads.counted[source]:
            return []
        size = layout.sizes[instance, :2]
        nodes = nodes[layout.fitting(instance, layout.frame)[nodes] & (nodes != source)]
        nodes, affinity = layout.scored_within_rules(instance, nodes)
        order = np.lexsort(
            (layout.copied_gb(instance, nodes), self._loads.cost(nodes, size), -affinity, self._pressed[nodes])
        )
        for to in nodes[order[:DESTINATIONS_TRIED_MAX]].tolist():
            if not layout.disturbs(instance, to):
                layout.move(instance, to)
                self._loads.move(source, to, size)
                return [(instance, to)]
        return []

    def _undo(self, instance: int) -> None:
        layout = self._layout
        self._loads.move(int(layout.home[instance]), layout.origin[instance], layout.sizes[instance, :2])
        layout.undo(instance)
