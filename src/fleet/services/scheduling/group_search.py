"""The plan of a group on the ledger's figures, and its refusal. A dry run and a real request share both."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from fleet.model.capacity.payer import Denial
from fleet.model.instances.instance_group import shortfall_text
from fleet.model.networks.cluster_network import RangeRoom
from fleet.model.scheduling.decision import Decision
from fleet.placement.groups.planner import LATE, Group, GroupPlan, Member, Obstacle, plan_group
from fleet.placement.groups.remedies import remedies
from fleet.services.base.context import Context
from fleet.services.scheduling import survival_proof
from fleet.services.scheduling.place import Refusal
from fleet.services.scheduling.survival_proof import Growing, Proven, Unproven
from fleet.services.scheduling.walk_events import no_capacity

REMEDY_SECONDS: Final = 2.0


def unproven_plan(group: Group) -> GroupPlan:
    return plan_group(replace(group, scenario=replace(group.scenario, survival=None)))


def search(ctx: Context, group: Group, began: float) -> GroupPlan:
    """Under `SURVIVE=node`, each member gets a proof of its own only if the one for all of them fails."""
    plan = unproven_plan(group)
    if group.scenario.frame.config.survive == "none" or not plan.members:
        return plan
    proven = _forecast(ctx, group, plan.members, began)
    if isinstance(proven, Proven):
        return replace(plan, warnings=survival_proof.warnings_of(proven.events))
    plan = plan_group(group)
    # Admission proves all members at once, and that proof may miss what the single ones have found.
    while plan.members:
        proven = _forecast(ctx, group, plan.members, began)
        if isinstance(proven, Proven):
            return replace(plan, warnings=survival_proof.warnings_of(proven.events))
        if proven is Unproven.LATE:
            return replace(plan, obstacle=LATE, is_exact=False)
        veto = proven.veto
        obstacle = Obstacle(veto.code, veto.detail, veto.stage)
        plan = GroupPlan(members=plan.members[:-1], obstacle=obstacle, is_exact=False)
    return plan


def _forecast(ctx: Context, group: Group, members: Sequence[Member], began: float) -> Proven | Unproven:
    """Make the proof of an admission, but on the guests for which no admission waits."""
    request = group.scenario.request
    frame = group.scenario.frame
    body = request.model_dump(mode="json", exclude_defaults=True)
    amounts = request.amounts(frame.config.instance_overhead_mb)
    growing = [
        Growing.of(member.decision, member.at, uuid, body, amounts)
        for member, uuid in zip(members, group.uuids, strict=False)
    ]
    with survival_proof.proving(replace(ctx, guest_cache=ctx.advice_guest_cache), frame, growing, began) as proven:
        return proven


def refusal_of(ctx: Context, group: Group, plan: GroupPlan) -> Refusal:
    obstacle = plan.obstacle
    assert obstacle is not None
    if isinstance(obstacle, Decision):
        refusal = Refusal.of(obstacle)
    elif isinstance(obstacle, Denial):
        code, detail, extra = no_capacity(obstacle.stage, obstacle.figures)
        refusal = Refusal(code, detail, stage="capacity_guard", transient=True, extra=extra)
    elif isinstance(obstacle, RangeRoom):
        full = obstacle.refusal()
        refusal = Refusal(full.code, full.detail, stage="addresses", transient=True, extra=full.extra)
    else:
        refusal = Refusal(obstacle.code, obstacle.detail, stage=obstacle.stage, transient=True)
    if obstacle is LATE or refusal.code in {"invalid_request", "unknown_image", "node_not_found"}:
        return refusal  # these say nothing about capacity

    deadline = ctx.elapsed() + REMEDY_SECONDS
    found = remedies(replace(group, is_late=lambda: group.is_late() or ctx.elapsed() >= deadline), plan)
    count = len(group.uuids)
    fits = len(plan.members)
    return replace(
        refusal,
        detail=shortfall_text(count=count, fits=fits, exact=plan.is_exact) + refusal.detail,
        extra={**refusal.extra, "count": count, "fits": fits, "exact": plan.is_exact},
        remedies=lambda: found,
    )
