"""Making room: a refused instance waits while a task moves others away. The task has the instance's uuid.

While it runs, the stage `held_room` keeps other instances off the nodes that its parameters name.
"""

from dataclasses import replace

from fleet.ledger.capacity.cluster import now_us
from fleet.ledger.records import instances
from fleet.ledger.records.requests.idempotency import Keyed
from fleet.ledger.records.task_state import rebalancing, tasks
from fleet.model.access.actor import UNKNOWN, Actor
from fleet.model.lifecycle import InstanceState
from fleet.model.request import InstanceRequest
from fleet.model.storage import closed_pools
from fleet.model.tasks.task import MoveState, Task, TaskKind, TaskState
from fleet.model.tasks.task_params import MakeRoomDetails, MakeRoomParams
from fleet.placement.moves.make_room import MOVES_MAX, STEPS_MAX, nodes_to_hold, plan_room, possible_targets
from fleet.services.base.context import Context
from fleet.services.base.declared_resources import drop_zero_amounts
from fleet.services.base.idempotency import RetryKey, once
from fleet.services.explaining.explain import explain
from fleet.services.operations.creation import joining, wait_queue
from fleet.services.operations.creation.new_instance import (
    Created,
    place_new,
    prepare,
    preview_request,
    replayed,
    with_image,
)
from fleet.services.scheduling import survival_proof
from fleet.services.scheduling.advice import rehearsal_after_moves
from fleet.services.scheduling.place import Refusal
from fleet.services.tasks import planned_moves, steps

QUICK_INSTANCES_MAX = 20_000  # reading a larger fleet would delay a refusal for too long


def preview(ctx: Context, namespace: str, request: InstanceRequest, *, quick: bool = False) -> Task:
    """Plan the fewest moves that let the request fit. If there are none, the `reason` says why."""
    request = joining.resolved(ctx, namespace, drop_zero_amounts(ctx.database, request))
    since = now_us(ctx.database)
    frame = ctx.views.peek().frame
    completed, image = with_image(ctx, namespace, request)
    placement = preview_request(ctx, namespace, completed, image)
    closed_pools.require_open_for(ctx.configuration(), namespace, placement)
    task = Task(
        kind=TaskKind.MAKE_ROOM, reason="no moves can help", params=MakeRoomParams(since=since).stored(), by=UNKNOWN
    )
    is_too_large = quick and frame.counter("used_instances").clip(0).sum() > QUICK_INSTANCES_MAX
    if is_too_large or not len(possible_targets(placement, frame)):
        return task
    if running := tasks.running(ctx.database, TaskKind.MAKE_ROOM):
        return replace(task, reason=f"the task {running.id} is making room for another instance")
    # The plan reads all instances. Skip that if the request only met a lock, or if its claim or the cluster refuses.
    dry_run = explain(ctx, namespace, request)
    if not dry_run.decision.refused or dry_run.charged_to["refuses"]:
        return task
    placed = planned_moves.PlacedInstances(ctx, frame)
    planned, is_proven = plan_room(placed.layout, placement, rehearsal_after_moves(ctx, placement))
    moves = placed.moves(planned or ())
    if not moves:
        limit = f"in plans of up to {MOVES_MAX} moves" if is_proven else f"in {STEPS_MAX} steps, but some may exist"
        return replace(task, reason=f"the search found no moves that make room {limit}")
    # The rehearsal begins after the moves, so it excuses a guest that they have stranded.
    advising = replace(ctx, guest_cache=ctx.advice_guest_cache)
    if frame.config.survive == "node" and survival_proof.may_strand(advising, planned or (), ctx.elapsed()):
        return replace(task, reason="the moves that make room are not proven to keep the failure reserve")
    seconds = placed.expected_seconds(moves)
    held = [frame.nodes.node_ids[at] for at in nodes_to_hold(placement, frame, planned or ())]
    params = MakeRoomParams(since=since, held_node_ids=held).stored()
    details = MakeRoomDetails(minimal=is_proven).stored()
    return replace(task, moves=moves, reason="", params=params, expected_seconds=seconds, details=details)


def create(
    ctx: Context, namespace: str, request: InstanceRequest, retry_key: RetryKey | None = None, *, by: Actor
) -> Created | Refusal:
    """Create an instance, with moves if it needs them. Raises Conflict while room is made for another one."""

    def make(keyed: Keyed | None) -> Created | Refusal:
        new = prepare(ctx, namespace, *with_image(ctx, namespace, request), keyed, by=by)
        result = place_new(ctx, new)
        if not isinstance(result, Refusal):
            return result
        task = preview(ctx, namespace, request)
        if task.moves:
            held_for = [new.uuid, *(move.instance_uuid for move in task.moves)]
            wait_seconds = request.wait_for_capacity_seconds
            params = replace(
                MakeRoomParams.of(task.params),
                wait_seconds=wait_seconds,
                held_for=held_for,
                binding_deadline=bool(wait_seconds),
            )
            details = replace(MakeRoomDetails.of(task.details), instance=new.uuid)
            task = replace(task, id=new.uuid, by=by, details=details.stored(), params=params.stored())
            return wait_queue.join(ctx, new, result, task)
        if result.transient and result.decision is not None:  # moves might help, once the other task has ended
            tasks.require_none_running(ctx.database, TaskKind.MAKE_ROOM)
        return wait_queue.join(
            ctx, new, replace(result, detail=f"{result.detail}; {task.reason}", afterword=task.reason)
        )

    return once(ctx.database, retry_key, make, lambda first: replayed(ctx, first))


def step(ctx: Context, task: Task) -> None:
    """Carry out the moves. The wait queue places the instance, possibly before the last one."""
    instance = instances.get(ctx.database, task.id)
    if instance is None or instance.state is not InstanceState.PENDING:
        if instance is None or instance.state is InstanceState.DELETED:
            steps.finish(ctx, task, TaskState.CANCELLED, "the instance was deleted")
        elif instance.node is None:
            steps.finish(ctx, task, TaskState.FAILED, instance.error or "the instance no longer waits")
        elif not task.having(MoveState.MOVING):
            steps.finish(ctx, task, TaskState.DONE, f"instance {instance.name} was placed on node {instance.node}")
        return
    params = MakeRoomParams.of(task.params)
    sources = sorted({move.source for move in task.moves})
    all_moved = planned_moves.advance(
        ctx, task, lambda: rebalancing.arrival(ctx.database, task.id, params.since, sources)
    )
    if not all_moved:
        return
    # The node's measurements show the room only with its next sample.
    if params.moved_at is None:
        steps.save(ctx, task, params=replace(params, moved_at=task.read_at))
    elif task.read_at - params.moved_at > ctx.configuration().node_metrics_max_age_seconds * 10**6:
        steps.finish(ctx, task, TaskState.FAILED, f"the instance does not fit after all moves: {instance.wait_reason}")
