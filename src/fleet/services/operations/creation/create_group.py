"""Creating a group of equal instances: all of them in one transaction, or none (docs/adr/0063).

| step                         | if it fails                                                          |
|------------------------------|----------------------------------------------------------------------|
| take the namespace's turn    | `GroupInProgress`; the route tries again                             |
| plan                         | plan on a fresh view; then a `Refusal` that says how many would fit  |
| admit all members            | nothing is written; plan again, while time and rounds are left       |
| wake the workers             | the sweeper wakes them                                               |

From then on, each member is an ordinary instance with an ordinary create.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from decimal import Decimal
from functools import partial
from typing import Any, Final, NamedTuple

from fleet.ledger.apply import apply_all
from fleet.ledger.plan import Plan
from fleet.ledger.records.access import namespaces
from fleet.ledger.records.instance_queries import instance_names
from fleet.ledger.records.requests import group_turns
from fleet.ledger.records.requests.idempotency import Keyed
from fleet.model.access.actor import UNKNOWN, Actor
from fleet.model.errors import DatabaseUnavailable, GroupInProgress, NetworksChanged, NoSuch, RangeFull
from fleet.model.instances.guest_warnings import guest_warnings
from fleet.model.instances.instance_group import GroupRequest
from fleet.model.networks.cluster_network import RangeRoom
from fleet.model.networks.network_access import networks_on
from fleet.model.nodes.node import Offer
from fleet.model.request import PlacementRequest
from fleet.placement.explain.rehearsal import Scenario
from fleet.placement.groups.planner import Group, Together
from fleet.services.base.context import Context
from fleet.services.base.idempotency import RetryKey, once
from fleet.services.operations.creation import joining
from fleet.services.operations.creation.new_instance import (
    Created,
    Creation,
    finish,
    prepare,
    record_refusal,
    replayed,
    with_ids,
    with_image,
)
from fleet.services.scheduling import (
    group_search,
    misspellings,
    nothing_to_boot,
    over_claim,
    placed_event,
    survival_proof,
)
from fleet.services.scheduling.advice import scenario_now, scenario_on
from fleet.services.scheduling.attempt import Attempt
from fleet.services.scheduling.decided import Candidate
from fleet.services.scheduling.group_candidates import candidates_of
from fleet.services.scheduling.place import Placed, Refusal
from fleet.services.scheduling.survival_proof import PLANNING_SECONDS

ROUNDS_MAX: Final = 8
PAUSE_SECONDS: Final = 0.02  # at most, times the number of failed rounds
CONTENDED: Final = Refusal(
    "placement_busy",
    "other requests kept changing the nodes of this group, and none of its instances is created: "
    "there may still be capacity; try again in a second",
    stage="capacity_guard",
    transient=True,
)
ONLY_PREFERRED: Final = "AFFINITY_MATCHING is preferred, so a later move can bring the members together"


class CreatedGroup(NamedTuple):
    members: Sequence[Created]  # in the order of their names
    warnings: Sequence[str]


class GroupPreview(NamedTuple):
    nodes: Sequence[str]
    warnings: Sequence[str]


def create_group(
    ctx: Context, namespace: str, request: GroupRequest, retry_key: RetryKey | None = None, *, by: Actor
) -> CreatedGroup | Refusal:
    """A retry with the same key gets the first response. Raises GroupInProgress."""

    def replay(first: Mapping[str, Any]) -> CreatedGroup | Refusal:
        return _answer([replayed(ctx, member) for member in first["instances"]], first["warnings"])

    def in_turn(_keyed: Keyed | None) -> CreatedGroup | Refusal:
        with _turn(ctx, namespace):  # the previous holder may have been the first try of this request
            return once(ctx.database, retry_key, partial(_create, ctx, namespace, request, by), replay)

    return once(ctx.database, retry_key, in_turn, replay)


def preview_group(ctx: Context, namespace: str, request: GroupRequest) -> GroupPreview | Refusal:
    began = ctx.elapsed()
    ctx.configuration.follow_networks()
    creations = _creations(ctx, namespace, request, UNKNOWN)
    _require_free_names(ctx, namespace, request)
    placement = creations[0].applicant.request
    group = _with_ranges(ctx, _group(ctx, request, creations, scenario_now(ctx, placement), began))
    plan = group_search.search(ctx, group, began)
    if plan.obstacle is not None:
        return group_search.refusal_of(ctx, group, plan)
    frame = group.scenario.frame
    for offer in {frame.nodes.attributes[member.at].offer for member in plan.members}:
        foreseen = joining.foreseen_refusal(ctx, namespace, placement, offer)
        if foreseen is not None:
            raise foreseen
    warnings = _request_warnings(ctx, namespace, request)
    warnings += misspellings.image_warnings(ctx, placement, frame.nodes)
    warnings += over_claim.foreseen_warnings(ctx, namespace, Together.of(group.scenario, plan.members).bill(None))
    for member in plan.members:
        warnings += nothing_to_boot.warnings(placement, frame.nodes.attributes[member.at])
    warnings += plan.warnings
    return GroupPreview([frame.nodes.names[member.at] for member in plan.members], list(dict.fromkeys(warnings)))


@contextmanager
def _turn(ctx: Context, namespace: str) -> Iterator[None]:
    holder = ctx.new_uuid()
    if not group_turns.take(ctx.database, namespace, holder):
        raise GroupInProgress(f"another group of namespace {namespace} is being placed; try again in a second")
    try:
        yield
    finally:
        with suppress(DatabaseUnavailable):  # the turn expires, and a committed group must not look like a failure
            group_turns.end(ctx.database, namespace, holder)


def _create(
    ctx: Context, namespace: str, request: GroupRequest, by: Actor, keyed: Keyed | None
) -> CreatedGroup | Refusal:
    began = ctx.elapsed()
    ctx.fault("api_before_decide")
    for failed_rounds in range(ROUNDS_MAX):
        # The first round hopes for the best: it uses cached figures, and leaves ranges and the proof to the admission.
        is_first = failed_rounds == 0
        if not is_first:
            ctx.configuration.follow_networks()
        # These checks name the cause if a name was taken or a snapshot deleted meanwhile.
        creations = _creations(ctx, namespace, request, by)
        _require_free_names(ctx, namespace, request)
        placement = creations[0].applicant.request
        fresh_since = None if is_first else ctx.elapsed()
        view = ctx.views.view(fresh_since=fresh_since, needs=placement.needs)
        view = ctx.neighbours.around(view, placement, fresh_since=fresh_since)
        frame = ctx.views.with_mix(view.cluster.frame, [placement.strategy])
        group = _group(ctx, request, creations, scenario_on(ctx, placement, frame, ctx.seed()), began)
        if is_first:
            plan = group_search.unproven_plan(group)
        else:
            group = _with_ranges(ctx, group)
            plan = group_search.search(ctx, group, began)
        if plan.obstacle is not None and is_first:
            continue
        if plan.obstacle is not None:
            refusal = group_search.refusal_of(ctx, group, plan)
            placed_event.log_refused(creations[0].uuid, namespace, refusal, by=by)
            record_refusal(ctx, creations[0], refusal)
            return refusal

        candidates = list(candidates_of(ctx, view, [new.applicant for new in creations], plan.members))
        plans = [_without_demand_guard(new.plan(on)) for new, on in zip(creations, candidates, strict=True)]
        warnings = _request_warnings(ctx, namespace, request)
        if keyed is not None:
            kept = [new.response(on.node).kept() for new, on in zip(creations, candidates, strict=True)]
            plans[0] = replace(plans[0], key=(keyed, {"instances": kept, "warnings": warnings}))
        ctx.fault("place_after_decide")
        attempts = _admit(ctx, candidates, plans, began)
        if attempts:
            ctx.views.admitted(view, view.after(*(on.charge for on in candidates)))
            admitted = zip(creations, candidates, attempts, strict=True)
            return _answer(
                [finish(ctx, new, Placed.of(on.decided, attempt)) for new, on, attempt in admitted], warnings
            )
        if namespaces.get(ctx.database, namespace) is None:
            raise NoSuch("namespace")
        ctx.sleep(ctx.uniform(0, PAUSE_SECONDS * (failed_rounds + 1)))
        if group.is_late():
            break
    return CONTENDED


def _creations(ctx: Context, namespace: str, request: GroupRequest, by: Actor) -> list[Creation]:
    member, image = with_image(ctx, namespace, request.member())
    checked = prepare(ctx, namespace, member, image, by=by).instance.request
    return [with_ids(ctx, namespace, checked.model_copy(update={"name": name}), image, by=by) for name in request.names]


def _group(ctx: Context, request: GroupRequest, creations: Sequence[Creation], one: Scenario, began: float) -> Group:
    return Group(
        scenario=one,
        uuids=[new.uuid for new in creations],
        apart=request.apart_rule,
        is_late=lambda: ctx.elapsed() >= began + PLANNING_SECONDS,
    )


def _with_ranges(ctx: Context, group: Group) -> Group:
    rooms: dict[tuple[str, ...], RangeRoom | None] = {}  # by networks; each costs a read of all their addresses

    def range_on(request: PlacementRequest, offer: Offer | None) -> RangeRoom | None:
        networks = tuple(networks_on(request, offer))
        if networks not in rooms:
            rooms[networks] = joining.room(ctx, request, offer)
        return rooms[networks]

    return replace(group, range_on=range_on)


def _without_demand_guard(plan: Plan) -> Plan:
    """The load target only orders the nodes, which the plan has done. It must not roll back a whole group."""
    assert plan.guards is not None
    return replace(plan, guards=replace(plan.guards, target_load=Decimal(0)))


def _admit(ctx: Context, candidates: Sequence[Candidate], plans: Sequence[Plan], began: float) -> list[Attempt]:
    """Return an attempt for each member, or none."""
    try:
        if candidates[0].decided.frame.config.survive == "node":
            return survival_proof.apply_all_with_proof(ctx, candidates, plans, began)
        return [Attempt(outcome) for outcome in apply_all(ctx.database, plans)]
    except (RangeFull, NetworksChanged):
        return []


def _require_free_names(ctx: Context, namespace: str, request: GroupRequest) -> None:
    for _, name in sorted(instance_names.taken(ctx.database, [(namespace, name) for name in request.names])):
        instance_names.require_free(ctx.database, namespace, name)


def _request_warnings(ctx: Context, namespace: str, request: GroupRequest) -> list[str]:
    warnings = [*guest_warnings(request.instance), *misspellings.tag_warnings(ctx, namespace, request.instance)]
    if request.apart and not ctx.configuration().enforces_rules:
        warnings.append(ONLY_PREFERRED)
    return warnings


def _answer(members: Sequence[Created], warnings: Iterable[str]) -> CreatedGroup:
    of_members = [warning for member in members for warning in member.warnings]
    return CreatedGroup(members, list(dict.fromkeys([*warnings, *over_claim.without_superseded(of_members)])))
