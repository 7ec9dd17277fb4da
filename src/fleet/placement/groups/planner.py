"""Chooses a node for each member of a group, one after another. Each decision sees the members before it.

| what limits the group                     | can an early choice cost a later member its room?   |
|-------------------------------------------|-----------------------------------------------------|
| nodes, `apart`, a quota, claim or range   | no: the members are equal                           |
| a shared storage or pool                  | yes, so a second pass follows `SharedRoom.order`    |
| other rules on instances, `SURVIVE=node`  | yes, and the plan says that it is not exact         |
"""

from collections import Counter, deque
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, fields, replace
from typing import Final, NamedTuple, Protocol, Self, runtime_checkable

import numpy as np

from fleet.model.capacity.admission import Stage
from fleet.model.capacity.payer import Bill, Denial
from fleet.model.networks.cluster_network import RangeRoom
from fleet.model.nodes.node import Offer
from fleet.model.request import PlacementRequest
from fleet.model.scheduling.decision import Decision
from fleet.model.scheduling.neighbour_rules import NeighbourRules
from fleet.model.scheduling.rules import Resource, Rule, leaves
from fleet.placement import stocks
from fleet.placement.choice import best_node, choose, takeable
from fleet.placement.columns import Mask
from fleet.placement.explain.edits import Edit
from fleet.placement.explain.explanation import names_of
from fleet.placement.explain.payer_edits import bisect_largest
from fleet.placement.explain.rehearsal import Scenario, Survival
from fleet.placement.explain.what_if import with_arrival
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.groups.shared_room import SharedRoom
from fleet.placement.instances import InstanceIndex, InstanceRecord
from fleet.placement.neighbourhood import Neighbourhood
from fleet.placement.pipeline import decide_on
from fleet.placement.query import PlacementQuery, avoiding
from fleet.placement.rules import RuleScope, satisfying, tag_searches
from fleet.placement.seeded_random import SEED_MAX
from fleet.placement.stages import failure_reserve


class Obstacle(NamedTuple):
    """A reason that no decision and no payer gives. Its text names no node."""

    code: str
    detail: str
    stage: str


LATE: Final = Obstacle("placement_busy", "the search did not end in time; create a smaller group", "group")
_AMONG_MEMBERS: Final = Obstacle(
    "affinity_unsatisfied", "the nodes that have room would break a rule among the members", "group"
)
_UNSIZED: Final = Obstacle("out_of_capacity", "the nodes that are left have no limits yet, and take no group", "group")


@runtime_checkable
class Forecast(Protocol):
    """A `Scenario.survival` that can take earlier members into account."""

    def __call__(self, decision: Decision, at: int) -> Survival: ...

    def with_placed(self, decision: Decision, at: int) -> "Forecast": ...


@dataclass(frozen=True, slots=True, kw_only=True)
class Group:
    scenario: Scenario  # of one member
    uuids: Sequence[str]
    apart: Rule | None = None  # one of the request's rules; it holds even if the cluster only prefers rules
    is_late: Callable[[], bool] = lambda: False
    # The fullest range from which a member takes an address. It can depend on the default network of the node.
    range_on: Callable[[PlacementRequest, Offer | None], RangeRoom | None] = lambda _request, _offer: None

    def short_ranges(self) -> dict[Offer | None, RangeRoom]:
        """Return the ranges that cannot serve all members, by the offer of the node."""
        offers = self.scenario.frame.nodes.coded("offer")
        without_worker = [] if offers.has_value().all() else [None]
        rooms = {offer: self.range_on(self.scenario.request, offer) for offer in (*offers.values, *without_worker)}
        return {offer: room for offer, room in rooms.items() if room and room.free < len(self.uuids)}

    def after(self, edits: Iterable[Edit]) -> Self:
        return replace(self, scenario=self.scenario.after(edits))


class Member(NamedTuple):
    at: int
    request: PlacementRequest  # without the nodes that it must avoid
    decision: Decision  # consecutive members may share one
    lost_mb: int  # of the cluster's total, because it locks memory


@dataclass(frozen=True, slots=True, kw_only=True)
class Together(Scenario):
    """Several members, as their payer sees them."""

    members: Sequence[Member]

    @classmethod
    def of(cls, scenario: Scenario, members: Sequence[Member]) -> Self:
        return cls(**{field.name: getattr(scenario, field.name) for field in fields(Scenario)}, members=members)

    def bill(self, at: int | None) -> Bill:
        lost_mb = sum(member.lost_mb for member in self.members)
        return Scenario.bill(self, at).times(len(self.members), lost_mb=lost_mb)

    @property
    def denial(self) -> Denial | None:
        """The decisions have checked the failure reserve."""
        return next((denial for denial in self.denials(None) if denial.stage is not Stage.RESERVE), None)


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupPlan:
    members: Sequence[Member]  # those that fit
    obstacle: Decision | Denial | RangeRoom | Obstacle | None = None  # of the next member
    is_exact: bool = True  # no plan has more members
    warnings: Sequence[str] = ()  # of `SURVIVE=node`


def plan_group(group: Group) -> GroupPlan:
    return within_payer(group, plan_on_nodes(group))


def plan_on_nodes(group: Group) -> GroupPlan:
    scenario = group.scenario
    room = SharedRoom(scenario.request, scenario.frame, len(group.uuids))
    plan = _Pass(group, room).run()
    if plan.obstacle in (None, LATE):
        return plan
    is_simple = _is_simple(group)
    if not plan.members:  # members that require each other might still fit together
        is_by_rule = isinstance(plan.obstacle, Decision) and str(plan.obstacle.code).startswith("affinity_")
        return replace(plan, is_exact=is_simple or not is_by_rule)
    is_coupled = room.is_tight or (group.apart is not None and group.apart.within is not None)
    if is_coupled and _ranges_differ(group):
        is_simple = False
    if is_simple and not room.is_tight:
        return plan
    # With a fixed seed, a request for as many members as this pass reports finds them again.
    repeatable = replace(group, scenario=replace(scenario, seed=0))
    second = _Pass(repeatable, room, room.order(group.apart.within if group.apart else None)).run()
    if second.obstacle is LATE:
        return replace(plan, is_exact=False)
    return replace(second, is_exact=is_simple and room.is_exact)


def within_payer(group: Group, plan: GroupPlan) -> GroupPlan:
    """Leave out the members for which the quota, the claim or the cluster has no room."""
    members = plan.members

    def denial_of(count: int) -> Denial | None:
        return Together.of(group.scenario, members[:count]).denial

    if not members or denial_of(len(members)) is None:
        return plan
    fits = bisect_largest(lambda count: denial_of(count) is None, 1, len(members) - 1) or 0
    costs_alike = not any(member.lost_mb for member in members)
    return GroupPlan(members=members[:fits], obstacle=denial_of(fits + 1), is_exact=costs_alike)


def has_neighbours(request: PlacementRequest, frame: FleetColumns) -> bool:
    return bool(frame.instances or tag_searches(request))


def neighbour_record(request: PlacementRequest, uuid: str, node: str | None) -> InstanceRecord:
    return InstanceRecord(uuid, request.namespace or "", node=node, tags=request.tags)


def _is_simple(group: Group) -> bool:
    """Whether the members affect each other only through capacity and `apart`."""
    request = group.scenario.request
    frame = group.scenario.frame
    affinity = request.affinity_spec
    if frame.config.survive == "node" or (affinity and (affinity.require_with or affinity.require_without)):
        return False
    return not _has_other_rules(group)


def _has_other_rules(group: Group) -> bool:
    own_rules = tuple(rule for rule in group.scenario.request.placement_rules if rule != group.apart)
    if any(rule.resource is Resource.VIRTUAL_MACHINE for rule in leaves(own_rules)):
        return True
    # Two members together can break an `any_of` of another instance.
    return any(other.rules and _has_alternatives(other.rules) for other in group.scenario.frame.instances.values())


def _ranges_differ(group: Group) -> bool:
    """Whether the choice of a node decides if a member takes one of the last addresses."""
    short = group.short_ranges()
    return bool(short) and len({short.get(node.offer) for node in group.scenario.frame.nodes.attributes}) > 1


def _can_share_ranking(group: Group) -> bool:
    """Whether no member changes what the rules and the failure reserve say about nodes outside its own rack."""
    request = group.scenario.request
    frame = group.scenario.frame
    if request.affinity_spec or _has_other_rules(group):
        return False
    if frame.config.survive == "none":
        return True
    taken = failure_reserve.increase(PlacementQuery.of(request, frame), frame).as_dict()
    return all(len(group.uuids) * taken[name] <= left for name, left in failure_reserve.headroom(frame).items())


def _has_alternatives(rules: NeighbourRules) -> bool:
    return not all(isinstance(rule, Rule) for rule in rules.rules)


class _Pass:
    """One attempt to place all members. It fills the nodes of `order` first."""

    def __init__(self, group: Group, room: SharedRoom, order: Sequence[int] = ()) -> None:
        scenario = group.scenario
        self._group = group
        self._request = scenario.request
        self._frame = scenario.frame
        self._failing = scenario.failing
        self._order = deque(order)
        self._members: list[Member] = []
        self._has_neighbours = has_neighbours(scenario.request, scenario.frame)
        survives = scenario.frame.config.survive == "node"
        self._forecast = scenario.survival if survives and isinstance(scenario.survival, Forecast) else None
        self._ranges = group.short_ranges()
        self._addresses: Counter[RangeRoom] = Counter()
        self._shares_ranking = not (self._forecast or self._ranges or room.is_tight) and _can_share_ranking(group)

    def run(self) -> GroupPlan:
        count = len(self._group.uuids)
        while not self._group.is_late():
            found = self._next_member()
            if not isinstance(found, Member):
                return GroupPlan(members=self._members, obstacle=found, is_exact=found is not LATE)
            added = [found, *self._followers(found)][: count - len(self._members)]
            if len(self._members) + len(added) == count:
                return GroupPlan(members=[*self._members, *added])
            for member in added:
                self._add(member)
        return GroupPlan(members=self._members, obstacle=LATE, is_exact=False)

    def _next_member(self) -> Member | Decision | RangeRoom | Obstacle:
        closed = self._closed_by_members()
        anywhere = self._decide(self._request, closed)
        while self._order and isinstance(anywhere, Member):
            there = self._request.model_copy(update={"destinations": [self._frame.nodes.names[self._order[0]]]})
            found = self._decide(there, closed)
            if isinstance(found, Member) or found is LATE:
                return found
            self._order.popleft()
        return anywhere

    def _decide(self, request: PlacementRequest, closed: Mask) -> Member | Decision | RangeRoom | Obstacle:
        frame = self._frame
        seed = (self._group.scenario.seed + len(self._members)) % SEED_MAX
        obstacle: RangeRoom | Obstacle | None = None
        while not self._group.is_late():
            decision = decide_on(request, frame, seed)
            if decision.refused:
                return obstacle or decision
            at = best_node(decision, self._failing)
            addresses = self._range_of(at)
            if closed[at]:
                obstacle = _AMONG_MEMBERS
                avoided = closed
            elif addresses is not None and self._addresses[addresses] >= addresses.free:
                obstacle = addresses
                avoided = frame.mask([node for node in range(len(frame)) if self._range_of(node) == addresses])
            elif frame.unsized[at]:
                obstacle = _UNSIZED
                avoided = frame.unsized
            else:
                survival = self._forecast(decision, at) if self._forecast else Survival()
                if survival.is_late:
                    break
                if survival.refusal is None:
                    lost_mb = int(stocks.lost_memory(frame, request.resource_needs)[at])
                    return Member(at=at, request=request, decision=decision, lost_mb=lost_mb)
                obstacle = Obstacle("out_of_capacity", survival.refusal, "failure_reserve")
                avoided = frame.mask(at)
            request = avoiding(request, frame, set(names_of(frame, avoided)))
        return LATE

    def _range_of(self, at: int) -> RangeRoom | None:
        return self._ranges.get(self._frame.nodes.attributes[at].offer)

    def _closed_by_members(self) -> Mask:
        """Return where a member would break a rule among the members, although its own stages may allow it."""
        request = self._request
        frame = self._frame
        closed = np.zeros(len(frame), dtype=np.bool_)
        if self._group.apart is not None:
            closed |= ~satisfying(self._group.apart, RuleScope(frame, request.namespace or "", None))
        rules = NeighbourRules.of(request)
        # A plain rule is symmetric among equal instances. With `any_of`, a later one can rely on another alternative.
        if self._has_neighbours and rules and _has_alternatives(rules):
            placed = set(self._group.uuids)
            records = (replace(one, rules=rules if one.uuid in placed else None) for one in frame.instances.values())
            neighbourhood = Neighbourhood.enforced_in(frame.with_instances(InstanceIndex(records)))
            for _, nodes in neighbourhood.closed_to(neighbour_record(request, "", None)):
                closed |= nodes
        return closed

    def _followers(self, first: Member) -> list[Member]:
        """Return members for the next nodes of a ranking that are as good as those of a new decision."""
        if not self._shares_ranking:
            return []
        choice = choose(first.decision, failing=self._failing)
        nodes = choice.nodes[: takeable(first.decision, choice) + 1]
        nodes = nodes[~(self._frame.unsized | self._closed_by_members())[nodes]]
        apart = self._group.apart
        if apart is not None and apart.within is not None:
            _, firsts = np.unique(self._frame.nodes.labelled(apart.within).codes[nodes], return_index=True)
            nodes = nodes[np.sort(firsts)]
        lost_mb = stocks.lost_memory(self._frame, self._request.resource_needs)
        return [first._replace(at=at, lost_mb=int(lost_mb[at])) for at in nodes[1:].tolist()]

    def _add(self, member: Member) -> None:
        request = self._request
        size = request.amounts(self._frame.config.instance_overhead_mb)
        frame = with_arrival(self._frame, None, member.at, size, request.needs, sleepy=request.is_sleepy)
        if self._has_neighbours:
            record = neighbour_record(request, self._group.uuids[len(self._members)], frame.nodes.names[member.at])
            frame = frame.with_instances(InstanceIndex([*frame.instances.values(), record]))
        if self._forecast:
            self._forecast = self._forecast.with_placed(member.decision, member.at)
        addresses = self._range_of(member.at)
        if addresses is not None:
            self._addresses[addresses] += 1
        self._frame = frame
        self._members.append(member)
