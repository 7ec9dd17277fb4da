"""The masks that the stages produced for a decision. Reasons and figures are computed from them on demand."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import reduce
from typing import Any

import numpy as np

from fleet.model.capacity.resources import CELL_MEMORY, CLUSTER_DIMENSIONS, CORES, LOCKED_MEMORY
from fleet.model.scheduling.decision import Decision, StageResult
from fleet.placement.columns import Indexes, Mask
from fleet.placement.explain import cells, explanation
from fleet.placement.explain.ruled_out import ruled_out
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.query import PlacementQuery
from fleet.placement.stage import DropReason, Drops, Filter, NamedStage, Ordering, all_stages
from fleet.placement.stages import resources


@dataclass(slots=True)
class StageStep:
    """One stage's result. It reports on the nodes in `scope`: those in `before`, or all in an explanation."""

    stage: NamedStage
    before: Mask
    drops: Drops
    after: Mask
    scope: Mask
    overridden: bool = False

    def split(self, among: Mask) -> list[tuple[DropReason, Mask]]:
        """Return for each reason the nodes of `among` that it drops; a node counts for its first reason only."""
        if self.overridden:
            return []
        left = among
        found = []
        for reason, mask in self.drops:
            hit = left & mask
            if np.count_nonzero(hit):
                left = left & ~mask
                found.append((reason, hit))
        return found

    def reason_at(self, at: int) -> DropReason:
        return next(reason for reason, mask in self.drops if mask[at])

    def dropped(self) -> Mask:
        return reduce(np.logical_or, (mask for _, mask in self.split(self.scope)), np.zeros_like(self.scope))


class DecisionTrace:
    """Implements `model.decision.Evidence`. The pipeline adds the ordering or the text of the refusal."""

    def __init__(self, query: PlacementQuery, frame: FleetColumns, steps: Sequence[StageStep]) -> None:
        self.query = query
        self.frame = frame
        self.steps = steps
        self.ordering: Ordering | None = None
        self.refusal_text = ("", "")  # before and after the counts in the summary
        self._masks: dict[str, dict[str, Mask]] | None = None

    @property
    def names(self) -> Sequence[str]:
        return self.frame.nodes.names

    def stages(self) -> tuple[StageResult, ...]:
        return tuple(self._result(step) for step in self.steps)

    def _result(self, step: StageStep) -> StageResult:
        def reason_of(at: int) -> Mapping[str, Any]:
            return {"reason": step.reason_at(at).code, **step.stage.stage.figures(self.query, self.frame, at)}

        stage = step.stage.stage
        flags = stage.flags(self.query, self.frame) if isinstance(stage, Filter) else {}
        flagged = {name: np.flatnonzero(mask & step.after) for name, mask in flags.items() if (mask & step.after).any()}
        kept = np.flatnonzero(step.after)
        dropped = np.flatnonzero(step.dropped())
        return StageResult(step.stage.name, kept, dropped, self.names, reason_of, step.overridden, flagged)

    def counts(self) -> Mapping[str, Mapping[str, int]]:
        return {
            stage: {reason: int(np.count_nonzero(mask)) for reason, mask in reasons.items()}
            for stage, reasons in self.masks().items()
        }

    def short_resources(self) -> tuple[str, ...]:
        reasons = self.masks().get("resources")
        if not reasons:
            return ()
        dropped = reduce(np.logical_or, reasons.values())
        short = cells.short(self.query, self.frame)
        # The nodes without any cores or pages lack all needs, which would hide the one that the others lack.
        if any(need.local for need in short):
            lack_hardware = (resources.UNDECLARED.code, resources.OTHER_CORES.code)
            others = [nodes for reason, nodes in reasons.items() if reason not in lack_hardware]
            dropped = reduce(np.logical_or, others or [dropped])
        names = [need.resource for need, nodes in short.items() if (dropped & nodes).any()]
        if resources.TOO_LITTLE.code not in reasons and CORES in names:  # these two are declared with the cores
            return tuple(name for name in names if name not in {CELL_MEMORY, LOCKED_MEMORY})
        return tuple(names)

    def masks(self) -> Mapping[str, Mapping[str, Mask]]:
        if self._masks is None:
            self._masks = {
                step.stage.name: {reason.code: mask for reason, mask in split}
                for step in self.steps
                if step.drops and (split := step.split(step.before))
            }
        return self._masks

    def ordered_by(self, at: int) -> Mapping[str, Any]:
        return {} if self.ordering is None else self.ordering.figures(at)

    def steps_by_name(self) -> Mapping[str, StageStep]:
        return {step.stage.name: step for step in self.steps}

    def refused_on_capacity(self) -> Mask:
        """Return the nodes that reached the capacity stages, except those whose limit is 0 for lack of a figure."""
        steps = [step for step in self.steps if isinstance(step.stage.stage, Filter) and step.stage.stage.capacity]
        if not steps:
            return np.zeros(len(self.frame), dtype=np.bool_)
        offers_nothing = (self.frame.limits[: len(CLUSTER_DIMENSIONS)] == 0).any(axis=0)
        found = steps[0].before
        for step in steps:
            for reason, mask in step.split(step.before):
                if reason.code.startswith("unknown_"):
                    found = found & ~(mask & offers_nothing)
        return found

    def warnings(self) -> tuple[str, ...]:
        filters = [item.stage for item in all_stages() if isinstance(item.stage, Filter)]
        return tuple(sentence for stage in filters for sentence in stage.warnings(self.query, self.frame))

    def overridden(self) -> tuple[str, ...]:
        return tuple(step.stage.name for step in self.steps if step.overridden)

    def summary(self, decision: Decision) -> str:
        if not decision.refused:
            return self._ranking_summary(decision, decision.ranked_indices, decision.ranked_indices[0])
        before, after = self.refusal_text
        if self.query.must_stay and decision.counts:
            why = explanation.reasons_of_one_node(explanation.of_own_node(decision.counts), decision.short_resources)
            own = f"the instance stays on its node {self.names[self.query.resize_home]}, where it does not fit: {why}"
            return "; ".join(filter(None, (before, own, after)))
        drops = explanation.refusal_counts(decision.counts, decision.short_resources)
        counts = f"0 of {decision.node_count} nodes fit: {drops}" if drops else ""
        return "; ".join(filter(None, (before, counts, explanation.other_kind(self.query, self.frame), after)))

    def placed_summary(self, decision: Decision, at: int, simulated: Indexes | None = None, taken: int = 0) -> str:
        """Return the summary of a placement on node `at`, which need not be the first of the ranking.

        The `simulated` nodes are ranked, but were left out. Other creates have `taken` that many of the better ones.
        """
        ranked = decision.ranked_indices
        if simulated is not None:
            return self._ranking_summary(decision, ranked[~np.isin(ranked, simulated)], at, taken)
        return decision.summary if at == ranked[0] else self._ranking_summary(decision, ranked, at, taken)

    def _ranking_summary(self, decision: Decision, ranked: Indexes, at: int, taken: int = 0) -> str:
        node = self.names[at]
        if self.query.is_fork:
            return f"{node} has the source instance: a fork goes there and skips all stages"
        if self.query.is_pinned:
            return f"{node} is the requested node, and it fits"
        if self.query.must_stay:
            return f"{node} is the instance's node, and it has room"
        assert self.ordering is not None
        others = ruled_out(decision.counts, simulated=len(self.ordering.ranked) - len(ranked))
        if decision.node_count == 1:
            choice = "is the only node, and it fits"
        elif len(ranked) == 1:
            choice = f"is the only one of {decision.node_count} nodes that fits{others}"
        elif at == self.query.resize_home:
            choice = f"has room for the new size, so the instance stays there; {len(ranked)} nodes fit{others}"
        elif at == ranked[0]:
            choice = f"is the first choice of the {len(ranked)} nodes that fit{others}"
        else:
            rank = np.argmax(ranked == at) + 1
            what_happened = "went to concurrent creates" if rank == taken + 1 else "were passed over"
            choice = f"is choice {rank} of the {len(ranked)} nodes that fit{others}; the earlier ones {what_happened}"
        note = self.ordering.note(int(np.argmax(self.ordering.ranked == at)))
        return f"{node} {choice}; strategy {decision.strategy}: {note}"

    def remedy(self, decision: Decision) -> str:
        return explanation.remedy(decision, self.query, self.frame, self.refused_on_capacity)
