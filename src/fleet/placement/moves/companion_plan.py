"""Destinations for a set of companions (`companions.py`), so that their constraints hold once all have arrived.

The search places one member after another, each with an ordinary decision. A requirement that a later member could
meet is left out of that decision, and checked at the end. Members go to one node if any has room for all. The search
gives up after `DEAD_ENDS_MAX`, so it can miss a way to split them over several nodes. Nodes under
pressure take part only in a second search.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

import numpy as np

from fleet.model.capacity.capacity import pending_use, to_milli
from fleet.model.capacity.resources import Amounts
from fleet.model.request import PlacementRequest
from fleet.model.scheduling.affinity import TagMatch
from fleet.model.scheduling.decision import Decision
from fleet.model.scheduling.rules import AnyOf, Node, Operator, Resource, Rule, within_keys
from fleet.placement import stocks
from fleet.placement.choice import choose
from fleet.placement.columns import Ints, Mask
from fleet.placement.explain.what_if import with_arrival
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.instances import InstanceIndex, InstanceRecord
from fleet.placement.moves.companions import requirements
from fleet.placement.pipeline import decide_on
from fleet.placement.rules import Constraints, RuleScope

DEAD_ENDS_MAX: Final = 32

Places = Mapping[str, str]
"""Node names by uuid."""


@dataclass(frozen=True, slots=True)
class Member:
    uuid: str
    request: PlacementRequest
    neighbours: InstanceIndex  # what its decision sees, including itself

    @property
    def record(self) -> InstanceRecord:
        return self.neighbours[self.uuid]


@dataclass(frozen=True, slots=True)
class Stuck:
    """The member that stopped the search: a decision refused it, its place breaks a constraint, or it is gone."""

    uuid: str
    refusal: Decision | None = field(default=None, repr=False)
    broken_for: str | None = None  # the uuid of the instance that has the constraint


def plan_companions(
    frame: FleetColumns,
    leaving: Sequence[Member],
    fixed: Sequence[Member],
    seed: int,
    failing: Collection[int] = (),
    tiers: Ints | None = None,
) -> Places | Stuck:
    """Return a node for each member that is `leaving`. The `fixed` ones have left already, or stay.

    A constraint of a fixed member must hold too, unless it would fail even with all the others beside it.
    `failing` and `tiers` are as for `choose`.
    """

    def is_placed(member: Member) -> bool:
        return member.uuid in member.neighbours and member.record.node in frame.nodes.index

    if deleted := next((member for member in leaving if not is_placed(member)), None):
        return Stuck(deleted.uuid)
    fixed = list(filter(is_placed, fixed))
    if frame.nodes.pressed is not None:
        calm = {frame.nodes.names[at] for at in np.flatnonzero(~frame.nodes.pressed).tolist()}
        places = _Search(frame, [_limited_to(member, calm) for member in leaving], fixed, seed, failing, tiers).run()
        if not isinstance(places, Stuck):
            return places
    return _Search(frame, leaving, fixed, seed, failing, tiers).run()


def _limited_to(member: Member, nodes: set[str]) -> Member:
    named = member.request.destinations
    destinations = sorted(nodes if named is None else nodes.intersection(named))
    return replace(member, request=member.request.model_copy(update={"destinations": destinations}))


def as_arrived(neighbours: InstanceIndex, places: Places) -> InstanceIndex:
    """Return the instances as they will be when those in `places` are there, and nowhere else."""
    return InstanceIndex(
        replace(other, node=places[other.uuid], incoming_node=None) if other.uuid in places else other
        for other in neighbours.values()
    )


class _Search:
    def __init__(
        self,
        frame: FleetColumns,
        leaving: Sequence[Member],
        fixed: Sequence[Member],
        seed: int,
        failing: Collection[int],
        tiers: Ints | None,
    ) -> None:
        self._start = frame
        self._seed = seed
        self._failing = failing
        self._tiers = tiers
        self._fixed = fixed
        self._settled = {member.uuid: member.record.incoming_node or member.record.node or "" for member in fixed}
        self._required = requirements({member.uuid: member.request for member in (*leaving, *fixed)}, frame.config)
        self._order = _required_first(leaving, self._required)
        self._labels = {key for member in (*leaving, *fixed) for key in within_keys(member.request.placement_rules)}
        self._stuck: Stuck | None = None
        self._furthest = -1

    def run(self) -> Places | Stuck:
        roomy = self._room_for_all()
        if isinstance(roomy, Stuck):
            return roomy
        stack = [self._arrivals(self._start, {}, roomy)]
        dead_ends = 0
        while stack and dead_ends < DEAD_ENDS_MAX:
            arrival = next(stack[-1], None)
            if arrival is None:
                stack.pop()
                dead_ends += 1
                continue
            frame, places = arrival
            if len(places) < len(self._order):
                stack.append(self._arrivals(frame, places, roomy))
                continue
            stuck = self._broken(places)
            if stuck is None:
                return places
            self._note(stuck, len(places))
            dead_ends += 1
        assert self._stuck is not None, "each dead end begins with a refusal or a broken constraint"
        return self._stuck

    def _room_for_all(self) -> Mask | Stuck:
        """Return the nodes that probably take all companions, or a member that no node takes."""
        frame = self._start
        nodes = np.ones(len(frame), dtype=np.bool_)
        for member in self._order:
            mates = [mate for mate in self._order if mate is not member]
            decision = self._decide(frame, member, _without_preferences(_assuming(member.request, mates)), {})
            if decision.refused:
                return Stuck(member.uuid, decision)
            nodes &= frame.mask(decision.ranked_indices)
        total = sum((member.record.amounts for member in self._order), Amounts())
        for dimension in ("cpus", "memory_mb", "instances"):
            nodes &= frame.headroom(dimension).clip(min=0) >= getattr(total, dimension)
        nodes &= frame.measured_memory.clip(min=0) >= pending_use(
            total.memory_mb, to_milli(frame.config.ram_overcommit_ratio)
        )
        lost_mb = sum(stocks.lost_memory(frame, member.request.resource_needs) for member in self._order)
        nodes &= frame.headroom_memory.clip(min=0) >= total.memory_mb + lost_mb
        needs = [need for member in self._order for need in member.request.needs]
        held = [holding for member in self._order for holding in member.record.holdings]
        for wanted in needs:
            # Members that name a kind also use up the GPUs of those that take any.
            competing = (other for other in needs if other.name == wanted.name and wanted.kind in {"", other.kind})
            together = wanted._replace(amount=sum(other.amount for other in competing), local=False)  # in any cells
            nodes &= stocks.fitting(frame, [together], held)
        has_local_disks = frame.nodes.coded("storage").equal("")
        nodes &= ~has_local_disks | (frame.headroom("disk_gb") >= total.disk_gb)
        return nodes

    def _arrivals(self, frame: FleetColumns, places: Places, roomy: Mask) -> Iterator[tuple[FleetColumns, Places]]:
        """Yield the fleet and the places after the next member has arrived on each node that it could go to."""
        member = self._order[len(places)]
        request = _assuming(member.request, self._order[len(places) + 1 :])
        # Staying together counts for more than a preference, so the nodes with a lower score remain as a last resort.
        variants = [request]
        if request.affinity_spec and request.affinity_spec.scores:
            variants.append(_without_preferences(request))
        ranked: dict[int, None] = {}
        for variant in variants:
            decision = self._decide(frame, member, variant, places)
            if not decision.refused:
                choice = choose(decision, failing=self._failing, tiers=self._tiers)
                ranked |= dict.fromkeys(
                    [*choice.nodes.tolist(), *choice.over_demand.tolist(), *choice.pressed.tolist()]
                )
        if not ranked:
            self._note(Stuck(member.uuid, decision), len(places))
            return
        index = frame.nodes.index
        record = member.record
        source = index[record.node or ""]
        taken = np.array([index[name] for name in {*places.values(), *self._settled.values()}], dtype=np.intp)
        beside = frame.mask(taken)
        near = beside.copy()
        for key in self._labels:
            near |= frame.nodes.labelled(key).groups_of(taken)
        for at in sorted(ranked, key=lambda at: (not beside[at], not near[at], not roomy[at])):
            after = with_arrival(
                frame, source, at, record.amounts, request.needs, sleepy=record.sleepy, held=record.holdings
            )
            yield after, {**places, member.uuid: frame.nodes.names[at]}

    def _decide(self, frame: FleetColumns, member: Member, request: PlacementRequest, places: Places) -> Decision:
        neighbours = as_arrived(member.neighbours, {**self._settled, **places})
        return decide_on(request, frame.with_instances(neighbours), self._seed)

    def _broken(self, places: Places) -> Stuck | None:
        for member in self._order:
            if self._violations(member, places[member.uuid], places):
                return Stuck(member.uuid, broken_for=member.uuid)
        for member in self._fixed:
            needed = [uuid for uuid in places if uuid in self._required[member.uuid]]
            node = self._settled[member.uuid]
            incurable = self._violations(member, node, dict.fromkeys(places, node))
            if needed and self._violations(member, node, places) - incurable:
                away = next((uuid for uuid in needed if places[uuid] != node), needed[0])
                return Stuck(away, broken_for=member.uuid)
        return None

    def _violations(self, member: Member, node: str, places: Places) -> set[str]:
        frame = self._start.with_instances(as_arrived(member.neighbours, {**self._settled, **places}))
        only_preferred = () if frame.config.affinity_matching == "enforced" else ("placement_rules",)
        constraints = Constraints.of(member.request, only_preferred)
        if constraints is None:
            return set()
        scope = RuleScope(frame, member.record.namespace, member.uuid)
        return set(constraints.violations(scope, frame.nodes.index[node]))

    def _note(self, stuck: Stuck, depth: int) -> None:
        if depth > self._furthest:
            self._furthest = depth
            self._stuck = stuck


def _required_first(members: Sequence[Member], required: Mapping[str, set[str]]) -> list[Member]:
    """Put each member after those that it requires. In a circle, continue with one that requires an earlier member."""
    waiting = {member.uuid: member for member in members}
    ordered: dict[str, Member] = {}
    while waiting:
        ready = (uuid for uuid in waiting if required[uuid].isdisjoint(waiting))
        following = (uuid for uuid in waiting if not required[uuid].isdisjoint(ordered))
        uuid = next(ready, None) or next(following, None) or next(iter(waiting))
        ordered[uuid] = waiting.pop(uuid)
    return list(ordered.values())


def _assuming(request: PlacementRequest, mates: Sequence[Member]) -> PlacementRequest:
    """Return the request without the requirements that would hold with these mates beside it."""

    def is_met(tags: Sequence[TagMatch]) -> bool:
        return any(all(tag.matches(mate.request.tags) for tag in tags) for mate in mates)

    def rest_of(rule: Node) -> Node | None:
        if isinstance(rule, Rule):
            requires = rule.resource is Resource.VIRTUAL_MACHINE and rule.operator is Operator.HAS
            return None if requires and is_met([TagMatch(*tag) for tag in rule.tags.items()]) else rule
        rest = tuple(part for part in map(rest_of, rule.nodes) if part is not None)
        holds = len(rest) < len(rule.nodes) if isinstance(rule, AnyOf) else not rest
        return None if holds else replace(rule, nodes=rest)

    spec = request.affinity_spec
    if spec is not None:
        spec = replace(spec, require_with=tuple(entry for entry in spec.require_with if not is_met([entry])))
    rules = tuple(rule for rule in map(rest_of, request.placement_rules) if rule is not None)
    return request.model_copy(update={"placement_rules": rules, "affinity": spec, "metadata": None})


def _without_preferences(request: PlacementRequest) -> PlacementRequest:
    spec = request.affinity_spec
    if spec is None:
        return request
    return request.model_copy(update={"affinity": replace(spec, prefer_with=(), prefer_without=()), "metadata": None})
