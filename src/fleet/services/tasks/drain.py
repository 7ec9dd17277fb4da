"""Draining a node: migrate what can move, wait for room, and stop no guest but a rescue system.

Each step compares the task with the node's charges, so it also handles instances that arrive or leave by other means.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final

from fleet.ledger.nodes import drains, node_names, node_registry
from fleet.ledger.nodes.drains import NodeResident
from fleet.ledger.nodes.node_registry import NodeView
from fleet.ledger.plan import Plan
from fleet.ledger.records import instances, operations
from fleet.ledger.records.instances import InstanceView
from fleet.ledger.records.task_state import tasks
from fleet.model.access.actor import UNKNOWN, Actor
from fleet.model.errors import Busy, Conflict, InvalidRequest, NodeNotFound, NotFound, RateLimited
from fleet.model.expected_values import Values
from fleet.model.input_errors import invalid
from fleet.model.lifecycle import InstanceState, OperationKind
from fleet.model.nodes.node import NodeState, Scheduling
from fleet.model.request import Reason
from fleet.model.tasks.task import PARALLEL, UNSTARTED, Move, MoveState, Task, TaskKind, TaskState
from fleet.model.tasks.task_params import DrainDetails, DrainParams, WaveMoveDetails
from fleet.placement.moves.companions import left_behind
from fleet.services.access.caller import Caller
from fleet.services.base.context import Context
from fleet.services.base.similar_names import similar_nodes
from fleet.services.inventory import nodes
from fleet.services.operations.acceptance import require_accepted
from fleet.services.operations.moves import migration_requests
from fleet.services.operations.moves.forecast import Forecast
from fleet.services.operations.moves.migration_destinations import allowed_destinations, offline_pool_problem
from fleet.services.operations.obstacles import Situation
from fleet.services.operations.power import end_rescue
from fleet.services.operations.snapshots import snapshot_schedule
from fleet.services.scheduling import reschedule
from fleet.services.scheduling.decided import Candidate
from fleet.services.scheduling.place import Refusal
from fleet.services.tasks import companion_moves, drain_siblings, restart_plan, steps
from fleet.services.tasks.companion_moves import Companions, Leaver

# `max_client_requests` in libvirtd.conf defaults to 5. Each migration occupies one request, and other calls need one.
LIBVIRT_PARALLEL_MAX: Final = 4


def preview(
    ctx: Context,
    name: str,
    *,
    destinations: Sequence[str] | None = None,
    allow_any: bool = False,
    parallel: int = PARALLEL,
    ignore_pins: bool = False,
) -> Task:
    """Simulate the moves one after another. `go` says whether all instances can move now."""
    node = nodes.get(ctx.database, name)
    if name in (destinations or ()):
        raise invalid("destinations", f"must not include {name}, the node to drain")
    if unknown := sorted(set(destinations or ()) - node_names.ids(ctx.database).keys()):
        raise NodeNotFound(f"no node is named {unknown[0]!r}", nearest=similar_nodes(ctx.database, unknown[0]))
    tasks.require_none_running(ctx.database, TaskKind.DRAIN, name)
    reason = ""
    if node.backend == "libvirt" and parallel > LIBVIRT_PARALLEL_MAX:
        reason = f"parallel moves were lowered from {parallel} to {LIBVIRT_PARALLEL_MAX}, the limit of a libvirt node"
        parallel = LIBVIRT_PARALLEL_MAX
    options = DrainDetails(
        destinations=destinations, any=allow_any or destinations is None, parallel=parallel, ignore_pins=ignore_pins
    )
    task = Task(kind=TaskKind.DRAIN, node=name, details=options.stored(), reason=reason, by=UNKNOWN)
    forecast = Forecast(ctx)
    residents = {resident.uuid: resident for resident in drains.residents(ctx.database, node.node_id)}
    task = replace(task, moves=tuple(steps.new_moves(task, residents.values())))
    foreseen: list[Move] = []
    for unit in companion_moves.units(ctx, task, task.moves):
        foreseen += foresee(ctx, task, forecast, node, residents, unit)
    moves = sorted(foreseen, key=lambda move: move.position)
    sizes = [residents[move.instance_uuid].memory_mb for move in moves if move.state is MoveState.PLANNED]
    mean_mb = sum(sizes) // max(1, len(sizes))
    planned = {move.instance_uuid: move.destination for move in moves if move.state is MoveState.PLANNED}
    seconds = steps.expected_seconds(ctx, len(sizes), parallel, destinations=planned, memory_mb=mean_mb, source=name)
    details = replace(options, go=len(sizes) == len(moves))
    return replace(task, moves=tuple(moves), expected_seconds=seconds, details=details.stored())


def foresee(
    ctx: Context,
    task: Task,
    forecast: Forecast,
    node: NodeView,
    residents: Mapping[str, NodeResident],
    unit: Move | Companions,
) -> list[Move]:
    if isinstance(unit, Companions):
        return _foresee_companions(ctx, task, forecast, node, residents, unit)[0]
    return [_foresee(ctx, task, forecast, node, residents[unit.instance_uuid], unit)[0]]


def start(ctx: Context, planned: Task, deadline_seconds: int | None = None, *, by: Actor) -> Task:
    """Store a preview as a task, and close its node to new instances."""
    options = replace(DrainDetails.of(planned.details), go=None)
    return steps.start(ctx, replace(planned, by=by, details=options.stored()), deadline_seconds)


def set_scheduling(
    ctx: Context, name: str, scheduling: Scheduling, caller: Caller, *, expected: Values | None = None
) -> NodeView:
    """Enable or cordon a node, and cancel its drain. After a crash in between, the next step cancels it."""
    task = tasks.running(ctx.database, TaskKind.DRAIN, name)
    node = nodes.schedule(ctx.database, name, scheduling, caller, expected=expected)
    if task is not None:
        with suppress(Conflict):  # it has just ended
            steps.cancel(ctx, task.id, by=caller.by)
    return node


def allow_for_shutdowns(ctx: Context, task: Task) -> Task:
    """A move waits behind a graceful stop or reboot, so the deadline grows by the longest timeout of these.

    Guests shut down side by side. A sum would also let a tenant put the deadline off for ever.
    """
    assert task.created_at is not None
    assert task.deadline_at is not None
    uuids = {move.instance_uuid for move in task.moves}
    shutdowns = operations.shutdowns_on(ctx.database, task.node, task.created_at)
    seconds = max((stop.shutdown_seconds for stop in shutdowns if stop.instance_uuid in uuids), default=0)
    params = DrainParams.of(task.params)
    further_seconds = seconds - params.grown_seconds
    if further_seconds <= 0:
        return task
    deadline_at = task.deadline_at + further_seconds * 1_000_000
    grown = replace(task, deadline_at=deadline_at, params=replace(params, grown_seconds=seconds).stored())
    ctx.database.unit(lambda conn: tasks.save_deadline(conn, grown))
    return grown


def step(ctx: Context, task: Task) -> None:
    node = node_registry.get(ctx.database, task.node)
    if node is None or node.scheduling is not Scheduling.DRAINING:
        steps.cancel(ctx, task.id, by=task.by)
        return
    snapshot_schedule.cancel_among(ctx, operations.open_on(ctx.database, node.node_id, OperationKind.SNAPSHOT), task.by)
    residents = {resident.uuid: resident for resident in leaving(ctx, task, node.node_id)}
    for resident in residents.values():
        if resident.has_rescue:
            end_rescue.request(ctx, resident.uuid, "its node is being drained", by=task.by)
    changed = list(_corrections(task, residents))
    if changed:
        if not steps.save(ctx, task, *changed):
            return
        by_position = {move.position: move for move in (*task.moves, *changed)}
        task = replace(task, moves=tuple(by_position.values()))
    if task.having(MoveState.MOVING, *UNSTARTED):
        start_moves(ctx, task, node, residents)
    elif not residents:
        steps.finish(ctx, task, TaskState.DONE)
    elif not any(map(_why_busy, residents.values())):
        names = [resident.name for resident in residents.values()]
        steps.finish(ctx, task, TaskState.FAILED, f"these instances could not move: {steps.listed(names)}")


def leaving(ctx: Context, task: Task, node_id: int) -> list[NodeResident]:
    """In a maintenance, a stopped guest leaves only if a guest that leaves requires it."""
    residents = drains.movable(ctx.database, node_id, task)
    staying = {resident.uuid for resident in residents if task.is_in_wave and resident.is_at_rest}
    if staying:
        companion_sets = companion_moves.find(ctx, task.node, [*task.moves, *steps.new_moves(task, residents)])
        requests = {uuid: request for companions in companion_sets for uuid, request in companions.requests.items()}
        staying = left_behind(staying, requests, ctx.configuration())
    return [resident for resident in residents if resident.uuid not in staying]


def _corrections(task: Task, residents: Mapping[str, NodeResident]) -> Iterator[Move]:
    """Yield the moves that are missing, are no longer needed, or get another attempt."""
    for move in task.moves:
        if move.instance_uuid not in residents and move.state not in {MoveState.MOVING, MoveState.DONE}:
            fate = "stopped, deleted or moved" if task.is_in_wave else "deleted or moved"
            yield replace(move, state=MoveState.DONE, destination=None, why=f"it was {fate} meanwhile")
        elif move.instance_uuid in residents and move.state is MoveState.DONE:
            yield steps.waiting(task, move, "it has returned to the node")
    yield from (move for move in steps.retries(task) if move.instance_uuid in residents)
    yield from steps.new_moves(task, residents.values())


def start_moves(ctx: Context, task: Task, node: NodeView, residents: Mapping[str, NodeResident]) -> None:
    parallel = DrainDetails.of(task.details).parallel
    free = parallel - len(task.having(MoveState.MOVING))
    due = steps.due(task) if free > 0 else []
    if not due:
        return
    needed = restart_plan.needed_nodes(ctx)
    stopped: set[str] = set()  # they stay, and their constraints hold back no move
    if task.is_in_wave:
        everyone = drains.residents(ctx.database, node.node_id)
        stopped = {guest.uuid for guest in everyone if guest.is_at_rest and guest.uuid not in residents}
    for unit in companion_moves.units(ctx, task, due, without=stopped):
        if free <= 0:
            return
        if isinstance(unit, Companions):  # they may exceed `parallel`; their copies then take turns on the node
            moves, leavers = _foresee_companions(ctx, task, Forecast(ctx), node, residents, unit, needed=needed)
            free -= companion_moves.start(ctx, task, leavers, moves)
            continue
        move = unit
        resident = residents[move.instance_uuid]
        choices = _choices(ctx, task, move)
        foreseen = move
        among = choices[0]
        # A doubtful move gets a dry run first, because each real refusal stores a decision and an event.
        if move.state is MoveState.WAITING or len(choices) > 1 or node.state is NodeState.MISSING or needed:
            foreseen, among = _foresee(ctx, task, Forecast(ctx, stopped), node, resident, move, needed=needed)
        why = foreseen.why
        if foreseen.state is MoveState.PLANNED:
            try:
                result = steps.migrate(ctx, task, foreseen, among, parallel=parallel)
                if not isinstance(result, Refusal):
                    free -= 1
                    continue
                why = steps.in_words(result, resident, among)
            except (Conflict, NotFound, NodeNotFound, InvalidRequest) as error:
                why = error.detail
        stays = foreseen if foreseen.state is MoveState.FAILED else steps.waiting(task, move, why)
        if not steps.save(ctx, task, stays):
            return


def _choices(ctx: Context, task: Task, move: Move) -> list[Sequence[str] | None]:
    """Return the sets of nodes to try, in order. None is any node. A destination that has failed comes last."""
    # The other drains of a maintenance's wave count on the room elsewhere, so a move keeps to the plan while it can.
    planned = WaveMoveDetails.of(move.details).planned
    if planned and _is_pressed(ctx, planned):
        planned = None
    if planned and move.state is MoveState.PLANNED:
        return [[planned]]
    options = DrainDetails.of(task.details)
    named = options.destinations
    choices: list[Sequence[str] | None] = []
    # Without `ignore_pins`, a pin that does not hold is the only destination anyway.
    instance = instances.get(ctx.database, move.instance_uuid) if options.ignore_pins else None
    pin = instance.broken_pin if instance else None
    if named is None and not move.attempts and pin is None and planned is None:
        return [None]
    known = node_names.ids(ctx.database)
    if planned in known:
        choices.append([planned])
    if pin is not None and pin in known and options.allows(pin):
        choices.append([pin])
    if named is not None:
        choices.append([name for name in named if name in known])
    if options.any:
        choices.append(None)
    if move.attempts:
        return [*_without(ctx, choices, [move.destination or ""]), *choices]
    return choices


def _is_pressed(ctx: Context, node: str) -> bool:
    known = ctx.views.recent_frame().nodes
    return known.pressed is not None and node in known.index and bool(known.pressed[known.index[node]])


def _without(ctx: Context, choices: list[Sequence[str] | None], avoided: Collection[str]) -> list[Sequence[str] | None]:
    if not avoided:
        return choices
    known = node_names.ids(ctx.database)
    return [sorted(set(known if names is None else names).difference(avoided)) for names in choices]


def _require_reachable_pin(task: Task, instance: InstanceView) -> None:
    pin = instance.broken_pin
    if pin and not DrainDetails.of(task.details).allows(pin):
        raise Conflict(f"the instance is pinned to node {pin}, which is not among the drain's destinations")


def _foresee(
    ctx: Context,
    task: Task,
    forecast: Forecast,
    node: NodeView,
    resident: NodeResident,
    move: Move,
    *,
    needed: Collection[str] = (),
) -> tuple[Move, Sequence[str] | None]:
    """Return the move as planned, waiting or failed, and the first of its choices that has room.

    It avoids the nodes that are `needed` by an evacuation.
    """
    choices = _without(ctx, _choices(ctx, task, move), needed)
    move = replace(move, destination=None, operation_id=None)
    why = _why_not_now(ctx, node, resident)
    instance = None if why else steps.instance_to_move(ctx, task, resident.uuid)
    if instance:
        for among in choices:
            try:
                _require_reachable_pin(task, instance)
                result = forecast.migrate(instance, among=among)
            except (Conflict, NotFound, InvalidRequest) as error:
                return replace(move, state=MoveState.FAILED, why=error.detail), None
            if not isinstance(result, Refusal):
                warnings = forecast.warnings(move.instance_uuid)  # they are true only of this node
                if warnings and WaveMoveDetails.are_in(move.details):  # no operator has seen them in a preview
                    return replace(move, state=MoveState.WAITING, why="; ".join(warnings)), None
                planned = replace(move, state=MoveState.PLANNED, destination=result, why="; ".join(warnings))
                if resident.has_rescue:
                    planned = replace(planned, why="; ".join(["its rescue ends, and it stays stopped", *warnings]))
                return planned, [result] if warnings else among
            why = steps.in_words(result, resident, among)
        why = drain_siblings.with_siblings(ctx, task, forecast, instance, why or "")
        if needed:
            why = f"{restart_plan.EVACUATION_FIRST} on {steps.listed(sorted(needed))}; {why}"
        if instance.broken_pin:
            why = f"it is pinned to node {instance.broken_pin}; {why}"
    return replace(move, state=MoveState.WAITING, why=why or ""), None


def _foresee_companions(
    ctx: Context,
    task: Task,
    forecast: Forecast,
    node: NodeView,
    residents: Mapping[str, NodeResident],
    companions: Companions,
    *,
    needed: Collection[str] = (),
) -> tuple[list[Move], list[Leaver]]:
    """Return the companions' unstarted moves as planned, waiting or failed, and those of them that could leave."""
    for move in companions.unstarted:
        why = _why_not_now(ctx, node, residents[move.instance_uuid])
        if why is not None:
            return _all_waiting(companions, move, why), []
    leavers = []
    failed = {}
    for move in companions.unstarted:
        try:
            leavers.append(_leaver(ctx, task, move, needed))
        except (Busy, RateLimited) as error:
            return _all_waiting(companions, move, error.detail), []
        except (Conflict, NotFound, InvalidRequest) as error:
            stays = replace(move, state=MoveState.FAILED, destination=None, operation_id=None, why=error.detail)
            failed[move.instance_uuid] = stays
    companions = replace(companions, moves={**companions.moves, **failed})
    foreseen = companion_moves.foresee_all(ctx, forecast, companions, leavers) if leavers else []
    instance_of = {leaver.move.instance_uuid: leaver.current.instance for leaver in leavers}
    for at, move in enumerate(foreseen):
        if move.state is MoveState.WAITING:
            why = drain_siblings.with_siblings(ctx, task, forecast, instance_of[move.instance_uuid], move.why)
            foreseen[at] = replace(move, why=why)
    return [*foreseen, *failed.values()], leavers


def waiting_leavers(ctx: Context, task: Task, uuids: Collection[str]) -> list[Leaver]:
    """Return those of the given instances whose moves wait only for a destination."""
    node = node_registry.get(ctx.database, task.node)
    if node is None or node.scheduling is not Scheduling.DRAINING:
        return []
    waiting = {move.instance_uuid: move for move in task.having(MoveState.WAITING) if move.instance_uuid in uuids}
    leavers = []
    for resident in drains.residents(ctx.database, node.node_id):
        if resident.uuid in waiting and _why_not_now(ctx, node, resident) is None:
            with suppress(Conflict, NotFound, InvalidRequest, RateLimited):  # the drain's own step reports it
                leavers.append(_leaver(ctx, task, waiting[resident.uuid]))
    return leavers


def _leaver(ctx: Context, task: Task, move: Move, needed: Collection[str] = ()) -> Leaver:
    """Raises Busy or RateLimited if the instance must wait, and another error if it cannot move."""
    queue = operations.unfinished(ctx.database, move.instance_uuid)
    current = reschedule.subject(ctx, move.instance_uuid)
    if current.node != move.source:
        raise Conflict(f"the instance is no longer on node {move.source}")
    instance = steps.as_seen_by(task, current.instance)
    _require_reachable_pin(task, instance)
    requests = []
    for among in _without(ctx, _choices(ctx, task, move), needed):
        destinations = allowed_destinations(ctx, instance, None, among)
        requests.append(reschedule.leaving_request(ctx, current, Reason.MIGRATE, destinations=destinations))
    require_accepted(OperationKind.MIGRATE, Situation(ctx.database, current.instance, queue))

    def make_plan(on: Candidate, operation_id: str) -> Plan:
        plan = reschedule.move_plan(current, Reason.MIGRATE, on)
        operation = migration_requests.new_migration(operation_id, instance, on.node_id, task.by)
        operation = migration_requests.for_task(operation, task, DrainDetails.of(task.details).parallel)
        return migration_requests.with_migration(plan, operation, queue)

    unstarted = replace(move, destination=move.failed_on, operation_id=None)
    return Leaver(move=unstarted, current=current, requests=requests, make_plan=make_plan)


def _all_waiting(companions: Companions, cause: Move, why: str) -> list[Move]:
    return [
        replace(move, state=MoveState.WAITING, why=why if move is cause else f"it waits for {cause.name}: {why}")
        for move in companions.unstarted
    ]


def _why_not_now(ctx: Context, node: NodeView, resident: NodeResident) -> str | None:
    if node.state is NodeState.MISSING:
        return f"node {node.name} does not respond"
    return _why_busy(resident) or offline_pool_problem(ctx.database, node.name, resident.disks)


def _why_busy(resident: NodeResident) -> str | None:
    if resident.is_moving:
        return "another migration of the instance is under way"
    is_changing = resident.state in {InstanceState.CREATING, InstanceState.DELETING}
    return f"the instance is in state {resident.state}" if is_changing else None
