"""Dry runs: where a request would go, and how many of a shape fit. Both check the payer (a claim or the cluster)."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

import numpy as np

from fleet.ledger.capacity import locked_neighbours
from fleet.ledger.capacity.rule_scope import Change
from fleet.ledger.claims import claim_headroom
from fleet.ledger.nodes import abilities
from fleet.ledger.records import instance_names, watches
from fleet.model import custom_resources
from fleet.model.decision import Decision
from fleet.model.errors import Conflict
from fleet.model.guest_warnings import guest_warnings
from fleet.model.input_errors import invalid
from fleet.model.neighbour_rules import warnings_of
from fleet.model.request import InstanceRequest, PlacementRequest, Reason, with_pools
from fleet.model.resources import Amounts
from fleet.placement import stocks
from fleet.placement.cause import undeclared_resource, unknown_pool
from fleet.placement.choice import as_tried, best_node
from fleet.placement.cluster_view import ClusterView
from fleet.placement.explain.counterfactuals import Remedy, of_refusal
from fleet.placement.explain.shape_count import ShapeCount, count_shape
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.moves.receivers import Way, receivers, surviving_pools, way_after_loss
from fleet.placement.pipeline import decide
from fleet.placement.query import MOVES, PlacementQuery
from fleet.services.base.context import Context
from fleet.services.base.declared_resources import drop_zero_amounts, require_declared
from fleet.services.explaining import payer_check
from fleet.services.operations import addresses, hardware_moves
from fleet.services.operations.migration_destinations import require_movable
from fleet.services.operations.new_instance import placement_request, with_image
from fleet.services.operations.refit import refit_of
from fleet.services.scheduling import misspellings, nothing_to_boot, over_claim, reschedule, survival_proof
from fleet.services.scheduling.decided import avoiding
from fleet.services.scheduling.reschedule import move_request, resize_request
from fleet.services.scheduling.survival_proof import Growing, Proven, Unproven
from fleet.services.scheduling.walk_events import no_capacity


@dataclass(frozen=True, slots=True)
class Explanation:
    decision: Decision
    charged_to: dict[str, Any]
    remedies: Sequence[Remedy] | None  # None: the request would be admitted
    warnings: Sequence[str] = ()  # of the real request, if it goes to the first node

    def as_dict(self, limit: int | None = None) -> dict[str, Any]:
        """Return the public form, with at most `limit` nodes in each list."""
        form = {**self.decision.as_dict(limit), "charged_to": self.charged_to}
        form["ranked_total"] = len(self.decision.ranked_indices)
        if self.warnings:
            form["warnings"] = [*self.decision.warnings, *self.warnings]
        return form if self.remedies is None else {**form, "remedies": [remedy.as_dict() for remedy in self.remedies]}


def explain(ctx: Context, namespace: str, request: InstanceRequest, *, seed: int | None = None) -> Explanation:
    """Explain a create. Every stage checks every node."""
    request = drop_zero_amounts(ctx.database, request)
    if request.unique_name:
        instance_names.require_free(ctx.database, namespace, request.name)
    addresses.require_free(ctx.database, request)
    placement = placement_request(namespace, *with_image(ctx, namespace, request))
    explanation = explain_request(ctx, placement, seed, placement.amounts(ctx.configuration().instance_overhead_mb))
    of_tags = misspellings.tag_warnings(ctx, namespace, request)
    return replace(explanation, warnings=(*explanation.warnings, *guest_warnings(request), *of_tags))


def explain_again(
    ctx: Context,
    instance_uuid: str,
    reason: Reason,
    *,
    target: Mapping[str, int] | None = None,
    resources: Mapping[str, int | None] | None = None,
    dedicated: bool | None = None,
    huge_pages_mb: int | None = None,
    node: str | None = None,
    destinations: Sequence[str] | None = None,
    replaces_devices: bool = False,
    names_nodes: bool = True,
) -> Explanation:
    """Explain a move, or a resize to the amounts in `target`. Raises as `reschedule.subject` does."""
    refit = None
    if reason is Reason.RESIZE:
        view = reschedule.subject(ctx, instance_uuid).instance
        size = view.size._replace(**(target or {}))
        require_declared(ctx.database, "custom_resources", resources or {}, known=view.custom_resources)
        amounts = custom_resources.resized(view.custom_resources, resources or {})
        refit = refit_of(ctx.database, view, size, amounts, dedicated=dedicated, huge_pages_mb=huge_pages_mb)
        reserved = Amounts(*(refit.reserved if refit else size))
        options = refit.options if refit else None
        subject, charge, request = resize_request(ctx, instance_uuid, reserved, amounts, options)
        try:
            hardware_moves.require_replaceable(ctx.database, view)
        except Conflict:
            request = request.model_copy(update={"destinations": [subject.node]})
        added = charge - subject.charge.amounts
    else:
        subject, request = move_request(ctx, instance_uuid, reason, node=node, destinations=destinations)
        added = Amounts()
        pin = subject.instance.broken_pin
        if pin and node is None and reason is Reason.MIGRATE:
            is_allowed = destinations is None or pin in destinations
            request = request.model_copy(update={"destinations": [pin] if is_allowed else []})
    explanation = explain_request(ctx, _among_receivers(ctx, subject.node, request), None, added)
    if refit is not None:
        return replace(explanation, warnings=(*refit.warnings(names_addresses=names_nodes), *explanation.warnings))
    if reason is Reason.MIGRATE:
        try:
            require_movable(subject.instance, node)
            hardware_moves.require_replaceable(ctx.database, subject.instance, replaces_devices=replaces_devices)
        except Conflict as conflict:  # where it would fit is still worth knowing
            return replace(explanation, warnings=(f"a migration is refused: {conflict.detail}", *explanation.warnings))
    if reason is not Reason.RESIZE and (data_lost := hardware_moves.data_left_behind(ctx.database, subject.instance)):
        return replace(explanation, warnings=(data_lost, *explanation.warnings))
    return explanation


def _among_receivers(ctx: Context, home: str, request: PlacementRequest) -> PlacementRequest:
    """Leave out the nodes that could not take the guest from its node."""
    nodes = {node.name: node for node in abilities.listing(ctx.database)}
    source = nodes.get(home)
    if source is None:
        return request
    pools = {disk.pool for disk in request.disks}
    surviving = surviving_pools(source, nodes.values(), pools if request.reason is Reason.EVACUATE else ())
    way = way_after_loss(source, is_shared=surviving == pools)
    if request.reason is not Reason.EVACUATE and way is not Way.PLACE:
        way = Way.MIGRATE
    unable = nodes.keys() - {home, *receivers(source, nodes.values(), way, surviving)}
    if not unable:
        return request
    named = nodes if request.destinations is None else request.destinations
    return request.model_copy(update={"destinations": [name for name in named if name not in unable]})


def explain_request(ctx: Context, request: PlacementRequest, seed: int | None, added: Amounts) -> Explanation:
    """`added` is negative where a resize lowers the charge."""
    now = ctx.elapsed()
    view = ClusterView(ctx.views.with_mix(ctx.views.peek().frame, [request.strategy]))
    if (neighbours := ctx.neighbours.seen(view.frame, request, fresh_since=now)) is not None:
        view = ClusterView(view.frame.with_instances(neighbours))
    decision = decide(request, view, ctx.seed() if seed is None else seed, explain=True)
    query = PlacementQuery.of(request, view.frame)
    survives = None
    if view.config.survive == "node" and not decision.refused and survival_proof.is_needed(query, view.frame):
        decision, survives = _without_stranding(ctx, request, view, decision)
    decision = as_tried(decision, ctx.failing.last())

    grows = request.reason is not Reason.CREATE
    payer = claim_headroom.headroom_of(ctx.database, request.namespace or "", ctx.configuration(), request.pool)
    lost_mb = 0
    if not decision.refused and request.reason not in MOVES:
        lost = stocks.lost_memory(view.frame, request.resource_needs, query.holdings)
        lost_mb = int(lost[decision.ranked_indices[0]])
    stage, figures = payer_check.compare(payer, query, added, lost_mb)
    denial = no_capacity(stage, figures)
    refuses = {"code": denial.code, "detail": denial.detail} if any(figure.exceeded for figure in figures) else None
    is_unpaid = refuses is not None
    if isinstance(survives, Unproven) and not is_unpaid:
        refuses = {"code": survives.veto.code, "detail": survives.veto.detail}
    unclaimed = [figure.as_dict() for figure in payer.unclaimed.figures(added.floored(), grows=grows)]
    note = {**denial.extra, "unclaimed": unclaimed, "idle": payer.idle}
    charged_to = {"payer": str(stage), "claim": payer.claim, "dimensions": note["dimensions"], "refuses": refuses}
    if is_unpaid or decision.refused:
        return Explanation(decision, charged_to, of_refusal(request, view, decision, note))
    if isinstance(survives, Unproven):
        return Explanation(decision, charged_to, ())
    first = int(decision.ranked_indices[0])
    warnings = _broken_constraints(ctx, request, view.frame, first)
    warnings += nothing_to_boot.warnings(request, view.frame.nodes.attributes[first])
    warnings += misspellings.image_warnings(ctx, request, view.frame.nodes)
    if charged_to["claim"] and request.reason not in MOVES:
        warnings += over_claim.foreseen_warnings(ctx, request.namespace or "", added, query.added_resources)
    if survives and survives.unprotected:
        warnings += (survival_proof.WARNING,)
    return Explanation(decision=decision, charged_to=charged_to, remedies=None, warnings=warnings)


def _broken_constraints(ctx: Context, request: PlacementRequest, frame: FleetColumns, at: int) -> tuple[str, ...]:
    """Ask what admission asks. It looks only at instances of the request's namespace."""
    change = Change(
        uuid=request.instance or "",
        namespace=request.namespace or "",
        node_id=frame.nodes.node_ids[at],
        tags=request.tags,
        before=watches.get(ctx.database, request.instance) if request.instance else None,
        with_rules=frame.config.enforces_rules,
    )
    return warnings_of(locked_neighbours.foreseen(ctx.database, change))


def _without_stranding(
    ctx: Context, request: PlacementRequest, view: ClusterView, first: Decision
) -> tuple[Decision, Proven | Unproven]:
    """Rule out the best nodes until one strands no instance. If none is left, return the first decision and why."""
    began = ctx.elapsed()
    frame = view.frame
    body = request.model_dump(mode="json", exclude_defaults=True)
    amounts = request.amounts(frame.config.instance_overhead_mb)
    stranding: dict[str, Unproven] = {}
    decision = first
    while not decision.refused:
        growing = Growing.of(decision, best_node(decision, ctx.failing.last()), request.instance or "", body, amounts)
        with survival_proof.proving(ctx, frame, [growing], began) as proven:
            if isinstance(proven, Proven):
                return decision, proven
        if proven is Unproven.LATE:
            return first, proven
        stranding[growing.node] = proven
        decision = decide(avoiding(request, frame, stranding), view, first.seed, explain=True)
    return first, next(iter(stranding.values()))


@dataclass(frozen=True, slots=True)
class Capacity:
    frame: FleetColumns
    found: ShapeCount
    charged_to: dict[str, Any]

    def summary(self) -> dict[str, Any]:
        """Return the totals. `binds` names the payer, or else the dimension or stage that limits most nodes."""
        found = self.found
        payer = self.charged_to
        total = int(self.found.counts.sum())
        nodes = zip(found.bounds, np.bincount(found.bound).tolist(), strict=False)
        bounded = [{"binds": name, "reason": reason, "nodes": count} for (name, reason), count in nodes if count]
        bounded.sort(key=lambda entry: -entry["nodes"])
        # Nodes on which something still fits take precedence.
        fits = total
        binds = min(bounded, key=lambda entry: bool(entry["reason"]))["binds"] if bounded else None
        if found.reserve and found.reserve[0] < fits:
            fits = found.reserve[0]
            binds = f"failure_reserve {found.reserve[1]}"
        if payer["fits"] is not None and payer["fits"] < fits:
            fits = payer["fits"]
            binds = f"{payer['payer']} {payer['binds']}"
        return {
            "fits": fits,
            "binds": binds,
            "on_nodes": total,
            "nodes": len(self.frame),
            "nodes_with_room": int(np.count_nonzero(found.counts)),
            "bounded": bounded,
            "charged_to": payer,
        }

    def nodes(self, after: int, limit: int) -> list[dict[str, Any]]:
        """Return a page of nodes, ordered by falling count and then by name."""
        found = self.found
        node_index = self.frame.nodes
        page = []
        for at in np.lexsort((node_index.name_rank, -found.counts))[after : after + limit]:
            binds, reason = found.bounds[found.bound[at]]
            page.append({"node": node_index.names[at], "fits": int(found.counts[at]), "binds": binds, "reason": reason})
        return page


def capacity(ctx: Context, namespace: str, shape: InstanceRequest) -> Capacity:
    config = ctx.configuration()
    frame = ctx.views.peek().frame
    shape = with_pools(shape, config.new_disks_pool)
    request = PlacementRequest.of(drop_zero_amounts(ctx.database, shape, "resource"), namespace)
    query = PlacementQuery.of(request, frame)
    if problem := undeclared_resource(query, frame):
        raise invalid("resource", problem)
    if misspelled := unknown_pool(query, frame):
        field, problem = misspelled
        raise invalid("pool" if field == "pool" else "data_disk", problem)
    payer = claim_headroom.headroom_of(ctx.database, namespace, config, request.pool)
    found = count_shape(request, frame)
    return Capacity(frame, found, payer_check.count(payer, request, config.instance_overhead_mb, found))
