"""Reads from the ledger what a request would meet, for `rehearse` and the search for remedies."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from fleet.ledger.capacity import charges
from fleet.ledger.claims import claim_headroom
from fleet.ledger.records import instances
from fleet.ledger.records.instances import InstanceView
from fleet.model.hardware.hardware import exclusive_of, locked_mb_of, options_of
from fleet.model.request import PlacementRequest, Reason
from fleet.placement.explain.command import Command
from fleet.placement.explain.counterfactuals import Remedy, of_refusal
from fleet.placement.explain.edits import disk_field
from fleet.placement.explain.rehearsal import Scenario, Verdict, rehearse
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.moves.layout import PlannedMove
from fleet.placement.moves.make_room import Rehearsal
from fleet.placement.query import MOVES, PlacementQuery
from fleet.services.base.context import Context
from fleet.services.scheduling.survival_forecast import SurvivalForecast


def scenario_now(ctx: Context, request: PlacementRequest, seed: int | None = None) -> Scenario:
    now = ctx.elapsed()
    frame = ctx.views.with_mix(ctx.views.peek().frame, [request.strategy])
    neighbours = ctx.neighbours.seen(frame, request, fresh_since=now)
    if neighbours is not None:
        frame = frame.with_instances(neighbours)
    return scenario_on(ctx, request, frame, ctx.seed() if seed is None else seed)


def rehearsal_after_moves(ctx: Context, request: PlacementRequest) -> Rehearsal:
    scenario = scenario_now(ctx, request, seed=0)  # a fixed seed gives a create the plan of its dry run
    survival = SurvivalForecast(ctx, scenario.frame, ctx.elapsed())

    def rehearsal(frame: FleetColumns, moves: Sequence[PlannedMove]) -> Verdict:
        frame = ctx.views.with_mix(frame, [request.strategy])
        return rehearse(replace(scenario, frame=frame, survival=replace(survival, moves=moves)))

    return rehearsal


def remedies_for(
    ctx: Context, request: PlacementRequest, frame: FleetColumns, seed: int, note: Mapping[str, Any]
) -> Sequence[Remedy]:
    """Return the remedies for a real refusal on `frame`. `note` is the last refusal of a guard, if any."""
    if request.reason is Reason.CREATE:
        request = request.model_copy(update={"destinations": None})  # vetoes have narrowed them
    if frame.config.survive == "node" and request.reason not in MOVES:
        scenario = scenario_now(ctx, request, seed)  # a proof needs the guests, which no decision stores
        if request.reason is not Reason.CREATE and scenario.frame.instances.get(request.instance or "") is None:
            return ()
    else:
        scenario = scenario_on(ctx, request, frame, seed)
    return of_refusal(scenario, command_of(ctx, scenario), note)


def scenario_on(ctx: Context, request: PlacementRequest, frame: FleetColumns, seed: int) -> Scenario:
    overhead_mb = None
    if request.reason is Reason.RESIZE and _has_exact_memory(request, frame):
        instance = instances.get(ctx.database, request.instance or "")
        overhead_mb = _own_overhead_mb(ctx, instance) if instance else None
    return Scenario(
        request=request,
        frame=frame,
        seed=seed,
        payer=claim_headroom.headroom_of(ctx.database, request.namespace or "", ctx.configuration()),
        survival=SurvivalForecast(ctx, frame, ctx.elapsed()),
        failing=frozenset(ctx.failing.last()),
        overhead_mb=overhead_mb,
    )


def command_of(ctx: Context, scenario: Scenario) -> Command:
    request = scenario.request
    frame = scenario.frame
    command = replace(Command.of(request, frame), names_destinations=False)
    is_placed = request.reason in {Reason.RESIZE, Reason.MIGRATE}
    instance = instances.get(ctx.database, request.instance or "") if is_placed else None
    if instance is None:
        return command
    is_bound = instance.pin or (request.gpus and not instance.is_off) or PlacementQuery.of(request, frame).must_stay
    command = replace(command, can_move=command.can_move and not is_bound)
    if request.reason is Reason.MIGRATE:
        return command

    held_gb = {disk.name: disk.size_gb for disk in instance.data_disks}
    grown = {
        disk_field(position): held_gb.get(disk.name, 0) + 1
        for position, disk in enumerate(request.data_disks)
        if disk.size_gb > held_gb.get(disk.name, 0)
    }
    if grown or [disk.pool for disk in request.disks] != [disk.pool for disk in instance.disks]:
        return replace(command, least=grown)  # a disk command changes nothing but its disk

    offset_mb = 0
    if not _has_exact_memory(request, frame):
        offset_mb = frame.config.instance_overhead_mb - _own_overhead_mb(ctx, instance)
    # What a guest has stays charged until it has given it up, so less than that gains nothing.
    held = {"disk_gb": instance.disk_gb, **instance.custom_resources}
    is_refitted = instance.is_off and (request.dedicated or request.huge_pages_mb)
    if not is_refitted:
        held |= {"cpus": instance.cpus, "memory_mb": instance.memory_mb - offset_mb}
    least = {name: max(amount, held.get(name, 0)) for name, amount in command.least.items()}
    record = frame.instances.get(instance.uuid)
    present = {
        **options_of(record.holdings if record else ()),
        "cpus": instance.cpus,
        "memory_mb": instance.memory_mb - offset_mb,
        "disk_gb": instance.disk_gb,
    }
    return replace(command, least=least, memory_offset_mb=offset_mb, present=present, can_unpin=instance.is_on_pin)


def _has_exact_memory(request: PlacementRequest, frame: FleetColumns) -> bool:
    """Otherwise `reschedule.request_body` has shifted the memory, so that today's overhead gives the right charge."""
    record = frame.instances.get(request.instance or "")
    if record is None:
        return False
    is_locked = locked_mb_of(record.holdings) or exclusive_of(record.holdings).memory_mb
    return bool(is_locked or request.dedicated or request.huge_pages_mb)


def _own_overhead_mb(ctx: Context, instance: InstanceView) -> int:
    charge = charges.on_node(ctx.database, instance.uuid, instance.node_id)
    return charge.size.memory_mb - instance.memory_mb if charge else ctx.configuration().instance_overhead_mb
