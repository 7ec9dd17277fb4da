"""Dry runs: where a request would go, and how many of a shape fit. Both check the payer (a claim or the cluster)."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

import numpy as np

from fleet.ledger.capacity import locked_neighbours
from fleet.ledger.capacity.rule_scope import Change
from fleet.ledger.nodes import abilities
from fleet.ledger.records import instance_names, watches
from fleet.model import closed_pools, custom_resources
from fleet.model.admission import Stage
from fleet.model.ceilings import under_ceilings
from fleet.model.decision import Decision
from fleet.model.errors import Conflict, NeedsStop, RangeFull
from fleet.model.guest_warnings import guest_warnings
from fleet.model.input_errors import invalid
from fleet.model.neighbour_rules import warnings_of
from fleet.model.request import InstanceRequest, PlacementRequest, Reason, with_pools
from fleet.model.resources import Amounts
from fleet.placement.cause import undeclared_resource, unknown_pool
from fleet.placement.choice import as_tried
from fleet.placement.explain.counterfactuals import Remedy, search
from fleet.placement.explain.rehearsal import Scenario, Verdict, rehearse
from fleet.placement.explain.shape_count import ShapeCount, count_shape
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.moves.receivers import Way, receivers, surviving_pools, way_after_loss
from fleet.placement.query import PlacementQuery, on_other_networks
from fleet.services.base.context import Context
from fleet.services.base.declared_resources import drop_zero_amounts, require_declared
from fleet.services.explaining import admitted_count
from fleet.services.operations import addresses, hardware_moves, joining
from fleet.services.operations.migration_destinations import (
    ONLY_ADMIN_NAMES_NODE,
    allowed_destinations,
    resize_destinations,
)
from fleet.services.operations.new_instance import placement_request, with_image
from fleet.services.operations.refit import refit_of
from fleet.services.operations.submit import require_no_rescue
from fleet.services.scheduling import misspellings, nothing_to_boot, over_claim, reschedule
from fleet.services.scheduling.advice import command_of, scenario_now
from fleet.services.scheduling.reschedule import leaving_request, resize_request
from fleet.services.scheduling.walk_events import no_capacity


@dataclass(frozen=True, slots=True)
class Explanation:
    decision: Decision
    charged_to: dict[str, Any]
    remedies: Sequence[Remedy] | None  # None: the request would be admitted
    warnings: Sequence[str] = ()  # of the real request, if it goes to the first node
    obstacle: str | None = None  # why a migration is refused, wherever the guest fits

    def as_dict(self, limit: int | None = None) -> dict[str, Any]:
        """Return the public form, with at most `limit` nodes in each list."""
        form = {**self.decision.as_dict(limit), "charged_to": self.charged_to}
        form["ranked_total"] = len(self.decision.ranked_indices)
        if self.obstacle:
            form["obstacle"] = self.obstacle
        if self.warnings:
            form["warnings"] = [*self.decision.warnings, *self.warnings]
        return form if self.remedies is None else {**form, "remedies": [remedy.as_dict() for remedy in self.remedies]}


def explain(ctx: Context, namespace: str, request: InstanceRequest, *, seed: int | None = None) -> Explanation:
    """Explain a create. Every stage checks every node."""
    request = drop_zero_amounts(ctx.database, request)
    ctx.configuration.follow_networks()
    request = joining.resolved(ctx, namespace, request)
    if request.unique_name:
        instance_names.require_free(ctx.database, namespace, request.name)
    addresses.require_free(ctx.database, request)
    placement = placement_request(namespace, *with_image(ctx, namespace, request))
    closed_pools.require_open_for(ctx.configuration(), namespace, placement)
    explanation = explain_request(ctx, placement, seed)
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
    may_choose_node: bool = True,
    as_stopped: bool = False,
) -> Explanation:
    """Explain a move, or a resize to the amounts in `target`. Raises as `reschedule.subject` does."""
    refit = None
    obstacle = None
    subject = reschedule.subject(ctx, instance_uuid, as_stopped=as_stopped)
    require_no_rescue(subject.instance)
    if reason is Reason.RESIZE:
        view = subject.instance
        size = view.size._replace(**(target or {}))
        require_declared(ctx.database, "custom_resources", resources or {}, known=view.custom_resources)
        amounts = custom_resources.resized(view.custom_resources, resources or {})
        refit = refit_of(ctx.database, view, size, amounts, dedicated=dedicated, huge_pages_mb=huge_pages_mb)
        reserved = Amounts(*(refit.reserved if refit else size))
        options = refit.options if refit else None
        subject, _, request = resize_request(ctx, instance_uuid, reserved, amounts, options, as_stopped=as_stopped)
        if view.is_on_pin:  # the advice to unpin it must hold for the real resize
            reachable = resize_destinations(ctx, view, amounts, abilities.listing(ctx.database))
            request = request.model_copy(update={"destinations": reachable})
        try:
            hardware_moves.require_replaceable(ctx.database, view)
        except Conflict:
            request = request.model_copy(update={"destinations": [subject.node]})
    else:
        request = leaving_request(ctx, subject, reason, node=node, destinations=destinations)
        pin = subject.instance.broken_pin
        if pin and node is None and reason is Reason.MIGRATE:
            is_allowed = destinations is None or pin in destinations
            request = request.model_copy(update={"destinations": [pin] if is_allowed else []})
    if reason is Reason.MIGRATE and node is not None and not may_choose_node:
        obstacle = ONLY_ADMIN_NAMES_NODE
    elif reason is Reason.MIGRATE:
        try:
            allowed = allowed_destinations(ctx, subject.instance, node, None, replaces_devices=replaces_devices)
        except NeedsStop as conflict:  # this answer cannot vouch for its advice
            obstacle = conflict.problem
        except Conflict as conflict:  # where it would fit is still worth knowing
            obstacle = conflict.detail
        else:
            if allowed is not None and node is None and request.destinations is None:
                request = request.model_copy(update={"destinations": list(allowed)})
    request = _among_receivers(ctx, subject.node, request)
    explanation = explain_request(
        ctx, request, None, names_destinations=destinations is not None, advises=not as_stopped
    )
    if refit is not None:
        return replace(explanation, warnings=(*refit.warnings(names_addresses=names_nodes), *explanation.warnings))
    if obstacle is not None:
        warnings = (f"a migration is refused: {obstacle}", *explanation.warnings)
        return replace(explanation, warnings=warnings, obstacle=obstacle)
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


def explain_request(
    ctx: Context, request: PlacementRequest, seed: int | None, *, names_destinations: bool = False, advises: bool = True
) -> Explanation:
    scenario = scenario_now(ctx, request, seed)
    frame = scenario.frame
    verdict = rehearse(scenario, explain=True)
    decision = as_tried(verdict.decision, scenario.failing)
    charged_to = _charged_to(scenario, verdict)
    if not verdict.is_admitted:
        command = replace(command_of(ctx, scenario), names_destinations=names_destinations)
        return Explanation(decision, charged_to, search(scenario, command, verdict) if advises else ())
    first = int(decision.ranked_indices[0])
    if request.reason is Reason.CREATE:
        error = joining.foreseen_refusal(ctx, request.namespace or "", request, frame.nodes.attributes[first].offer)
        elsewhere = on_other_networks(request, frame, first) if isinstance(error, RangeFull) else None
        if elsewhere is not None:
            explanation = explain_request(ctx, elsewhere, seed, advises=False)
            if explanation.remedies is None:
                return explanation
        if error is not None:
            return Explanation(decision, {**charged_to, "refuses": {"code": error.code, "detail": error.detail}}, ())
    warnings = _broken_constraints(ctx, request, frame, first)
    warnings += nothing_to_boot.warnings(request, frame.nodes.attributes[first])
    warnings += misspellings.image_warnings(ctx, request, frame.nodes)
    if charged_to["claim"]:
        warnings += over_claim.foreseen_warnings(ctx, request.namespace or "", scenario.bill(None))
    warnings += verdict.survival.warnings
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


def _charged_to(scenario: Scenario, verdict: Verdict) -> dict[str, Any]:
    payer = scenario.payer
    assert payer is not None
    bill = scenario.bill(verdict.at)
    stage = payer.stage
    figures = payer.figures(bill)
    refuses = None
    denials = payer.denials(bill)
    if denials and not (verdict.decision.refused and denials[0].stage is Stage.RESERVE):  # its stage says that
        refusal = no_capacity(denials[0].stage, denials[0].figures)
        refuses = {"code": refusal.code, "detail": refusal.detail}
        if denials[0].stage is not Stage.RESERVE:
            stage, figures, _ = denials[0]
    elif verdict.survival.refusal:
        code = "placement_busy" if verdict.survival.is_late else "out_of_capacity"
        refuses = {"code": code, "detail": verdict.survival.refusal}
    return {
        "payer": str(stage),
        "claim": payer.claim.uuid if payer.claim else None,
        "dimensions": [figure.as_dict() for figure in figures],
        "refuses": refuses,
    }


@dataclass(frozen=True, slots=True)
class Capacity:
    frame: FleetColumns
    found: ShapeCount
    charged_to: dict[str, Any]
    proven: admitted_count.ProvenCount | None = None  # under `SURVIVE=node`
    by_ranges: admitted_count.RangeCount | None = None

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
        if self.by_ranges is not None and self.by_ranges.fits < fits:
            fits = self.by_ranges.fits
            binds = f"range {self.by_ranges.network}"
        fits_at_least = None
        if self.proven is not None and self.proven.fits < fits:
            if self.proven.is_complete:
                fits = self.proven.fits
                binds = "failure_reserve"
            else:  # in a large fleet, the sums are far nearer to the truth than the number of proofs
                fits_at_least = self.proven.fits
        return {
            "fits": fits,
            "fits_at_least": fits_at_least,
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
    shape = under_ceilings(shape, ctx.namespace_limits.ceilings(namespace))
    shape = with_pools(shape, config.new_disks_pool)
    ctx.configuration.follow_networks()
    shape = joining.resolved(ctx, namespace, shape)
    request = PlacementRequest.of(drop_zero_amounts(ctx.database, shape, "resource"), namespace)
    scenario = scenario_now(ctx, request)
    frame = scenario.frame
    query = PlacementQuery.of(request, frame)
    if problem := undeclared_resource(query, frame):
        raise invalid("resource", problem)
    if misspelled := unknown_pool(query, frame):
        field, problem = misspelled
        raise invalid("pool" if field == "pool" else "data_disk", problem)
    found = count_shape(request, frame)
    by_ranges = admitted_count.by_ranges(ctx, request, frame, found)
    by_sums = Capacity(frame, found, admitted_count.by_payer(scenario, found.locking), by_ranges=by_ranges)
    if frame.config.survive == "none":
        return by_sums
    most = by_sums.summary()["fits"]
    return replace(by_sums, proven=admitted_count.without_stranding(scenario, most))
