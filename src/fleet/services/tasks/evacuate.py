"""Evacuating a fenced node: its instances become lost, and then move to other nodes where that is possible."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Final

from fleet.ledger.capacity import charges
from fleet.ledger.checks import observed_domains
from fleet.ledger.nodes import abilities, blocks, drains, node_registry, releases, returns, samples
from fleet.ledger.nodes.node_registry import NodeView
from fleet.ledger.plan import LastResortCharge, Plan, ReserveCharge
from fleet.ledger.records import instances
from fleet.ledger.records.instances import InstanceChange
from fleet.ledger.records.operations import NewOperation
from fleet.ledger.records.snapshots.disk_snapshots import Reading
from fleet.ledger.records.task_state import tasks
from fleet.ledger.records.task_state.tasks import TaskChange
from fleet.model.access.actor import UNKNOWN
from fleet.model.capacity.resources import Amounts
from fleet.model.data_disks import as_stored
from fleet.model.disks import DEFAULT_POOL, ROOT, Disk, gb_by_pool
from fleet.model.errors import Conflict, InvalidRequest
from fleet.model.lifecycle import InstanceState, OperationKind
from fleet.model.nodes.features import Feature
from fleet.model.nodes.node import NodeState, Scheduling
from fleet.model.operations.operation import EvacuationMethod
from fleet.model.operations.operation_params import DeadlineParams, EvacuationParams
from fleet.model.request import PlacementRequest, Reason
from fleet.model.storage import disk_actions
from fleet.model.storage.disk_actions import DiskAction
from fleet.model.tasks.task import PICK_UP_SECONDS, UNSTARTED, Move, MoveState, Task, TaskKind, TaskState
from fleet.model.tasks.task_params import EvacuationDetails, EvacuationTaskParams, VerdictDetails
from fleet.placement.moves.loss import Loss
from fleet.placement.moves.receivers import Way, receivers
from fleet.queue.jobs import WakeUp
from fleet.services.access.caller import Caller
from fleet.services.base.context import Context
from fleet.services.base.features import has_feature
from fleet.services.disk_snapshots import reading
from fleet.services.inventory import nodes
from fleet.services.operations.boot import second_copies
from fleet.services.operations.moves.evacuate import is_started_again
from fleet.services.operations.moves.forecast import Forecast
from fleet.services.operations.node.node_queries import worker_answers
from fleet.services.operations.snapshots import restored_virtual_hardware
from fleet.services.recovery import disk_switches, given_up, live_node, lost_instances, sole_writer
from fleet.services.scheduling.decided import Applicant, Candidate
from fleet.services.scheduling.place import Placed, Refusal, place
from fleet.services.scheduling.reschedule import ChargedInstance, leaving_request, move_plan
from fleet.services.tasks import (
    companion_moves,
    displaced,
    drain,
    evacuation_snapshots,
    restart_plan,
    steps,
    waiting_replicas,
)
from fleet.services.tasks.companion_moves import Companions, Leaver
from fleet.services.tasks.evacuation_verdicts import (
    LOST,
    NO_ACTION,
    NOTHING,
    REPLACING_METHODS,
    Verdict,
    as_announced,
    verdict_on,
)

PARALLEL: Final = 16
DELETED: Final = Verdict(NO_ACTION, NOTHING, "it was deleted")
UNFINISHED_MOVE: Final = (
    "its unfinished move must end first; if both of its nodes are dead, evacuate both; "
    "a guest with a local disk then needs a snapshot, or the return of a node"
)


def preview(
    ctx: Context,
    name: str,
    *,
    rebuild: bool = False,
    restore: bool = False,
    roll_back: bool = False,
    snapshots: Mapping[str, str] | None = None,
    ask_worker: bool = True,
    replaces_devices: bool = True,
    blocked_only: bool = False,
    follows_block: bool = False,
) -> Task:
    """Say what would happen to each instance. Raises Conflict if the node responds.

    `snapshots` are the operator's choices, by instance; both are names or uuids. Only an operator's evacuation
    `replaces_devices`. With `blocked_only`, the node may be on (`ceph_level.py`). An evacuation that
    `follows_block` will take the place of such an evacuation.
    """
    node = given_up.node_with_instances(ctx.database, name) or nodes.get(ctx.database, name)
    running = tasks.running(ctx.database, TaskKind.EVACUATE, name) if follows_block else None
    if running is None or not running.is_blocked_only:
        tasks.require_none_running(ctx.database, TaskKind.EVACUATE, name)
    require_silent(ctx, node, ask_worker=ask_worker)
    details = EvacuationDetails(rebuild=rebuild, restore=restore, roll_back=roll_back, blocked_only=blocked_only)
    params = EvacuationTaskParams(replaces_devices=replaces_devices)
    task = Task(kind=TaskKind.EVACUATE, node=name, details=details.stored(), params=params.stored(), by=UNKNOWN)
    uncharged = given_up.awaiting_take_back(ctx.database, node)
    residents = drains.residents(ctx.database, node.node_id) + uncharged
    task = replace(task, moves=tuple(steps.new_moves(task, residents)))
    if snapshots:
        chosen = evacuation_snapshots.resolve(ctx, task, snapshots)
        task = replace(task, details=replace(details, snapshots=chosen).stored())
    if uncharged:
        return _preview_removed(ctx, task, node)
    return with_verdicts(ctx, task, node)


def require_silent(ctx: Context, node: NodeView, *, ask_worker: bool = True) -> None:
    """Raises Conflict if the node shows a sign of life."""
    name = node.name
    sign = _fresh_sample(ctx, node)
    if sign is None and ask_worker and worker_answers(ctx, node):
        sign = "its worker answers"
    if sign is None and ask_worker and releases.last_sign_of_life_us(ctx.database, name):
        sign = f"it has called the API within {releases.CALLING_SECONDS} s, but with another release"
    if sign:
        raise Conflict(f"node {name} responds: {sign}. If it is powered off, wait until it is missing; else drain it")


def with_verdicts(ctx: Context, task: Task, node: NodeView) -> Task:
    """Return the preview with a verdict and a destination for each of its moves."""
    params = EvacuationTaskParams.of(task.params)
    forecast = Forecast(ctx)
    loss = _plan_restarts(ctx, task, node, task.moves)
    params = replace(params, restarts=loss.remaining)
    foreseen: list[Move] = []
    for unit in companion_moves.units(ctx, task, restart_plan.in_order(task.moves, loss)):
        if isinstance(unit, Companions):
            moves, _ = _foresee_companions(ctx, task, node, unit, forecast, loss)
        else:
            moves = [_foresee(ctx, task, node, unit, forecast, loss)[0]]
        _settle(loss, moves)
        foreseen += moves
    evacuation_snapshots.require_used(task, foreseen)
    replicas = waiting_replicas.among(ctx, node, foreseen)
    if replicas:
        params = replace(params, waiting_replicas=replicas)
    return replace(task, params=params.stored(), moves=tuple(sorted(foreseen, key=lambda move: move.position)))


def _preview_removed(ctx: Context, task: Task, node: NodeView) -> Task:
    """Give each move its verdict. Destinations are chosen later, because only a charged instance can be placed."""
    peers = {peer.node_id: peer for peer in abilities.listing(ctx.database)}
    if node.state is NodeState.DELETED:
        peers[node.node_id] = given_up.abilities_of(ctx.database, node)
    moves = []
    for move in task.moves:
        instance = instances.get(ctx.database, move.instance_uuid)
        verdict = verdict_on(ctx, task, node, instance, peers) if instance else DELETED
        why = verdict.why or "its node was removed, so the destination is chosen when the evacuation runs"
        moves.append(replace(move, why=why, details=verdict.as_details().stored()))
    evacuation_snapshots.require_used(task, moves)
    params = replace(EvacuationTaskParams.of(task.params), was_removed=True)
    return replace(task, params=params.stored(), moves=tuple(moves))


def start(ctx: Context, planned: Task, caller: Caller, deadline_seconds: int | None = None) -> Task:
    """Store a preview as a task. The node stays cordoned, so that an operator can inspect it when it returns."""
    samples.mark_missing(ctx.database, ctx.configuration().node_metrics_max_age_seconds)
    given_up.take_back(ctx, planned.node, caller.by)
    drain.set_scheduling(ctx, planned.node, Scheduling.CORDONED, caller)
    return steps.start(ctx, replace(planned, by=caller.by), deadline_seconds)


def step(ctx: Context, task: Task) -> None:
    node = node_registry.get(ctx.database, task.node)
    if node is None:
        steps.finish(ctx, task, TaskState.FAILED, "the node was removed")
        return
    # After the clock has stepped back, the old sample of a missing node looks fresh.
    has_new_sample = node.state is not NodeState.MISSING and _fresh_sample(ctx, node) is not None
    has_returned = node.state is NodeState.ACTIVE or has_new_sample
    if not has_returned:
        blocks.request(ctx.database, node.name, task.id, task.by)
        has_detached = _detach_instances(ctx, task, node)
        has_returned = _has_worker_returned(ctx, task, node, has_detached=has_detached)
    retries = steps.retries(task)
    arrivals = steps.new_moves(task, drains.residents(ctx.database, node.node_id))
    returned_replicas = waiting_replicas.left_at_home(task) if has_returned else []
    if returned_replicas:
        steps.save(ctx, task, *returned_replicas)
    elif has_returned and (retries or task.having(*UNSTARTED)):
        steps.finish(ctx, task, TaskState.FAILED, "the node has returned, and keeps the instances that had not moved")
    elif not has_returned and (retries or arrivals):
        steps.save(ctx, task, *retries, *arrivals)
    elif task.having(MoveState.MOVING, *UNSTARTED):
        free = max(0, PARALLEL - len(task.having(MoveState.MOVING)))
        if free and steps.due(task):
            advance_some(ctx, task, node, free)
    elif failed := task.having(MoveState.FAILED, MoveState.CANCELLED):
        reason = f"these instances could not move: {steps.listed([move.name for move in failed])}"
        if any(VerdictDetails.of(move.details).snapshot for move in task.having(MoveState.FAILED)):
            reason += f"; if a snapshot cannot be used, {evacuation_snapshots.way_out(ctx.database, task)}"
        steps.finish(ctx, task, TaskState.FAILED, reason)
    else:
        steps.finish(ctx, task, TaskState.DONE, _left_behind(task))


def _left_behind(task: Task) -> str:
    notes = []
    lost = steps.listed([move.name for move in task.moves if VerdictDetails.of(move.details).action == LOST])
    if lost:
        notes.append(f"these instances stay lost until the node returns: {lost}")
    staying = steps.listed([move.name for move in task.moves if VerdictDetails.of(move.details).stays])
    if staying:
        notes.append(f"the node is only blocked in Ceph, so these instances stay: {staying}")
        notes.append(f"once it is off, run `fleet node evacuate {task.node} --fenced`")
        notes.append("a local disk also needs --restore or --rebuild")
    if EvacuationTaskParams.of(task.params).was_removed:
        notes.append(f"the node is listed as missing until you run `fleet node remove {task.node} --lost` again")
    return "; ".join(notes)


def _detach_instances(ctx: Context, task: Task, node: NodeView) -> bool:
    """Make the node's instances lost, and return whether any has changed."""
    residents = drains.residents(ctx.database, node.node_id)
    lost = {resident.uuid for resident in residents if resident.state == InstanceState.LOST and not resident.is_moving}
    involved = observed_domains.involved(ctx.database, node.node_id)
    detached = [uuid for uuid in involved if uuid not in lost and lost_instances.detach(ctx, node, uuid, task)]
    return bool(detached)


def _has_worker_returned(ctx: Context, task: Task, node: NodeView, *, has_detached: bool) -> bool:
    """A worker that returned before the instances became lost may have started them."""
    if task.is_blocked_only:  # without a sample, the block ends those guests anyway, and nothing else restarts them
        return False
    params = EvacuationTaskParams.of(task.params)
    # An earlier step may have crashed before its question. A dead node delays the answer, so not every step asks.
    if params.was_silent and not has_detached:
        return False
    refused_at_us = releases.last_sign_of_life_us(ctx.database, node.name) or 0
    if refused_at_us > (task.created_at or 0) or worker_answers(ctx, node):
        return True
    steps.save(ctx, task, params=replace(params, was_silent=True))
    return False


def _fresh_sample(ctx: Context, node: NodeView) -> str | None:
    age = node.sample_age_seconds
    limit = node.sign_of_life_seconds(ctx.configuration().node_metrics_max_age_seconds)
    if age is None or age >= limit:
        return None
    return f"its last sample is {age:.0f} s old, and counts for {limit} s"


def _plan_restarts(ctx: Context, task: Task, node: NodeView, moves: Sequence[Move]) -> Loss:
    """Plan the moves that need a destination."""
    details = {move.instance_uuid: VerdictDetails.of(move.details) for move in moves}
    if unjudged := [uuid for uuid, known in details.items() if known.action is None]:
        peers = {peer.node_id: peer for peer in abilities.listing(ctx.database)}
        for instance in instances.listing(ctx.database, None, len(unjudged), uuids=unjudged):
            judged = instance if task.id else disk_switches.foreseen(ctx, instance)
            details[instance.uuid] = verdict_on(ctx, task, node, judged, peers).as_details()
    return restart_plan.plan_verdicts(ctx, task, node, details)


def _judge(ctx: Context, task: Task, node: NodeView, move: Move, loss: Loss) -> Move | Leaver:
    """Return what to place, or the move with its verdict if it needs no destination or cannot have one now."""
    instance = instances.get(ctx.database, move.instance_uuid)
    peers = {peer.node_id: peer for peer in abilities.listing(ctx.database)}
    source = peers.get(node.node_id)
    if source is None:
        return replace(move, state=MoveState.WAITING, why="the node was removed")
    verdict = DELETED
    if instance is not None:
        instance = instance if task.id else disk_switches.foreseen(ctx, instance)
        verdict = verdict_on(ctx, task, node, instance, peers)
    announced = VerdictDetails.of(move.details)
    if verdict.is_provisional:  # what was announced still binds the final verdict
        binding = verdict.as_details() if announced.action is None else announced
        return replace(move, state=MoveState.WAITING, why=verdict.why, details=binding.stored())
    verdict = as_announced(verdict, announced)
    details = verdict.as_details()
    if instance and displaced.is_away_from_pin(ctx.database, instance):
        details = replace(details, keeps_pin=True)
    failed_on = move.failed_on
    move = replace(move, state=MoveState.PLANNED, destination=failed_on, operation_id=None, details=details.stored())
    held = charges.of_instance(ctx.database, move.instance_uuid)
    if len(held) > 1 and not details.stays:
        why = UNFINISHED_MOVE
        return replace(move, state=MoveState.WAITING, why=why)
    if instance is None or not held or verdict.action in {LOST, NO_ACTION}:
        return replace(move, destination=None, why=verdict.why)
    way = Way.RESTART if verdict.action == EvacuationMethod.RESTART else Way.REBUILD
    shared_pools = disk_actions.shared_pools(verdict.disk_actions)
    # The destination's gates would make it wait too, but in a place that another move can use.
    used_pools = {disk.pool for disk in instance.disks}
    unblocked = sole_writer.why_pending(ctx.database, node.name, used_pools) if task.id else None
    if task.id and (unsafe := unblocked or live_node.why_unproven(ctx.database, task, instance)):
        return replace(move, state=MoveState.WAITING, why=unsafe)
    starts = is_started_again(instance, instance.lost_from)
    objection = second_copies.objection_to_boot(ctx.database, instance, starts=starts) if task.id else None
    if objection is not None:
        return replace(move, state=MoveState.WAITING, why=objection.reason)
    able = receivers(source, peers.values(), way, shared_pools)
    if reading.restores_tpm(ctx.database, details.snapshot, details.only_disks):
        able = [name for name in able if has_feature(ctx.database, name, Feature.TPM)]
    current = ChargedInstance(instance, held[0], node.name)
    restored = restored_virtual_hardware.after_evacuation(
        ctx.database, instance, verdict.disk_actions, details.snapshot
    )
    arriving = _with_disks(replace(current, instance=restored), disk_actions.data_disks_of(verdict.disk_actions))
    needed = loss.needed_by_others(instance.uuid)
    choices = [[name for name in able if name != failed_on and name not in needed]]
    if (pin := instance.broken_pin) and pin in choices[0]:
        choices.insert(0, [pin])
    if failed_on:  # the plan has not worked for this instance; the destination that has failed comes last
        choices += [[name for name in able if name != failed_on], able]
    try:
        requests = [leaving_request(ctx, arriving, Reason.EVACUATE, destinations=among) for among in choices if among]
    except InvalidRequest as error:
        return replace(move, state=MoveState.FAILED, why=error.detail)
    if verdict.action == EvacuationMethod.RESTORE:
        needed_by_disk = {"snapshot": details.snapshot}
        requests = [request.model_copy(update=needed_by_disk) for request in requests]
    if not requests:
        why = "no other node that could run it has a worker and the features that it needs"
        if able:
            why = restart_plan.room_is_needed(loss, instance.uuid)
        elif len(shared_pools) > 1:
            pools = ", ".join(sorted(shared_pools))
            why = f"no other node that could run it has all its shared pools ({pools}); give one node all of them"
        return replace(move, state=MoveState.WAITING, why=why)
    make_plan = partial(_plan, task, move, current, returns.last_resorts(ctx.database))
    return Leaver(move=move, current=arriving, requests=requests, make_plan=make_plan)


def _with_disks(current: ChargedInstance, data_disks: Sequence[Disk]) -> ChargedInstance:
    """Return the instance as its destination must admit it: a restore can add disks, and grow them."""
    if not data_disks:
        return current
    instance = current.instance
    added_gb = gb_by_pool(data_disks)[DEFAULT_POOL] - gb_by_pool(instance.data_disks)[DEFAULT_POOL]
    return replace(
        current,
        instance=replace(instance, request={**instance.request, "data_disks": as_stored(data_disks)}),
        charge=replace(current.charge, amounts=current.charge.amounts + Amounts(disk_gb=added_gb)),
    )


def _foresee(
    ctx: Context, task: Task, node: NodeView, move: Move, forecast: Forecast, loss: Loss
) -> tuple[Move, tuple[Leaver, PlacementRequest] | None]:
    """Return the move with its verdict and destination, and what to place if a node has room."""
    leaver = _judge(ctx, task, node, move, loss)
    if isinstance(leaver, Move):
        return leaver, None
    move, placement = _choose_destination(leaver, forecast, loss)
    last_resorts = returns.last_resorts(ctx.database) if move.state is MoveState.WAITING else []
    if last_resorts:
        with forecast.opening(last_resorts):
            return _choose_destination(leaver, forecast, loss)
    return move, placement


def _choose_destination(
    leaver: Leaver, forecast: Forecast, loss: Loss
) -> tuple[Move, tuple[Leaver, PlacementRequest] | None]:
    instance = leaver.current.instance
    for request in leaver.requests:
        try:
            result = forecast.move(leaver.current, request)
        except InvalidRequest as error:
            return replace(leaver.move, state=MoveState.FAILED, why=error.detail), None
        if not isinstance(result, Refusal):
            moves_pin = instance.pin not in {None, result} and not VerdictDetails.of(leaver.move.details).keeps_pin
            notes = ["its pin moves with it"] if moves_pin else []
            warnings = forecast.warnings(instance.uuid)
            why = "; ".join([*notes, *warnings])
            if warnings:  # they are true only of this node
                only_there = request.model_copy(update={"destinations": [result]})
                return replace(leaver.move, destination=result, why=why), (leaver, only_there)
            return replace(leaver.move, destination=result, why=why), (leaver, request)
        why = steps.in_words(result, instance)
    if loss.needed_by_others(instance.uuid) and not leaver.move.failed_on and not loss.has_place_for(instance.uuid):
        why = restart_plan.room_is_needed(loss, instance.uuid)
    return replace(leaver.move, state=MoveState.WAITING, why=why), None


def _foresee_companions(
    ctx: Context, task: Task, node: NodeView, companions: Companions, forecast: Forecast, loss: Loss
) -> tuple[list[Move], list[Leaver]]:
    """Return their unstarted moves with verdicts and destinations, and the moves that need a destination."""
    judged = [_judge(ctx, task, node, move, loss) for move in companions.unstarted]
    leavers = [leaver for leaver in judged if isinstance(leaver, Leaver)]
    others = [move for move in judged if isinstance(move, Move)]
    last_resorts = returns.last_resorts(ctx.database) if leavers else []
    if last_resorts:
        on_open_nodes = companion_moves.foresee_all(ctx, forecast, companions, leavers)
        if all(move.state is MoveState.PLANNED for move in on_open_nodes):
            return [*on_open_nodes, *others], leavers
    with forecast.opening(last_resorts):
        return [*companion_moves.foresee_most(forecast, companions, leavers), *others], leavers


def _with_last_resorts(ctx: Context, foreseen: Sequence[Move]) -> Context:
    """Open a node that has failed twice only to the moves whose dry run has found no other."""
    destinations = {move.destination for move in foreseen if move.state is MoveState.PLANNED}
    return replace(ctx, last_resorts=[name for name in returns.last_resorts(ctx.database) if name in destinations])


def _advance_companions(ctx: Context, task: Task, node: NodeView, companions: Companions, loss: Loss) -> None:
    moves, leavers = _foresee_companions(ctx, task, node, companions, Forecast(ctx), loss)
    for at, move in enumerate(moves):
        if move.state is MoveState.PLANNED and move.destination is None:  # its verdict needs no destination
            moves[at] = replace(move, state=MoveState.DONE)
    if companion_moves.start(_with_last_resorts(ctx, moves), task, leavers, moves):
        _settle(loss, moves)


def _settle(loss: Loss, moves: Sequence[Move]) -> None:
    for move in moves:
        if move.state is MoveState.PLANNED and move.destination:
            loss.settle(move.instance_uuid, move.destination)


def advance_some(ctx: Context, task: Task, node: NodeView, most: int) -> None:
    disk_switches.decide(ctx, node.name, [move.instance_uuid for move in steps.due(task)])
    loss = _plan_restarts(ctx, task, node, task.having(*UNSTARTED))
    params = EvacuationTaskParams.of(task.params)
    stored = params.restarts or []
    if not loss.is_roomy and any(restart not in stored for restart in loss.remaining):
        # Only a silent node has moves to start.
        steps.save(ctx, task, params=replace(params, was_silent=True, restarts=loss.remaining))
    ordered = replace(task, moves=tuple(restart_plan.in_order(task.moves, loss)))
    for unit in companion_moves.units(ctx, task, steps.due(ordered)[:most]):
        if isinstance(unit, Companions):
            _advance_companions(ctx, task, node, unit, loss)
        else:
            _advance(ctx, task, node, unit, loss)
    if task.having(MoveState.WAITING):
        _advance_split_companions(ctx, replace(task, moves=steps.get(ctx, task.id).moves), node, loss)


def _advance_split_companions(ctx: Context, task: Task, node: NodeView, loss: Loss) -> None:
    """Start instances whose companions wait on a draining node. Neither node takes a guest, so all must move."""
    waiting = {move.instance_uuid: move for move in task.having(MoveState.WAITING)}
    for other in tasks.all_running(ctx.database, TaskKind.DRAIN):
        if not other.having(MoveState.WAITING):
            continue
        for companions in companion_moves.find(ctx, task.node, [*other.having(MoveState.WAITING), *waiting.values()]):
            judged = [_judge(ctx, task, node, waiting[uuid], loss) for uuid in companions.moves if uuid in waiting]
            lost = [leaver for leaver in judged if isinstance(leaver, Leaver)]
            draining = drain.waiting_leavers(ctx, other, companions.moves) if lost else []
            if draining and companion_moves.start_together(ctx, task, other, companions, [*lost, *draining]):
                return


def _advance(ctx: Context, task: Task, node: NodeView, move: Move, loss: Loss) -> None:
    # The dry run comes first, because each real refusal stores a decision.
    move, placement = _foresee(ctx, task, node, move, Forecast(ctx), loss)
    if placement is not None:
        if destination := _begin(_with_last_resorts(ctx, [move]), task, move, *placement):
            loss.settle(move.instance_uuid, destination)
    elif move.state is MoveState.WAITING:
        steps.save(ctx, task, steps.waiting(task, move, move.why))
    else:
        steps.save(ctx, task, move if move.state is MoveState.FAILED else replace(move, state=MoveState.DONE))


def _plan(
    task: Task, move: Move, current: ChargedInstance, last_resorts: Collection[str], on: Candidate, operation_id: str
) -> Plan:
    uuid = move.instance_uuid
    seconds_left = ((task.deadline_at or 0) - task.read_at) / 1e6
    verdict = VerdictDetails.of(move.details)
    assert verdict.action is not None
    disks = verdict.actions or None
    keeps_root = False
    if disks and verdict.action in REPLACING_METHODS:
        keeps_root = ROOT in disk_actions.names(disks, DiskAction.KEPT)
    params = EvacuationParams(
        method=verdict.action,
        data_lost=verdict.data_lost,
        disks=disks,
        keeps_root=keeps_root,
        only_disks=verdict.only_disks,
        keeps_pin=verdict.keeps_pin,
        binding_deadline=DeadlineParams.of(task.params).binding_deadline,
        snapshot=verdict.snapshot,
    )
    reading = Reading(verdict.snapshot) if verdict.snapshot else None
    operation = NewOperation(
        uuid=operation_id,
        kind=OperationKind.EVACUATE,
        instance_uuid=uuid,
        namespace=move.namespace,
        node_id=on.node_id,
        params=params.stored(),
        deadline_seconds=max(PICK_UP_SECONDS, seconds_left),
        by=task.by,
    )
    is_still_lost = InstanceChange(uuid=uuid, states={InstanceState.LOST}, on_node=current.charge.node_id)
    plan = move_plan(current, Reason.EVACUATE, on)
    if on.node in last_resorts:
        assert isinstance(plan.charge, ReserveCharge)
        plan = replace(plan, charge=LastResortCharge.of(plan.charge, revision=plan.charge.revision))
    return replace(plan, changes=(is_still_lost,), operation=operation, disk_snapshot=reading)


def _begin(ctx: Context, task: Task, move: Move, leaver: Leaver, request: PlacementRequest) -> str | None:
    """Reserve a destination, queue the operation and return the node's name, or let the move wait."""
    operation_id = ctx.new_uuid()

    def make_plan(on: Candidate) -> Plan:
        started = TaskChange(task, [move.started(task, on.node, operation_id)])
        return replace(leaver.make_plan(on, operation_id), task=started, fault="reconciler_before_move_commit")

    applicant = Applicant(
        request=request,
        instance_uuid=move.instance_uuid,
        decision_id=ctx.new_uuid(),
        charged=leaver.current.charge.amounts,
    )
    placed = place(ctx, applicant, make_plan)
    if isinstance(placed, Placed):
        ctx.fault("reconciler_after_move_commit")
        ctx.wake(WakeUp(operation_id, placed.node_id))
        return placed.node
    why = placed.detail if isinstance(placed, Refusal) else "the instance changed while a node was chosen for it"
    steps.save(ctx, task, steps.waiting(task, move, why))
    return None
