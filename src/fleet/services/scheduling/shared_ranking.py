"""Creates of a batch share one ranking, and each takes the best node that no earlier one has taken (docs/adr/0019).

They have the same view and seed. That view lacks the charges of the earlier creates, but it is exact for a node that
none of them has taken. A stored decision replays like any other, and its walk says how many nodes were taken.

| the create                                       | its decision                                           |
|--------------------------------------------------|--------------------------------------------------------|
| has neighbours, or a field beyond `PLAIN_FIELDS` | is its own, and sees the charges of the earlier ones   |
| is the first, or too many of its nodes are taken | likewise, and begins a new ranking                     |
| differs from an earlier one only in its name     | is that one's                                          |
| any other                                        | runs the stages, and takes the order of the first      |
"""

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from operator import attrgetter
from typing import Any, Final, NamedTuple

from fleet.ledger.plan import AddCharge
from fleet.model.instances.request_traits import Ranking
from fleet.model.request import PlacementRequest, fields_with
from fleet.placement.choice import choose, takeable
from fleet.placement.pipeline import decide_on
from fleet.services.base.context import Context
from fleet.services.base.view_cache import DecisionView
from fleet.services.scheduling.decided import Applicant, Decided, decide

# Hardware and custom resources belong to one node; `_has_shared_room` covers pools.
PLAIN_FIELDS: Final = fields_with(Ranking.SHARED)
_other_fields: Final = attrgetter(*(PlacementRequest.model_fields.keys() - PLAIN_FIELDS))
_UNSET: Final = _other_fields(PlacementRequest(cpus=1, memory_mb=1))

_Result = tuple[bytes, list[tuple[str, str, bytes]]]  # the nodes to try; those that each stage and reason has dropped


class _Ranked(NamedTuple):
    """A decision on the shared view, before any node is taken."""

    request: dict[str, Any]  # without its name
    decided: Decided
    takeable: int
    result: _Result

    @classmethod
    def of(cls, decided: Decided, earlier: Sequence["_Ranked"] = ()) -> "_Ranked":
        """Most sizes fit on the same nodes. Such decisions have the same record, which is encoded only once."""
        request = _nameless(decided.request)
        result = _result_of(decided)
        alike = None if decided.refused else next((ranked for ranked in earlier if ranked.result == result), None)
        if alike is None:
            return cls(request, decided, takeable(decided.decision, decided.choice), result)
        return cls(request, replace(decided, encoded=alike.decided.record), alike.takeable, result)


class SharedRanking:
    def __init__(self, ctx: Context, view: DecisionView) -> None:
        self._ctx = ctx
        self._view = view
        self._unseen: list[AddCharge] = []  # planned, but not in the view: only a decision of its own needs them
        self._ranked: list[_Ranked] = []
        self._taken: set[int] = set()  # the indexes of the nodes that were chosen since the ranking began
        self._needed: Counter[str] = Counter()  # by the creates that chose them
        self._before = view.cluster.frame  # without any charge of the batch
        self._planned_gb: Counter[str] = Counter()  # by shared storage

    def decide(self, applicant: Applicant, around: DecisionView) -> Decided | None:
        """Decide the next create, which will take its first node. None: the batch has no node for it.

        `around` is the batch's view with its neighbours.
        """
        is_plain = not around.neighbours and _other_fields(applicant.request) == _UNSET
        decided = self._follow(applicant) if is_plain else None
        if decided is None:
            decided = decide(self._ctx, applicant, self._view_with_charges().with_neighbours_of(around))
            if is_plain and not decided.refused:
                self._ranked = [_Ranked.of(decided)]
                self._taken = set()
                self._needed = Counter()
        if decided.refused:
            return None
        at = decided.first_try.index
        charge = decided.charge(at)
        if not self._plan_disk(at, charge.amounts.disk_gb):
            return None
        self._taken.add(at)
        self._unseen.append(charge)
        for need in charge.resources:
            self._needed[need.name] += need.amount
        return decided

    def _plan_disk(self, at: int, disk_gb: int) -> bool:
        """Note a disk on the node's shared storage. False: the earlier creates leave no room for it.

        A view shows a planned charge only on its own node, and the guard does not know the measured free space.
        """
        storage = self._before.nodes.attributes[at].storage
        if not (storage and disk_gb):
            return True
        if self._planned_gb[storage] + disk_gb > min(self._before.headroom_disk[at], self._before.measured_disk[at]):
            return False
        self._planned_gb[storage] += disk_gb
        return True

    def _has_shared_room(self, decided: Decided, at: int) -> bool:
        """Whether the node's shared pools have room for a create, even if all earlier ones have drawn on them."""
        if not self._needed or not decided.frame.supplies.shared:
            return True
        free = {supply.name: supply.free for supply in decided.frame.supplies.of_node(at) if supply.shared}
        needs = (need for need in decided.request.resource_needs if need.name in free)
        return all(self._needed[need.name] + need.amount <= free[need.name] for need in needs)

    def _view_with_charges(self) -> DecisionView:
        for charge in self._unseen:
            self._view = self._view.after(charge)
            if charge.needs:
                self._view = self._view.after_needs(charge)
        self._unseen = []
        return self._view

    def _follow(self, applicant: Applicant) -> Decided | None:
        """Return None if the ranking has no node for it that is as good as a new decision's."""
        if not self._ranked or len(self._taken) > self._ranked[0].takeable:
            return None
        began = self._ctx.elapsed()
        request = _nameless(applicant.request)
        ranked = next((ranked for ranked in self._ranked if ranked.request == request), None)
        if ranked is None:
            ranked = _Ranked.of(self._in_shared_order(applicant), self._ranked)
            self._ranked.append(ranked)
        choice = ranked.decided.choice
        within_reach = choice.nodes[: ranked.takeable + 1]
        place = next((place for place, node in enumerate(within_reach) if node not in self._taken), None)
        if place is None or not self._has_shared_room(ranked.decided, int(within_reach[place])):
            return None
        self._ctx.decided(self._ctx.elapsed() - began, ranked.decided.decision.outcome)
        return replace(ranked.decided.for_equal(applicant), choice=choice.after_taken(place))

    def _in_shared_order(self, applicant: Applicant) -> Decided:
        first = self._ranked[0].decided
        decision = decide_on(applicant.request, first.frame, first.decision.seed, known=first.trace.ordering)
        return Decided(
            applicant=applicant,
            request=applicant.request,
            view=first.view,
            decision=decision,
            choice=choose(decision, failing=self._ctx.failing.last()),
            version=first.version,
        )


def _result_of(decided: Decided) -> _Result:
    stages = decided.trace.masks().items()
    dropped = [(stage, reason, mask.tobytes()) for stage, reasons in stages for reason, mask in reasons.items()]
    return decided.choice.nodes.tobytes(), dropped


def _nameless(request: PlacementRequest) -> dict[str, Any]:
    return {**vars(request), "name": ""}
