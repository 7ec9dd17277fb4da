"""Proving, outside the transaction, that growth under `SURVIVE=node` strands no instance.

| the growth                              | its proof                    | growths that it may have missed |
|-----------------------------------------|------------------------------|---------------------------------|
| is ample, and takes no scarce room      | the bound, on cached guests  | up to the window                |
| is ample, but takes scarce room         | the losses that it affects   | up to the window                |
| is scarce, or concerns a topology       | the losses that it affects   | none                            |

The last two are *tight*: every later proof must have seen them, so they take turns within a process.
`placement/moves/margins.py` explains the bound and its window.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import Any, Final, NamedTuple

from fleet.ledger.apply import Outcome, apply, apply_all
from fleet.ledger.capacity.survival_proof import OUTDATED
from fleet.ledger.plan import Plan, Postponed, SurvivalProof
from fleet.ledger.records import events
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceView
from fleet.model.access.actor import FLEET
from fleet.model.capacity.resources import Amounts
from fleet.model.request import InstanceRequest
from fleet.model.scheduling.decision import Decision
from fleet.placement import stocks
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.moves.guests_by_node import Guest
from fleet.placement.moves.layout import PlannedMove
from fleet.placement.moves.margins import Margins
from fleet.placement.moves.stranding import Arrival, Stranding, Trial
from fleet.placement.query import MOVES, PlacementQuery
from fleet.placement.stages import failure_reserve
from fleet.placement.trace import DecisionTrace
from fleet.services.base.context import Context
from fleet.services.base.guest_cache import GuestReader
from fleet.services.scheduling.attempt import Attempt, Veto
from fleet.services.scheduling.decided import Candidate

PLANNING_SECONDS: Final = 5.0  # for all proofs of one request
BATCH_PROOFS_MAX: Final = 3  # another process's growth can outdate the proof of a batch
UNPROTECTED: Final = "instance could not restart after the loss of its node"
WARNING: Final = "no other node could restart the instance after the loss of its node, despite SURVIVE=node"
REPLICA_WAITS: Final = "replica would wait after the loss of its node"
REPLICA_WARNING: Final = (
    "after the loss of its node, this instance or a sibling would not be recovered until a node without a sibling "
    "is available, despite SURVIVE=node"
)
WARNINGS_BY_EVENT: Final = {UNPROTECTED: WARNING, REPLICA_WAITS: REPLICA_WARNING}
# The fields of a restart that come from the guest and its charge, not from its stored request.
_KEPT_BY_UPDATE: Final = {"machine", "features", "image_needs", "cpus", "memory_mb", "disk_gb", "device_names"}


class Growing(NamedTuple):
    """An instance as it would be. If it is on some node already, this replaces it."""

    uuid: str
    namespace: str
    node: str
    body: Mapping[str, Any]  # its placement request as JSON
    amounts: Amounts
    from_node: str | None = None

    @classmethod
    def of(cls, decision: Decision, at: int, uuid: str, body: Mapping[str, Any], amounts: Amounts) -> "Growing":
        """Return the instance of a decision as it would be on one of its nodes."""
        trace = decision.evidence
        assert isinstance(trace, DecisionTrace)
        names = trace.frame.nodes.names
        home = trace.query.resize_home
        supplies = trace.frame.supplies
        if devices := [name for name in trace.query.request.custom_resources if supplies.passing_through(name)[at]]:
            body = {**body, "device_names": devices}
        return cls(
            uuid=uuid,
            namespace=trace.query.namespace,
            node=names[at],
            body=body,
            amounts=amounts,
            from_node=None if home < 0 else names[home],
        )

    @classmethod
    def on(cls, candidate: Candidate) -> "Growing":
        decided = candidate.decided
        charge = candidate.charge
        at = decided.frame.nodes.index[candidate.node]
        return cls.of(decided.decision, at, charge.instance_uuid, candidate.decision.request, charge.amounts)


@dataclass(frozen=True, slots=True)
class Proven:
    proof: SurvivalProof
    events: tuple[Event, ...] = ()  # they warn of instances that are stranded nevertheless

    def added_to(self, plan: Plan) -> Plan:
        assert plan.guards is not None
        return replace(plan, guards=replace(plan.guards, proof=self.proof), events=(*plan.events, *self.events))


class Unproven(Enum):
    STRANDS_ITSELF = auto()
    STRANDS_ANOTHER = auto()
    LATE = auto()

    @property
    def veto(self) -> Veto:
        is_late = self is Unproven.LATE
        code = "placement_busy" if is_late else "out_of_capacity"
        return Veto(code=code, detail=REFUSALS[self], stage="failure_reserve", is_final=is_late)


NOT_PROVEN: Final = Proven(SurvivalProof(seen=-1, unseen_max=0, is_tight=True))  # its guard never matches
# Tenants read these, so they name no node and no instance.
_WHEREVER: Final = "the failure reserve (SURVIVE=node) refuses: wherever the instance fits,"
REFUSALS: Final = {
    Unproven.STRANDS_ITSELF: f"{_WHEREVER} no other node would have room to restart it if that node were lost",
    Unproven.STRANDS_ANOTHER: f"{_WHEREVER} another instance would have no room to restart if its node were lost",
    Unproven.LATE: (
        f"the check that every instance could still restart (SURVIVE=node) did not end within {PLANNING_SECONDS:g} s: "
        "there may still be capacity; try again in a second"
    ),
}
UPDATE_WARNINGS: Final = {
    Unproven.STRANDS_ITSELF: WARNING,
    Unproven.STRANDS_ANOTHER: "no node could restart another instance after the loss of its node, despite SURVIVE=node",
    Unproven.LATE: "the check that every instance could still restart (SURVIVE=node) did not end in time",
}


def is_needed(query: PlacementQuery, frame: FleetColumns) -> bool:
    """Whether the instance takes anything that it does not have yet."""
    request = query.request
    if request.reason in MOVES:
        return False
    needs = stocks.relevant(frame, request.needs)
    if query.resize_home >= 0:
        needs = tuple(stocks.of_node(frame, query.resize_home).applicable(request.resource_needs))
    added = query.added_resources
    held = {holding.name for holding in query.holdings}  # pages of another size have another name
    takes_supplies = any(added[need.resource] or need.name not in held for need in needs)
    return takes_supplies or failure_reserve.increase(query, frame) != Amounts()


@contextmanager
def proving(ctx: Context, known: FleetColumns, growing: Sequence[Growing], began: float) -> Iterator[Proven | Unproven]:
    """Write the growth inside this context. `known` is the caller's view, and `began` the start of its request."""
    cache = ctx.guest_cache
    deadline = began + PLANNING_SECONDS
    if not cache.lock.acquire(timeout=max(0, deadline - ctx.elapsed())):
        yield Unproven.LATE
        return
    with ExitStack() as turn:
        turn.callback(cache.lock.release)
        result = _prove(ctx, known, growing, began)
        if not (isinstance(result, Proven) and result.proof.is_tight):
            turn.close()
        yield result


def apply_with_proof(
    ctx: Context, candidates: Sequence[Candidate], plans: Sequence[Plan], began: float
) -> list[Attempt]:
    """The part of `admit` under `SURVIVE=node`: write the growths that keep the reserve and strand no instance."""
    if len(plans) > 1:
        return [Attempt(outcome) for outcome in _apply_batch(ctx, candidates, plans, began)]
    (candidate,) = candidates
    (plan,) = plans
    query = candidate.decided.trace.query
    if plan.guards is not None and query.request.reason not in MOVES:  # the reserve is there for moves
        plan = _keeping_reserve(plan)
        if is_needed(query, candidate.decided.frame):
            return [_apply_one(ctx, candidate, plan, began)]
    return [Attempt(outcome) for outcome in apply(ctx.database, [plan])]


def apply_all_with_proof(
    ctx: Context, candidates: Sequence[Candidate], plans: Sequence[Plan], began: float
) -> list[Attempt]:
    """Like `apply_all`, with one proof for the whole group."""
    with proving(ctx, candidates[0].decided.frame, list(map(Growing.on, candidates)), began) as proven:
        if isinstance(proven, Unproven):
            return []
        proven_plans = []
        for plan in plans:
            own = tuple(event for event in proven.events if event.object_id == plan.growth.instance_uuid)
            proven_plans.append(replace(proven, events=own).added_to(_keeping_reserve(plan)))
        outcomes = apply_all(ctx.database, proven_plans)
    warnings = tuple(dict.fromkeys(warnings_of(proven.events)))
    return [Attempt(outcome, warnings=warnings) for outcome in outcomes]


def _keeping_reserve(plan: Plan) -> Plan:
    assert plan.guards is not None
    return replace(plan, guards=replace(plan.guards, keep_reserve=True))


def _apply_one(ctx: Context, candidate: Candidate, plan: Plan, began: float) -> Attempt:
    """Prove the growth again as long as other growths outdate its proof."""
    trace = candidate.decided.trace
    growing = Growing.on(candidate)
    planning_seconds = 0.0
    while True:
        before = ctx.elapsed()
        with proving(ctx, trace.frame, [growing], began) as proven:
            planning_seconds += ctx.elapsed() - before
            if isinstance(proven, Unproven):
                break
            (outcome,) = apply(ctx.database, [proven.added_to(plan)])
        if outcome != OUTDATED:
            return Attempt(outcome, planning_seconds, warnings_of(proven.events))
        if ctx.elapsed() >= began + PLANNING_SECONDS:
            return Attempt(Unproven.LATE.veto, planning_seconds)
    # The sum is the first test, but its stage may have seen an old view, and a fork passes no stage.
    if failure_reserve.shortfalls(trace.query, ctx.views.view(fresh_since=began).cluster.frame):
        (outcome,) = apply(ctx.database, [NOT_PROVEN.added_to(plan)])
        if outcome != OUTDATED:
            return Attempt(outcome, planning_seconds)
    return Attempt(proven.veto, planning_seconds)


def _apply_batch(
    ctx: Context, candidates: Sequence[Candidate], plans: Sequence[Plan], began: float
) -> Sequence[Outcome]:
    """The creates share one proof."""
    growing = [Growing.on(candidate) for candidate in candidates]
    postponed = [Postponed()] * len(plans)
    for _ in range(BATCH_PROOFS_MAX):
        with proving(ctx, candidates[0].decided.frame, growing, began) as proven:
            if isinstance(proven, Unproven) or proven.events:  # alone, each gets another node or its warning
                break
            outcomes = apply(ctx.database, [proven.added_to(_keeping_reserve(plan)) for plan in plans])
        if outcomes != postponed:
            return outcomes
    return postponed


def _prove(ctx: Context, known: FleetColumns, growing: Sequence[Growing], began: float) -> Proven | Unproven:
    cache = ctx.guest_cache
    count = len(growing)
    cache.update(known, growths=count)
    arrivals = arrivals_of(cache.reader, growing)
    is_new = all(instance.from_node is None for instance in growing)  # else the cache must know its present form
    if arrivals and is_new and cache.margins.are_ample(arrivals):
        return Proven(SurvivalProof(cache.seen, unseen_max=cache.margins.window - count, is_tight=False))
    cache.update(known, growths=count, exact_since=began)
    margins = cache.margins
    arrivals = arrivals_of(cache.reader, growing)
    if not arrivals:  # the node is gone, which its guard will say
        return Proven(SurvivalProof(cache.seen, unseen_max=0, is_tight=True))
    stranding = try_out(ctx, cache.margins, arrivals, began)
    if stranding is None:
        return Unproven.LATE
    if stranding.newly:
        is_own = any(instance.uuid in stranding.newly for instance in growing)
        return Unproven.STRANDS_ITSELF if is_own else Unproven.STRANDS_ANOTHER
    unseen_max = max(0, margins.window - count) if margins.concern_only_their_nodes(arrivals) else 0
    return Proven(SurvivalProof(cache.seen, unseen_max=unseen_max, is_tight=True), events_of(stranding, growing))


def events_of(stranding: Stranding, admitted: Sequence[Growing]) -> tuple[Event, ...]:
    found = []
    for instance in admitted:
        if instance.uuid in stranding.anyway:
            found.append(Event("instance", instance.uuid, UNPROTECTED, {"node": instance.node}, "warning", by=FLEET))
        if stranding.waiting:
            found.append(Event("instance", instance.uuid, REPLICA_WAITS, {"node": instance.node}, "warning", by=FLEET))
    return tuple(found)


def warnings_of(recorded: Sequence[Event]) -> tuple[str, ...]:
    return tuple(WARNINGS_BY_EVENT[event.message] for event in recorded)


def recorded_warnings(ctx: Context, uuid: str) -> tuple[str, ...]:
    """Return what the admission of an instance has warned of, for the answer to a retry."""
    if ctx.configuration().survive != "node":
        return ()
    warnings = []
    for message, warning in WARNINGS_BY_EVENT.items():
        wanted = events.EventFilter(object_type="instance", object_id=uuid, message=message)
        if events.search(ctx.database, wanted).events:
            warnings.append(warning)
    return tuple(warnings)


def warnings_of_update(ctx: Context, before: InstanceView, after: InstanceView) -> list[str]:
    """Say whom an update strands. It may be written already, or be a dry run."""
    if ctx.configuration().survive != "node" or before.node is None:
        return []
    cache = ctx.advice_guest_cache
    began = ctx.elapsed()
    if not cache.lock.acquire(timeout=PLANNING_SECONDS):
        return [UPDATE_WARNINGS[Unproven.LATE]]
    try:
        cache.update(ctx.views.peek().frame, growths=0, exact_since=began)
        guests_by_node = cache.reader.guests_by_node
        guests = guests_by_node.guests.get(before.node, ())
        present = next((guest for guest in guests if guest.uuid == before.uuid), None)
        if present is None or present.unrecoverable:
            return []
        of_guest = present.needs.request.model_dump(include=_KEPT_BY_UPDATE)

        def as_guest(instance: InstanceView) -> Guest:
            needs = cache.reader.needs({**instance.request, **of_guest}, instance.namespace, present.amounts)
            return replace(present, tags=instance.tags, protected=instance.protected, needs=needs)

        old = as_guest(before)
        with guests_by_node.assuming({old.home: [old if guest is present else guest for guest in guests]}):
            was = try_out(ctx, cache.margins, [Arrival(old, old)], began)
            now = try_out(ctx, cache.margins, [Arrival(as_guest(after), old)], began)
    finally:
        cache.lock.release()
    if was is None or now is None:
        return [UPDATE_WARNINGS[Unproven.LATE]]
    stranded = (now.newly | now.anyway | now.waiting) - was.anyway
    own = [UPDATE_WARNINGS[Unproven.STRANDS_ITSELF]] if before.uuid in stranded else []
    return own + ([UPDATE_WARNINGS[Unproven.STRANDS_ANOTHER]] if stranded - {before.uuid} else [])


def may_strand(ctx: Context, moves: Iterable[PlannedMove], began: float) -> bool:
    """Whether these moves together strand an instance, or no proof of the opposite is found in time."""
    cache = ctx.guest_cache
    if ctx.elapsed() >= began + PLANNING_SECONDS or not cache.lock.acquire(timeout=PLANNING_SECONDS):
        return True
    try:
        cache.update(ctx.views.peek().frame, growths=0, exact_since=began)
        guests_by_node = cache.reader.guests_by_node
        arrivals = [
            Arrival(replace(guest, home=move.destination), guest)
            for move in moves
            for guest in guests_by_node.guests.get(move.source, ())
            if guest.uuid == move.instance and move.destination in guests_by_node.origins
        ]
        stranding = try_out(ctx, cache.margins, arrivals, began)
    finally:
        cache.lock.release()
    return stranding is None or bool(stranding.newly or stranding.waiting)


def try_out(ctx: Context, margins: Margins, arrivals: Sequence[Arrival], began: float) -> Stranding | None:
    return Trial(margins.guests_by_node, margins.destinations, arrivals).stranding(
        is_tight=lambda unit: not margins.has_margin(unit, len(arrivals)),
        is_late=lambda: ctx.elapsed() >= began + PLANNING_SECONDS,
    )


def arrivals_of(reader: GuestReader, growing: Sequence[Growing]) -> list[Arrival]:
    guests_by_node = reader.guests_by_node
    if any(instance.node not in guests_by_node.origins for instance in growing):
        return []
    arrivals = []
    for instance in growing:
        present = guests_by_node.guests.get(instance.from_node or "", ())
        before = next((guest for guest in present if guest.uuid == instance.uuid), None)
        guest = Guest(
            uuid=instance.uuid,
            name=instance.body.get("name", InstanceRequest.model_fields["name"].default),
            namespace=instance.namespace,
            home=instance.node,
            tags=instance.body.get("tags") or {},
            amounts=instance.amounts,
            needs=reader.needs(instance.body, instance.namespace, instance.amounts),
            protected=before is not None and before.protected,
            unrecoverable=before.unrecoverable if before else None,
        )
        arrivals.append(Arrival(guest, before))
    return arrivals
