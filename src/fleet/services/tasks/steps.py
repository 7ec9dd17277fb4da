"""What all kinds of task share: starting, saving, moving an instance, ending and cancelling."""

import math
import statistics
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final

from fleet.ledger.apply import apply
from fleet.ledger.db.row_by_row import chunks
from fleet.ledger.nodes import abilities, drains, node_registry
from fleet.ledger.plan import Plan, Written
from fleet.ledger.records import instances, operations
from fleet.ledger.records.instances import InstanceView
from fleet.ledger.records.operations import Ending
from fleet.ledger.records.queue import migration
from fleet.ledger.records.task_state import tasks
from fleet.ledger.records.task_state.tasks import TaskChange
from fleet.model.access.actor import Actor
from fleet.model.base.stored_form import StoredForm
from fleet.model.capacity.supply import totals_of
from fleet.model.disks import DEFAULT_POOL, gb_by_pool
from fleet.model.errors import Conflict, NoSuch, RateLimited
from fleet.model.lifecycle import OperationKind, OperationState
from fleet.model.nodes.node import NodeAbilities
from fleet.model.operations.operation import RECEIVING_STEP, MigrationStep, OperationView
from fleet.model.operations.operation_params import DeadlineParams
from fleet.model.storage import storage_pools
from fleet.model.tasks.task import (
    DEADLINE_SECONDS,
    PARALLEL,
    PICK_UP_SECONDS,
    UNSTARTED,
    Move,
    MoveState,
    Task,
    TaskKind,
    TaskState,
)
from fleet.model.tasks.task_params import DrainDetails
from fleet.placement.explain.explanation import amounts_text
from fleet.placement.moves.receivers import reachable_pools
from fleet.placement.stage import all_stages
from fleet.placement.stages.scheduling_state import MIGRATION_SOURCE, NOT_A_DESTINATION
from fleet.services.base.context import Context
from fleet.services.base.notices import notify
from fleet.services.operations.engine.cancel import cancel as cancel_operation
from fleet.services.operations.engine.held_operation import CANCELLED
from fleet.services.operations.engine.submit import submit
from fleet.services.operations.engine.undo import abort_move, leftovers_of
from fleet.services.operations.moves.migration_requests import Migrating, TaskMove, begin_migration
from fleet.services.scheduling.place import Refusal

ATTEMPTS_MAX: Final = 3  # moves of one instance; waiting for room is not counted
RETRY_SECONDS: Final = 3
FIRST_BACK_OFF_SECONDS: Final = 60  # after ATTEMPTS_MAX, in a recovery
BACK_OFF_SECONDS_MAX: Final = 1800
TRIES_PER_STEP: Final = 20  # other tasks run between two steps
NAMES_LISTED_MAX: Final = 10
INSTANCES_PER_READ: Final = 100
# Assumed until the fleet has made a migration.
SET_UP_SECONDS: Final = 5
COPIED_MB_PER_SECOND: Final = 100
COMPARED_MIGRATIONS: Final = 9


def start(ctx: Context, preview: Task, deadline_seconds: int | None = None) -> Task:
    """Store a task for the reconciler to run. Raises Conflict if one of its kind is running for its node."""
    new = replace(preview, id=ctx.new_uuid())
    if deadline_seconds is not None:
        params = replace(DeadlineParams.of(new.params), binding_deadline=True)
        new = replace(new, params=params.stored())
    write = drains.begin if new.kind is TaskKind.DRAIN else tasks.insert
    task = ctx.database.unit(lambda conn: write(conn, new, deadline_seconds or DEADLINE_SECONDS))
    ctx.fault("api_after_task_commit")
    return task


def get(ctx: Context, task_id: str) -> Task:
    task = tasks.get(ctx.database, task_id)
    if task is None:
        raise NoSuch("task")
    return task


def save(
    ctx: Context,
    task: Task,
    *moves: Move,
    params: StoredForm | None = None,
    details: StoredForm | None = None,
) -> bool:
    """Store new or changed moves. False: the task has ended, or another reconciler leads."""
    change = TaskChange(task=task, moves=moves, params=params, details=details)
    return apply(ctx.database, [Plan(task=change)]) == [Written()]


def new_moves(task: Task, residents: Iterable[drains.NodeResident | InstanceView]) -> list[Move]:
    """Return a move for each instance that has none yet."""
    known = {move.instance_uuid for move in task.moves}
    new = [resident for resident in residents if resident.uuid not in known]
    return [
        Move(
            position=position,
            instance_uuid=resident.uuid,
            name=resident.name,
            namespace=resident.namespace,
            source=task.node,
        )
        for position, resident in enumerate(new, len(task.moves))
    ]


def due(task: Task) -> list[Move]:
    """Return the moves to try now. The one whose last try is oldest comes first."""
    moves = [move for move in task.having(*UNSTARTED) if move.retry_at <= task.read_at and not task.overdue]
    return sorted(moves, key=lambda move: move.retry_at)[:TRIES_PER_STEP]


def waiting(task: Task, move: Move, why: str) -> Move:
    seconds = max(RETRY_SECONDS, len(task.having(MoveState.WAITING)) // TRIES_PER_STEP)  # bounds the rate of dry runs
    retry_at = task.read_at + seconds * 1_000_000
    return replace(move, state=MoveState.WAITING, destination=move.failed_on, why=why, retry_at=retry_at)


def retries(task: Task) -> list[Move]:
    """Give failed moves another attempt. A fence cancels moves too, but only an operator's cancel is final."""
    again = []
    for move in task.having(MoveState.FAILED, MoveState.CANCELLED):
        if move.state is MoveState.CANCELLED and move.was_cancel_requested:
            continue
        if not move.operation_id:  # it could not even be planned
            if task.is_recovery and task.state is TaskState.RUNNING:
                again.append(_backing_off(task, move, move.why))
        elif move.waits_for:  # it was withdrawn while it waited, so that another destination gets a chance
            why = f"it was taken back from {move.destination}, where it {move.why}"
            again.append(waiting(task, replace(move, attempts=move.attempts - 1), why))
        elif move.attempts < ATTEMPTS_MAX:
            again.append(waiting(task, move, f"attempt {move.attempts} of {ATTEMPTS_MAX} failed: {move.why}"))
        elif task.is_recovery:
            again.append(_backing_off(task, move, f"attempt {move.attempts} failed: {move.why}"))
    return again


def _backing_off(task: Task, move: Move, why: str) -> Move:
    doublings = max(0, move.attempts - ATTEMPTS_MAX)
    seconds = min(FIRST_BACK_OFF_SECONDS * 2**doublings, BACK_OFF_SECONDS_MAX)
    return replace(waiting(task, move, why), retry_at=task.read_at + seconds * 1_000_000)


def instance_to_move(ctx: Context, task: Task, uuid: str) -> InstanceView | None:
    instance = instances.get(ctx.database, uuid)
    return instance and as_seen_by(task, instance)


def as_seen_by(task: Task, instance: InstanceView) -> InstanceView:
    if task.kind is TaskKind.DRAIN:
        instance = instance.after_rescue()
    return instance.without_pin() if DrainDetails.of(task.details).ignore_pins else instance


def migrate(
    ctx: Context, task: Task, move: Move, among: Sequence[str] | None, *, parallel: int = PARALLEL
) -> Migrating | Refusal:
    """Start a move to the best node `among` the given ones. Raises Conflict or NotFound if it cannot move."""
    instance = instance_to_move(ctx, task, move.instance_uuid)
    if instance is None or instance.node != move.source:
        raise Conflict(f"the instance is no longer on node {move.source}")
    try:
        result = begin_migration(ctx, instance, among=among, by=task.by, task_move=TaskMove(task, move, parallel))
    except RateLimited as error:  # this move waits, and the task's other moves go ahead
        raise Conflict("the instance has too many unfinished operations") from error
    if isinstance(result, Migrating):
        ctx.fault("reconciler_after_move_commit")
    return result


def withdraw_stalled(ctx: Context, task: Task) -> None:
    """Fail the moves whose destination has stopped working on them, as long as no guest can be there."""
    for move in task.having(MoveState.MOVING):
        if move.retry_at > task.read_at:
            continue
        operation = operations.get(ctx.database, move.operation_id or "")
        if operation is None or not _is_stalled(operation, task.read_at):
            continue
        reservation = migration.reservation(ctx.database, move.instance_uuid)
        if reservation is None or reservation.holder != operation.uuid:
            continue
        if operation.node_id != reservation.destination:  # it was cancelled during the copy
            continue
        why = operation.error or f"the worker of {move.destination} does not respond"
        ending = Ending(
            operation.uuid,
            why,
            lease_number=operation.lease_number,
            at_step=operation.step,
            waits_for=operation.waits_for,
            state=OperationState.CANCELLED if move.was_cancel_requested else OperationState.FAILED,
        )
        submit(ctx, abort_move(reservation, why, leftovers_of(operation), ending))


def _is_stalled(operation: OperationView, now_us: int) -> bool:
    if operation.step not in {"", RECEIVING_STEP, MigrationStep.PREPARE, MigrationStep.CANCEL}:
        return False
    if operation.lease_expires_at is not None:
        return operation.lease_expires_at <= now_us
    if operation.kind is OperationKind.MIGRATE and operation.was_leased:
        # A migration may wait for its turn. Its worker then takes it again every few seconds.
        return operation.next_attempt_at + PICK_UP_SECONDS * 1_000_000 <= now_us
    return True


def withdraw_stalled_after_end(ctx: Context) -> None:
    """Moves outlive their task. A stalled one would keep its reservation and block its instance."""
    for task_id in tasks.ended_before_copy(ctx.database):
        withdraw_stalled(ctx, get(ctx, task_id))


def in_words(refusal: Refusal, size: drains.NodeResident | InstanceView, among: Collection[str] | None = None) -> str:
    """Say why the possible destinations refuse, without the nodes that the task itself excludes."""
    if refusal.stage == "capacity_guard" or not refusal.counts:
        return refusal.detail
    counts = refusal.counts
    if among is not None and refusal.decision is not None:  # an earlier stage drops a silent node, chosen or not
        chosen = set(among)
        counts = {
            stage.name: Counter(
                stage.reason_of(int(at))["reason"] for at in stage.dropped_indices if stage.names[at] in chosen
            )
            for stage in refusal.decision.stages
        }
    reasons = []
    for stage in all_stages():
        for reason in stage.stage.reasons:
            count = counts.get(stage.name, {}).get(reason.code)
            if count and reason not in {MIGRATION_SOURCE, NOT_A_DESTINATION}:
                reasons.append(f"{reason.meaning} ({count} node{'' if count == 1 else 's'})")
    why = "; ".join(reversed(reasons)) or "none can receive guests from this node"
    amounts = {"cpus": size.cpus, "memory_mb": size.memory_mb, "disk_gb": gb_by_pool(size.disks)[DEFAULT_POOL]}
    amounts |= totals_of(storage_pools.needs_of(size.disks))
    needs = amounts_text({**amounts, **size.custom_resources})
    return f"no destination fits: {why}; the instance needs {needs}"


def listed(names: Sequence[str]) -> str:
    more = len(names) - NAMES_LISTED_MAX
    return ", ".join(names[:NAMES_LISTED_MAX]) + (f" and {more} more" if more > 0 else "")


def expected_seconds(
    ctx: Context,
    moves: int,
    parallel: int = 1,
    *,
    destinations: Mapping[str, str | None],
    memory_mb: int = 2048,
    source: str = "",
    bandwidth_mb: int | None = None,
) -> int:
    """Estimate a duration from the recent migrations that are closest in size, among nodes like `source`.

    `destinations` has the node of each instance that moves, by uuid.
    """
    nodes = abilities.listing(ctx.database) if source else []
    kinds = {node.is_simulated for node in nodes if node.name == source}
    past = migration.durations(ctx.database, [node.node_id for node in nodes if node.is_simulated in kinds] or None)
    similar = sorted(past, key=lambda duration: abs(duration[0] - memory_mb))[:COMPARED_MIGRATIONS]
    if not similar:
        similar = [(0, SET_UP_SECONDS)]
    estimates = [seconds + max(0, memory_mb - size_mb) / COPIED_MB_PER_SECOND for size_mb, seconds in similar]
    rounds = math.ceil(moves / parallel)
    if bandwidth_mb is None:
        bandwidth_mb = ctx.configuration().migration_bandwidth_mb
    limited_seconds = (memory_mb + _mean_copied_mb(ctx, nodes, destinations)) / bandwidth_mb if bandwidth_mb else 0
    return math.ceil(rounds * max(statistics.median(estimates), limited_seconds))


def _mean_copied_mb(ctx: Context, nodes: Iterable[NodeAbilities], destinations: Mapping[str, str | None]) -> float:
    """A disk counts with its full size, because QEMU's limit covers the holes of a raw disk too."""
    by_name = {node.name: node for node in nodes}
    copied_gb = 0
    for uuids in chunks(sorted(destinations), INSTANCES_PER_READ):
        for instance in instances.listing(ctx.database, None, len(uuids), uuids=uuids):
            source = by_name.get(instance.node or "")
            destination = by_name.get(destinations[instance.uuid] or "")
            shared = reachable_pools(source, destination) if source and destination else frozenset()
            copied_gb += sum(disk.size_gb for disk in instance.disks if disk.pool not in shared)
    return copied_gb * 1024 / max(1, len(destinations))


def finish(ctx: Context, task: Task, state: TaskState, reason: str = "", *, ended_by: Actor | None = None) -> bool:
    """End a task. Moves under way continue. False: it has ended already, or another reconciler leads."""
    if ended_by is None:
        ctx.fault("reconciler_before_task_end")
    write = drains.finish if task.kind is TaskKind.DRAIN else tasks.finish
    has_ended = ctx.database.unit(lambda conn: write(conn, task, state, reason, ended_by))
    if has_ended and task.kind is TaskKind.DRAIN:
        node = node_registry.get(ctx.database, task.node)
        if node is not None:
            notify(ctx, node.node_id)  # the guests that have stayed may sleep again
    return has_ended


def cancel(ctx: Context, task_id: str, *, by: Actor) -> Task:
    """End a task and cancel its migrations. This is safe to repeat."""
    has_ended_it = finish(ctx, get(ctx, task_id), TaskState.CANCELLED, CANCELLED, ended_by=by)
    ctx.fault("api_after_task_cancel_commit")
    task = get(ctx, task_id)
    if not has_ended_it and task.state is not TaskState.CANCELLED and not task.having(MoveState.MOVING):
        raise Conflict(f"the task cannot be cancelled, because it has ended as {task.state}")
    for move in task.having(MoveState.MOVING):
        operation = operations.get(ctx.database, move.operation_id or "")
        if operation is not None:
            with suppress(Conflict):  # it is too late
                cancel_operation(ctx, operation, by=by)
    return get(ctx, task_id)
