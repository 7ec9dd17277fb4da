"""The changes with which a whole group would fit. A new plan verifies each of them."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import partial
from itertools import chain, islice
from typing import Final

import numpy as np

from fleet.model.capacity.payer import Denial
from fleet.model.capacity.resources import CLUSTER_DIMENSIONS, Amounts
from fleet.model.instances.instance_group import NODE
from fleet.model.networks.cluster_network import RangeRoom
from fleet.model.nodes.node import Offer
from fleet.model.request import PlacementRequest
from fleet.model.scheduling.decision import Decision
from fleet.placement.explain import payer_edits, what_if
from fleet.placement.explain.command import Command
from fleet.placement.explain.counterfactuals import OBSTACLES_MAX, REMEDIES_MAX, Remedy
from fleet.placement.explain.edits import Edit, amount_of, change_of, in_whole_pages, lowering, updated
from fleet.placement.explain.explanation import cheapest, counted
from fleet.placement.explain.new_nodes import registration
from fleet.placement.explain.relaxations import Relaxations
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.groups.planner import LATE, Group, GroupPlan, Together, plan_group, plan_on_nodes
from fleet.placement.trace import DecisionTrace

RELAXATIONS_TRIED_MAX: Final = 12


def remedies(group: Group, plan: GroupPlan) -> list[Remedy]:
    """Return those that are found before the group is late."""
    obstacle = plan.obstacle
    if isinstance(obstacle, Decision) and obstacle.code in {"invalid_request", "unknown_image"}:
        return []
    found = []
    fits = len(plan.members)
    if fits and obstacle is not LATE:
        count = len(group.uuids)
        fewer = Edit(f"ask for {counted(fits, 'instance')} instead of {count}", [change_of("count", count, fits)])
        found.append(_remedy([fewer], plan))
    has_only_payer_to_pass = isinstance(obstacle, Denial) and plan_on_nodes(group).obstacle is None
    if has_only_payer_to_pass:
        found += list(_verified(group, [])) or _new_nodes(group, plan)
    elif isinstance(obstacle, RangeRoom):
        found += _wider_range(group, obstacle, len(group.uuids) - fits)
    else:
        found += chain(_less_apart(group), _relaxed(group, plan), _new_nodes(group, plan))
    found += _smaller(group)
    return sorted(found, key=lambda remedy: remedy.by != "caller")[:REMEDIES_MAX]


def _remedy(edits: Sequence[Edit], plan: GroupPlan) -> Remedy:
    return replace(Remedy.of(edits, None), nodes=len({member.at for member in plan.members}))


def _verified(group: Group, edits: Sequence[Edit]) -> Iterator[Remedy]:
    """Yield the remedy if the edits give all members a node. Add what the quota and the claim need then."""
    changed = group.after(edits)
    plan = plan_on_nodes(changed)
    if plan.obstacle is not None:
        return
    together = Together.of(changed.scenario, plan.members)
    for _ in range(OBSTACLES_MAX):
        denial = together.denial
        if denial is None:
            if edits:
                yield _remedy(edits, plan)
            return
        further = payer_edits.by_operator(together, None, denial)
        together = together.after(further)
        edits = [*edits, *further]


def _wider_range(group: Group, full: RangeRoom, missing: int) -> Iterator[Remedy]:
    def range_on(request: PlacementRequest, offer: Offer | None) -> RangeRoom | None:
        room = group.range_on(request, offer)
        return full._replace(total=full.total + missing) if room == full else room

    if (
        len(group.scenario.request.networks) <= 1 and full.ip_version is None
    ):  # otherwise the second fullest range may refuse
        wider = full.total + missing
        text = f"widen the range of network {full.network} from {full.total} to {wider} addresses"
        edit = Edit(text, [{"action": "widen-range", **change_of("addresses_total", full.total, wider)}])
        yield from _verified(replace(group, range_on=range_on), [edit])


def _less_apart(group: Group) -> list[Remedy]:
    apart = group.apart
    if apart is None:
        return []
    others = tuple(rule for rule in group.scenario.request.placement_rules if rule != apart)
    if apart.within is not None:
        by_node = replace(apart, within=None)
        text = f"keep the members apart by node instead of by {apart.within}"
        edit = Edit(text, [change_of("apart", apart.within, NODE)], {"placement_rules": (*others, by_node)})
        found = list(_verified(replace(group, apart=by_node), [edit]))
        if found:
            return found
    edit = Edit("let members share a node", [change_of("apart", apart.within or NODE, "")], {"placement_rules": others})
    return list(_verified(replace(group, apart=None), [edit]))


def _relaxed(group: Group, plan: GroupPlan) -> Iterator[Remedy]:
    """Try what would help the first member that has no node."""
    if not isinstance(plan.obstacle, Decision) or not len(group.scenario.frame) or group.is_late():
        return
    trace = plan.obstacle.evidence
    assert isinstance(trace, DecisionTrace)
    options = Relaxations(group.scenario.request, trace.frame)
    helping = (one for one in options if one.kind != "amount" and options.would_fit(one).any())
    for relaxation in islice(helping, RELAXATIONS_TRIED_MAX):
        at = cheapest(trace.frame, options.would_fit(relaxation), np.zeros(len(trace.frame)) + relaxation.cost)
        edit = relaxation.edit if isinstance(relaxation.edit, Edit) else relaxation.edit(at, options.names[at])
        # The caller has not written the rule of `apart`, so only `_less_apart` advises on it.
        keeps_apart = group.apart in (None, *updated(group.scenario.request, edit.fields).placement_rules)
        if edit.lowers is None and keeps_apart:
            yield from _verified(group, [edit])


def _smaller(group: Group) -> Iterator[Remedy]:
    request = group.scenario.request
    plans: dict[tuple[str, int], GroupPlan] = {}

    def edit_of(name: str, amount: int) -> Edit:
        return lowering(request, name, in_whole_pages(request, amount) if name == "memory_mb" else amount)

    def fits(name: str, amount: int) -> bool:
        plans[name, amount] = plan_group(group.after([edit_of(name, amount)]))
        return plans[name, amount].obstacle is None

    for name, least in Command.of(request, group.scenario.frame).least.items():
        largest = payer_edits.bisect_largest(partial(fits, name), least, amount_of(request, name) - 1)
        if largest is not None and not group.is_late():  # a late search may have ended far too low
            yield _remedy([edit_of(name, largest)], plans[name, largest])


def _new_nodes(group: Group, plan: GroupPlan) -> list[Remedy]:
    """Offer a node for each member that has none, and a further one if the failure reserve needs it."""
    request = group.scenario.request
    frame = group.scenario.frame
    node = what_if.new_node(request, frame, Amounts())
    if node is None or node.capacity is None or group.is_late():
        return []
    own_labels = [key for key, value in node.labels.items() if value == what_if.UNIQUE_LABEL]
    limits = node.capacity.limits

    def with_nodes(before: FleetColumns, count: int) -> FleetColumns:
        after = what_if.with_copies(before, node, count)
        for key in own_labels:
            for at in range(len(before), len(after)):
                after = what_if.with_label(after, at, key, f"{what_if.UNIQUE_LABEL}-{at}")
        return after

    def registering(count: int) -> Edit:
        added = {name: count * getattr(limits, name) for name in CLUSTER_DIMENSIONS}
        edit = registration(request, frame, node, Amounts(), count)
        return replace(edit, fleet=partial(with_nodes, count=count), payer=lambda payer: payer.with_total(added))

    missing = len(group.uuids) - len(plan.members)
    found = list(_verified(group, [registering(missing)]))
    if not found and frame.config.survive == "node":
        found = list(_verified(group, [registering(missing + 1)]))
    return found
