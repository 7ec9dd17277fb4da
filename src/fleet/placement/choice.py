"""The order in which the nodes of a decision are tried. Real placements, dry runs and plans all choose here."""

from collections.abc import Collection
from dataclasses import dataclass, replace
from typing import Final

import numpy as np

from fleet.model.request import Reason
from fleet.model.scheduling.decision import Decision
from fleet.model.scheduling.walk_outcome import WalkOutcome
from fleet.placement.columns import Indexes, Ints, Mask
from fleet.placement.trace import DecisionTrace

TAKEN_WEIGHT_MAX: Final = 1 / 8  # of the best band


@dataclass(frozen=True, slots=True)
class Choice:
    nodes: Indexes  # within their load target, the best first
    over_demand: Indexes  # tried only if all of `nodes` refuse
    pressed: Indexes  # under pressure: tried only if all others refuse
    passed_over: dict[WalkOutcome, Indexes]  # why nodes were left out, or left for last

    @property
    def best(self) -> int | None:
        for nodes in (self.nodes, self.over_demand, self.pressed):
            if len(nodes):
                return int(nodes[0])
        return None

    def after_taken(self, count: int) -> "Choice":
        """Leave out the best nodes, which other creates have taken."""
        if count == 0:
            return self
        passed_over = {**self.passed_over, WalkOutcome.TAKEN: self.nodes[:count]}
        return replace(self, nodes=self.nodes[count:], passed_over=passed_over)


def choose(
    decision: Decision, *, failing: Collection[int] = (), excluded: Collection[int] = (), tiers: Ints | None = None
) -> Choice:
    """`failing` are the ids of the nodes on which creates fail; `excluded` are those that must not be chosen.

    `tiers` has a number for each node, and the lowest comes first. It overrides only the order of the strategy.
    """
    trace = decision.evidence
    assert isinstance(trace, DecisionTrace)
    request = trace.query.request
    node_index = trace.frame.nodes
    ranked = decision.ranked_indices
    over = decision.over_demand  # a mask over `ranked`
    passed_over: dict[WalkOutcome, Indexes] = {}

    def among(node_ids: Collection[int]) -> Mask:
        return np.isin(ranked, [node_index.by_id.get(node_id, -1) for node_id in node_ids])

    if tiers is not None:
        order = np.argsort(tiers[ranked], kind="stable")
        ranked = ranked[order]
        over = over[order]
    if excluded:
        allowed = ~among(excluded)
        ranked = ranked[allowed]
        over = over[allowed]
    if len(ranked) and ranked[0] == trace.query.resize_home:
        ranked = ranked[:1]
        over = over[:1]  # load or a locked row is no reason to migrate a resize that fits
    no_worker = node_index.awaiting_worker
    if no_worker is not None and request.reason is Reason.CREATE and not request.external:
        served = ~no_worker[ranked]
        if served.any() and not served.all():
            passed_over[WalkOutcome.NO_WORKER] = ranked[~served]
            ranked = ranked[served]
            over = over[served]
    has_system = request.image_needs or request.stopped  # an import is explained before its disks are uploaded
    if request.reason is Reason.CREATE and has_system and not request.external and node_index.offers:
        simulated = node_index.simulated[ranked]  # they would not boot the image
        if simulated.any() and not simulated.all():
            passed_over[WalkOutcome.SIMULATED] = ranked[simulated]
            ranked = ranked[~simulated]
            over = over[~simulated]
    if failing and request.reason is not Reason.RESIZE:
        fails = among(failing)
        if fails.any() and not fails.all():
            passed_over[WalkOutcome.FAILING] = ranked[fails]
            order = np.argsort(fails, kind="stable")
            ranked = ranked[order]
            over = over[order]
    pressed = ranked[:0]
    under_pressure = node_index.pressed
    if under_pressure is not None:
        # A node on which creates fail is no better than a pressed one, so it stays behind those.
        is_last = under_pressure[ranked] | np.isin(ranked, passed_over.get(WalkOutcome.FAILING, ()))
        if under_pressure[ranked].any() and not is_last.all():
            passed_over[WalkOutcome.PRESSED] = ranked[under_pressure[ranked]]
            pressed = ranked[is_last]
            ranked = ranked[~is_last]
            over = over[~is_last]
    if over.any():
        passed_over[WalkOutcome.OVER_TARGET] = ranked[over]
    return Choice(nodes=ranked[~over], over_demand=ranked[over], pressed=pressed, passed_over=passed_over)


def takeable(decision: Decision, choice: Choice) -> int:
    """Return how many of the best nodes others may take, so that the next one is still as good as a new draw.

    A new draw would choose one of the taken nodes again with a chance of at most `TAKEN_WEIGHT_MAX`. Otherwise it
    would choose as this one has. So the next node is never in a worse band, failing, or over its load target.
    """
    trace = decision.evidence
    assert isinstance(trace, DecisionTrace)
    ordering = trace.ordering
    if ordering is None or ordering.bands is None:
        return 0
    is_sound = trace.frame.mask(choice.nodes)
    if WalkOutcome.FAILING in choice.passed_over:
        is_sound[choice.passed_over[WalkOutcome.FAILING]] = False
    places = np.flatnonzero(is_sound[ordering.ranked])
    if len(places) == 0:
        return 0
    bands = ordering.bands[places]
    summed = np.cumsum(ordering.weights[places[bands == bands[0]]])
    return int(np.searchsorted(summed, TAKEN_WEIGHT_MAX * summed[-1], side="right"))


def as_tried(decision: Decision, failing: Collection[int] = ()) -> Decision:
    """Return a dry run's decision with its nodes in the order in which a real placement would try them.

    Nodes that fit but would not be tried come last, and simulated ones are left out if a real create would do so.
    """
    if decision.refused:
        return decision
    choice = choose(decision, failing=failing)
    ranked = decision.ranked_indices
    tried = np.concatenate((choice.nodes, choice.over_demand, choice.pressed))
    is_untried = ~np.isin(ranked, tried) & ~np.isin(ranked, choice.passed_over.get(WalkOutcome.SIMULATED, ()))
    rank_of = np.zeros(decision.node_count, dtype=np.intp)
    rank_of[ranked] = np.arange(len(ranked))
    order = rank_of[np.concatenate((tried, ranked[is_untried]))]
    return replace(
        decision,
        ranked_indices=ranked[order],
        ranked_weights=decision.ranked_weights[order],
        over_demand=decision.over_demand[order],
    )


def best_node(decision: Decision, failing: Collection[int] = (), tiers: Ints | None = None) -> int:
    """Return the index of the node that a placement would try first. The decision must not be a refusal."""
    best = choose(decision, failing=failing, tiers=tiers).best
    assert best is not None
    return best
