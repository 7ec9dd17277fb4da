"""The order in which ranked nodes are tried under contention. The service and the simulation share it.

There are at most `ROUNDS_MAX` rounds, each on a fresh view. A round tries each node once. Nodes that were only
over their load target are then tried with the demand guard waived. The last round waits for one locked node.
Nodes under pressure are tried only when all others have refused, and on a fresh view unless the deadline has passed.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

import numpy as np

from fleet.model.capacity.admission import PAYER_STAGES, AdmissionOutcome, Busy, Refused, RuleBroken, Stage
from fleet.placement.columns import Indexes

ROUNDS_MAX: Final = 3
DEADLINE_SECONDS: Final = 0.4  # for all tries, counted from the first decision
TRIES_MIN: Final = 8  # even after the deadline, which a process that is short of CPU reaches without any contention
BACKOFF_SECONDS: Final = 0.02  # longest pause before the second round; doubles for the third
LOCK_PROBES_MAX: Final = 16  # tries per round that may find a locked row or a broken rule
CAPACITY_REFUSALS_MAX: Final = 32  # per round; the last round has no limit
FINAL_WAIT_SECONDS: Final = 0.15  # for one random locked node at the end of the last round
NO_NODES: Final[Indexes] = np.empty(0, dtype=np.intp)


# Returns `count` random numbers from 0 to 1. The other arguments name the draw, so that a simulation can repeat it.
Draw = Callable[..., Sequence[float]]


@dataclass(frozen=True, slots=True)
class Try:
    """Try one node. `waived` skips the demand guard; `wait` waits for a locked row."""

    index: int
    waived: bool = False
    wait: bool = False


@dataclass(frozen=True, slots=True)
class Refresh:
    """Sleep for a random part of `pause_seconds`, then decide again on a fresh view."""

    pause_seconds: float


class Walk:
    """Call `rank`, then iterate over `steps`. Answer each `Try` with `tried` and each `Refresh` with `rank`."""

    def __init__(
        self, *, late: Callable[[], bool], draw: Draw, only_here: bool = False, window: int | None = None
    ) -> None:
        """`late` reports that the deadline has passed. With `only_here`, an ineligible node ends the iteration.

        `window` is the strategy's `shuffle_window`.
        """
        self._window = window
        self._late = late
        self._draw = draw
        self._only_here = only_here
        self._round = 0
        self._ended = False
        self.ended_by: Refused | None = None

    def rank(self, nodes: Indexes, over_demand: Indexes, pressed: Indexes = NO_NODES) -> None:
        """Begin a round with the ranked nodes, those over their load target, and those under pressure."""
        self._nodes = nodes
        self._left_out = over_demand
        self._pressed = pressed
        self._probes = 0
        self.ineligible = 0
        self._outdated = False
        self.refused: dict[int, Refused] = {}
        self.busy: set[int] = set()
        self.broken: set[int] = set()
        self._demand_only: list[int] = []
        self._has_untried = False

    def tried(self, index: int, outcome: AdmissionOutcome) -> None:
        self.busy.discard(index)
        if isinstance(outcome, Busy):
            self._probes += 1
            self.busy.add(index)
        elif isinstance(outcome, RuleBroken):
            self._probes += 1
            self.broken.add(index)
        elif not isinstance(outcome, Refused):
            self._ended = True
        elif outcome.failing_stage in PAYER_STAGES or (outcome.ineligible and self._only_here):
            self._ended = True
            self.ended_by = outcome  # no other node can help
        elif outcome.failing_stage is Stage.RESERVE and self._only_here:
            self._ended = True
            self.ended_by = outcome
        elif outcome.failing_stage is Stage.RESERVE:
            self._outdated = True  # the reserve is cluster-wide, so the rest of this ranking would be refused too
        elif outcome.ineligible:
            self.ineligible += 1
        elif outcome.demand_only:
            self._demand_only.append(index)  # not a capacity refusal: it is tried again with the waiver
        else:
            self.refused[index] = outcome
            if index in self._demand_only:
                self._demand_only.remove(index)

    def steps(self) -> Iterator[Try | Refresh]:
        for number in range(ROUNDS_MAX):
            self._round = number
            yield from self._one_round()
            if self._ended:
                return
            if self._is_last or self.fleet_is_full or self._late():
                break
            yield Refresh(BACKOFF_SECONDS * 2**self._round)
        # Load alone never fails a placement, so one such node is tried even after the deadline.
        over_target = [*self._demand_only, *self._left_out[:1]]
        if over_target:
            yield Try(int(over_target[0]), waived=True, wait=True)
        elif self._only_pressed_remain:
            yield Try(int(self._pressed[0]), waived=True, wait=True)

    @property
    def fleet_is_full(self) -> bool:
        """Whether the fleet is full: every node refused for capacity, on a fresh view and before the deadline."""
        cut_short = not self._is_last and len(self.refused) >= CAPACITY_REFUSALS_MAX
        unproven = self.busy or self.broken or self.ineligible or self._demand_only or cut_short or self._outdated
        return self._round > 0 and bool(self.refused) and not unproven and not self._late()

    @property
    def _is_last(self) -> bool:
        return self._round == ROUNDS_MAX - 1

    @property
    def _only_pressed_remain(self) -> bool:
        """A node that is locked, or that was not tried, may still fit."""
        others_may_fit = self.busy or self._demand_only or len(self._left_out) or self._has_untried
        return len(self._pressed) > 0 and not others_may_fit and not self._ended

    def _one_round(self) -> Iterator[Try]:
        yield from self._try_nodes(self._nodes, waived=False)
        if self._ended or (self._is_last and self._late()):
            return
        over_target = np.concatenate([self._left_out, np.array(self._demand_only, dtype=np.intp)])
        if len(over_target) and not self._limit_reached():
            self._left_out = over_target[:0]
            self._demand_only = []
            yield from self._try_nodes(over_target, waived=True)
        # The first view may lack a calm node that fits, or rule it out for a preference.
        if self._round > 0 and self._only_pressed_remain and not self._limit_reached():
            pressed = self._pressed
            self._pressed = NO_NODES
            yield from self._try_nodes(pressed, waived=True)
        if self._is_last and self.busy and not self._late() and not self._ended:
            (draw,) = self._draw(1, "wait")
            yield Try(sorted(self.busy)[_below(len(self.busy), draw)], wait=True)

    def _try_nodes(self, nodes: Indexes, *, waived: bool) -> Iterator[Try]:
        """Try the nodes in order. After the first contention, shuffle as many of the rest as can still be tried.

        The first node is tried even after the deadline, so that no decision is made in vain.
        """
        probes_before = self._probes
        shuffled = False
        while len(nodes):
            yield Try(int(nodes[0]), waived)
            if self._ended:
                return
            nodes = nodes[1:]
            if self._probes > probes_before and not shuffled:
                shuffled = True
                nodes = nodes.copy()
                count = min(len(nodes), LOCK_PROBES_MAX + CAPACITY_REFUSALS_MAX)
                for position, draw in enumerate(self._draw(count, "shuffle", self._round, waived)):
                    rest = len(nodes) - position
                    other = position + _below(min(rest, self._window or rest), draw)
                    nodes[position], nodes[other] = nodes[other], nodes[position]
            if self._limit_reached():
                self._has_untried |= len(nodes) > 0
                return

    def _limit_reached(self) -> bool:
        if self._probes >= LOCK_PROBES_MAX or self._outdated or self._late():
            return True
        return not self._is_last and len(self.refused) >= CAPACITY_REFUSALS_MAX


def _below(bound: int, draw: float) -> int:
    return min(bound - 1, int(draw * bound))
