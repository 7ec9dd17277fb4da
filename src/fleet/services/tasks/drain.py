"""Draining a node: migrate what can move, wait for room, and never stop a guest.

Each step compares the task with the node's charges, so it also handles instances that arrive or leave by other means.
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final

from fleet.ledger.nodes import drains, node_names, node_registry
from fleet.ledger.nodes.drains import NodeResident
from fleet.ledger.nodes.node_registry import NodeView
from fleet.ledger.records import tasks
from fleet.ledger.records.instances import InstanceView
from fleet.model.errors import Conflict, InvalidRequest, NodeNotFound, NotFound
from fleet.model.input_errors import invalid
from fleet.model.lifecycle import InstanceState
from fleet.model.node import NodeState, Scheduling
from fleet.model.task import DEADLINE_SECONDS, PARALLEL, UNSTARTED, Move, MoveState, Task, TaskKind, TaskState
from fleet.placement.explain.explanation import amounts_text
from fleet.placement.stage import all_stages
from fleet.placement.stages.scheduling_state import MIGRATION_SOURCE, NOT_A_DESTINATION
from fleet.services.access.authentication import Caller
from fleet.services.base.context import Context
from fleet.services.inventory import nodes
from fleet.services.operations.forecast import Forecast
from fleet.services.scheduling.place import Refusal
from fleet.services.tasks import steps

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
        raise NodeNotFound(f"no node is named {unknown[0]!r}")
    tasks.require_none_running(ctx.database, TaskKind.DRAIN, name)
    reason = ""
    if node.backend == "libvirt" and parallel > LIBVIRT_PARALLEL_MAX:
        reason = f"parallel moves were lowered from {parallel} to {LIBVIRT_PARALLEL_MAX}, the limit of a libvirt node"
        parallel = LIBVIRT_PARALLEL_MAX
    options = {
        "destinations": destinations,
        "any": allow_any or destinations is None,
        "parallel": parallel,
        "ignore_pins": ignore_pins,
    }
    task = Task(kind=TaskKind.DRAIN, node=name, details=options, reason=reason)
    forecast = Forecast(ctx)
    moves = []
    sizes = []
    residents = drains.residents(ctx.database, node.node_id)
    for resident, move in zip(residents, steps.new_moves(task, residents), strict=True):
        foreseen, _ = _foresee(ctx, task, forecast, node, resident, move)
        moves.append(foreseen)
        if foreseen.state is MoveState.PLANNED:
            sizes.append(resident.memory_mb)
    mean_mb = sum(sizes) // max(1, len(sizes))
    seconds = steps.expected_seconds(ctx, len(sizes), parallel, memory_mb=mean_mb, source=name)
    details = options | {"go": len(sizes) == len(moves)}
    return replace(task, moves=tuple(moves), expected_seconds=seconds, details=details)


def start(ctx: Context, planned: Task, deadline_seconds: int = DEADLINE_SECONDS, *, by: str = "") -> Task:
    """Store a preview as a task, and close its node to new instances."""
    options = {name: value for name, value in planned.details.items() if name != "go"}
    return steps.start(ctx, replace(planned, by=by, details=options), deadline_seconds)


def set_scheduling(ctx: Context, name: str, scheduling: Scheduling, caller: Caller) -> NodeView:
    """Enable or cordon a node, and cancel its drain. After a crash in between, the next step cancels it."""
    task = tasks.running(ctx.database, TaskKind.DRAIN, name)
    node = nodes.schedule(ctx.database, name, scheduling, caller)
    if task is not None:
        with suppress(Conflict):  # it has just ended
            steps.cancel(ctx, task.id, by=caller.by)
    return node


def step(ctx: Context, task: Task) -> None:
    node = node_registry.get(ctx.database, task.node)
    if node is None or node.scheduling is not Scheduling.DRAINING:
        steps.cancel(ctx, task.id)
        return
    residents = {resident.uuid: resident for resident in drains.residents(ctx.database, node.node_id)}
    changed = list(_corrections(task, residents))
    if changed:
        if not steps.save(ctx, task, *changed):
            return
        by_position = {move.position: move for move in (*task.moves, *changed)}
        task = replace(task, moves=tuple(by_position.values()))
    if task.having(MoveState.MOVING, *UNSTARTED):
        _start_moves(ctx, task, node, residents)
    elif not residents:
        steps.finish(ctx, task, TaskState.DONE)
    elif not any(map(_why_busy, residents.values())):
        names = [resident.name for resident in residents.values()]
        steps.finish(ctx, task, TaskState.FAILED, f"these instances could not move: {steps.listed(names)}")


def _corrections(task: Task, residents: Mapping[str, NodeResident]) -> Iterator[Move]:
    """Yield the moves that are missing, are no longer needed, or get another attempt."""
    for move in task.moves:
        if move.instance_uuid not in residents and move.state not in {MoveState.MOVING, MoveState.DONE}:
            yield replace(move, state=MoveState.DONE, destination=None, why="it was deleted or moved meanwhile")
        elif move.instance_uuid in residents and move.state is MoveState.DONE:
            yield steps.waiting(task, move, "it has returned to the node")
    yield from (move for move in steps.retries(task) if move.instance_uuid in residents)
    yield from steps.new_moves(task, residents.values())


def _start_moves(ctx: Context, task: Task, node: NodeView, residents: Mapping[str, NodeResident]) -> None:
    parallel = task.details["parallel"]
    free = parallel - len(task.having(MoveState.MOVING))
    for move in steps.due(task):
        if free <= 0:
            return
        resident = residents[move.instance_uuid]
        choices = _choices(ctx, task, move)
        foreseen = move
        among = choices[0]
        # A doubtful move gets a dry run first, because each real refusal stores a decision and an event.
        if move.state is MoveState.WAITING or len(choices) > 1 or node.state is NodeState.MISSING:
            foreseen, among = _foresee(ctx, task, Forecast(ctx), node, resident, move)
        why = foreseen.why
        if foreseen.state is MoveState.PLANNED:
            try:
                result = steps.migrate(ctx, task, foreseen, among, parallel=parallel)
                if not isinstance(result, Refusal):
                    free -= 1
                    continue
                why = in_words(result, resident)
            except (Conflict, NotFound, NodeNotFound, InvalidRequest) as error:
                why = error.detail
        stays = foreseen if foreseen.state is MoveState.FAILED else steps.waiting(task, move, why)
        if not steps.save(ctx, task, stays):
            return


def _choices(ctx: Context, task: Task, move: Move) -> list[Sequence[str] | None]:
    """Return the sets of nodes to try, in order. None is any node. A destination that has failed comes last."""
    named = task.details["destinations"]
    choices: list[Sequence[str] | None] = []
    if named is None and not move.attempts:
        return [None]
    known = node_names.ids(ctx.database)
    if named is not None:
        choices.append([name for name in named if name in known])
    if task.details["any"]:
        choices.append(None)
    if move.attempts:
        without_failed = [sorted(set(known if names is None else names) - {move.destination}) for names in choices]
        return [*without_failed, *choices]
    return choices


def _foresee(
    ctx: Context,
    task: Task,
    forecast: Forecast,
    node: NodeView,
    resident: NodeResident,
    move: Move,
) -> tuple[Move, Sequence[str] | None]:
    """Return the move as planned, waiting or failed, and the first of its choices that has room."""
    choices = _choices(ctx, task, move)
    move = replace(move, destination=None, operation_id=None)
    why = f"node {node.name} does not respond" if node.state is NodeState.MISSING else _why_busy(resident)
    instance = None if why else steps.instance_to_move(ctx, task, resident.uuid)
    if instance:
        for among in choices:
            try:
                result = forecast.migrate(instance, among=among)
            except (Conflict, NotFound, InvalidRequest) as error:
                return replace(move, state=MoveState.FAILED, why=error.detail), None
            if not isinstance(result, Refusal):
                return replace(move, state=MoveState.PLANNED, destination=result, why=""), among
            why = in_words(result, resident)
    return replace(move, state=MoveState.WAITING, why=why or ""), None


def in_words(refusal: Refusal, size: NodeResident | InstanceView) -> str:
    """Say why the possible destinations refuse, without the nodes that the task itself excludes."""
    if refusal.stage == "capacity_guard" or not refusal.counts:
        return refusal.detail
    reasons = []
    for stage in all_stages():
        for reason in stage.stage.reasons:
            count = refusal.counts.get(stage.name, {}).get(reason.code)
            if count and reason not in {MIGRATION_SOURCE, NOT_A_DESTINATION}:
                reasons.append(f"{reason.meaning} ({count} node{'' if count == 1 else 's'})")
    why = "; ".join(reversed(reasons)) or "none can receive guests from this node"
    needs = amounts_text({"cpus": size.cpus, "memory_mb": size.memory_mb, "disk_gb": size.disk_gb})
    return f"no destination fits: {why}; the instance needs {needs}"


def _why_busy(resident: NodeResident) -> str | None:
    if resident.is_moving:
        return "another migration of the instance is under way"
    is_changing = resident.state in {InstanceState.CREATING, InstanceState.DELETING}
    return f"the instance is in state {resident.state}" if is_changing else None
