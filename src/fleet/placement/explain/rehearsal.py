"""The one check behind all advice: would the real request be admitted? (docs/adr/0050)

| the real request meets                | `rehearse` asks     |
|---------------------------------------|---------------------|
| the stages, and the guard of its node | a decision          |
| its quota, its claim and the cluster  | `Payer.denials`     |
| the proof of `SURVIVE=node`           | `Scenario.survival` |
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field, replace
from typing import NamedTuple, Self

import numpy as np

from fleet.model.capacity.payer import Bill, Denial, Payer
from fleet.model.capacity.resources import Amounts
from fleet.model.capacity.supply import totals_of
from fleet.model.request import PlacementRequest, Reason
from fleet.model.scheduling.decision import Decision
from fleet.placement import stocks
from fleet.placement.choice import best_node
from fleet.placement.explain.edits import Edit, updated
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.pipeline import decide_on
from fleet.placement.query import MOVES, PlacementQuery, avoiding
from fleet.placement.stages import failure_reserve


class Survival(NamedTuple):
    """What the proof of `SURVIVE=node` says about one node of a decision."""

    refusal: str | None = None
    is_late: bool = False  # the proof did not end, so another node cannot help
    warnings: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Scenario:
    """A request, and all that it would meet. Without a ledger, as in `fleet decide`, that is only the frame."""

    request: PlacementRequest
    frame: FleetColumns
    seed: int
    payer: Payer | None = None
    survival: Callable[[Decision, int], Survival] | None = None
    failing: frozenset[int] = frozenset()  # the ids of the nodes on which creates fail
    overhead_mb: int | None = None  # if the payer is not charged that of the cluster

    def after(self, edits: Iterable[Edit]) -> Self:
        request = self.request
        frame = self.frame
        payer = self.payer
        for edit in edits:
            request = updated(request, edit.fields)
            frame = edit.fleet(frame) if edit.fleet else frame
            payer = edit.payer(payer) if edit.payer and payer else payer
        return replace(self, request=request, frame=frame, payer=payer)

    def bill(self, at: int | None) -> Bill:
        """Return what the request costs on a node. Without a node, the overcommit that it loses is left out."""
        request = self.request
        frame = self.frame
        if request.reason in MOVES:
            return Bill(change=Amounts(), grows=True)
        query = PlacementQuery.of(request, frame)
        change = query.amounts if self.overhead_mb is None else request.amounts(self.overhead_mb)
        resources = query.added_resources
        is_resize = request.reason is Reason.RESIZE
        if is_resize:
            change = replace(change - frame.instances[request.instance or ""].amounts, instances=0)
            resources = totals_of(request.resource_needs)
            resources.subtract(totals_of(query.holdings))
        bill = Bill(change=change, resources=resources, grows=is_resize, root_pool=request.pool)
        if at is None:
            return replace(bill, reserve=failure_reserve.beside_claims(frame))
        if frame.unsized[at]:
            return replace(bill, is_in_totals=False)

        on_node_mb = int(stocks.lost_by(query, frame)[at])
        lost_mb = int(stocks.lost_memory(frame, request.resource_needs, query.holdings)[at])
        regained_mb = stocks.regained_mb(query, frame) if at == query.resize_home else 0
        bill = replace(bill, lost_mb=lost_mb, regained_mb=regained_mb)
        if frame.config.survive == "none":
            return bill
        reserve = failure_reserve.beside_claims(frame.with_lower_memory_limit(at, on_node_mb - regained_mb))
        if "memory_mb" in reserve:
            reserve["memory_mb"] += on_node_mb  # the payer subtracts the part that lasts
        return replace(bill, reserve=reserve)

    def denials(self, at: int | None) -> list[Denial]:
        return self.payer.denials(self.bill(at)) if self.payer else []


@dataclass(frozen=True, slots=True)
class Verdict:
    decision: Decision  # without the nodes that would strand an instance, unless all would
    at: int | None  # the node on which the payer was asked; None if the decision refuses
    denial: Denial | None = None
    survival: Survival = field(default_factory=Survival)

    @property
    def is_admitted(self) -> bool:
        return not self.decision.refused and self.denial is None and self.survival.refusal is None


def rehearse(scenario: Scenario, *, explain: bool = False) -> Verdict:
    """With `explain`, every stage reports on every node."""
    request = scenario.request
    frame = scenario.frame
    first = decide_on(request, frame, scenario.seed, explain=explain)
    if first.refused:
        return Verdict(first, None)
    vetoes: dict[str, Verdict] = {}
    decision = first
    while not decision.refused:
        best = best_node(decision, scenario.failing)
        at = _dearest(scenario, decision, best)
        if denials := scenario.denials(at):
            return Verdict(decision, at, denials[0])
        if scenario.survival is None or frame.config.survive == "none":
            return Verdict(decision, at)
        survival = scenario.survival(decision, best)
        if survival.refusal is None:
            return Verdict(decision, at, survival=survival)
        vetoed = Verdict(first, at, survival=survival)
        if survival.is_late or request.reason is Reason.FORK:
            return vetoed
        vetoes[frame.nodes.names[best]] = vetoed
        decision = decide_on(avoiding(request, frame, vetoes), frame, scenario.seed, explain=explain)
    return next(iter(vetoes.values()))


def _dearest(scenario: Scenario, decision: Decision, best: int) -> int:
    """Return the ranked node that costs the cluster most, because the real request draws its own order."""
    frame = scenario.frame
    lost_mb = stocks.lost_memory(frame, scenario.request.resource_needs)
    if not lost_mb.any() or best == PlacementQuery.of(scenario.request, frame).resize_home:
        return best
    ranked = decision.ranked_indices
    # A lower limit on the largest node takes nothing from the failure reserve.
    return int(ranked[np.lexsort((frame.limits[1, ranked], -lost_mb[ranked]))[0]])
