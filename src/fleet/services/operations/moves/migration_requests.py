"""The request to migrate an instance: it reserves a destination. `migrate.py` has the steps that follow."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from fleet.ledger.plan import Plan
from fleet.ledger.records import operations
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceView
from fleet.ledger.records.operations import NewOperation
from fleet.ledger.records.queue import migration
from fleet.ledger.records.task_state.tasks import TaskChange
from fleet.model.access.actor import Actor
from fleet.model.errors import Conflict
from fleet.model.lifecycle import InstanceState, OperationKind
from fleet.model.operations.operation import (
    MigrationStep,
    OperationView,
)
from fleet.model.operations.operation_params import MigrationParams
from fleet.model.request import Reason
from fleet.model.tasks.task import Move, Task
from fleet.queue.jobs import WakeUp
from fleet.services.base.context import Context
from fleet.services.operations.acceptance import require_accepted
from fleet.services.operations.engine.submit import CONTENDED, TRIES_MAX
from fleet.services.operations.moves import hardware_moves, overridden_rules
from fleet.services.operations.moves.migration_destinations import (
    allowed_destinations,
)
from fleet.services.operations.obstacles import Situation
from fleet.services.scheduling import machine_choice, reschedule
from fleet.services.scheduling.decided import Candidate
from fleet.services.scheduling.place import Refusal
from fleet.services.scheduling.reschedule import ChargedInstance, Chosen

ATTEMPTS_MAX: Final = 10  # each of the three steps uses one, even without failures


@dataclass(frozen=True, slots=True)
class Migrating:
    uuid: str
    state: str
    operation_id: str
    warnings: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class TaskMove:
    """The move of a task that a migration carries out."""

    task: Task
    move: Move
    parallel: int  # concurrent copies from the source


def migrate_instance(
    ctx: Context,
    instance: InstanceView,
    node: str | None = None,
    *,
    replaces_devices: bool = False,
    bandwidth_mb: int | None = None,
    by: Actor,
) -> Migrating | Refusal:
    """Begin a move to the named node, to its pin, or to the best node. A repeat returns the move in progress.

    `replaces_devices`: the operator asks, and so gives up the data on the guest's devices.
    `bandwidth_mb` replaces the cluster's default; 0: no limit.
    """
    reservation = migration.reservation(ctx.database, instance.uuid)
    if node is None and reservation and reservation.holder and instance.state is not InstanceState.LOST:
        moving = None if bandwidth_mb is None else operations.get(ctx.database, reservation.holder)
        if moving is not None and MigrationParams.of(moving.params).bandwidth_mb != bandwidth_mb:
            raise Conflict(f"the instance is migrating already; to change the bandwidth, cancel {moving.uuid} first")
        return Migrating(instance.uuid, str(instance.state), reservation.holder)
    return begin_migration(ctx, instance, node, replaces_devices=replaces_devices, bandwidth_mb=bandwidth_mb, by=by)


def begin_migration(
    ctx: Context,
    instance: InstanceView,
    node: str | None = None,
    *,
    among: Sequence[str] | None = None,
    replaces_devices: bool = False,
    bandwidth_mb: int | None = None,
    by: Actor,
    task_move: TaskMove | None = None,
) -> Migrating | Refusal:
    """Reserve a destination and queue the migration, in one transaction."""
    destinations = allowed_destinations(ctx, instance, node, among, replaces_devices=replaces_devices)
    operation_id = ctx.new_uuid()

    def make_plan(current: ChargedInstance, queue: Sequence[OperationView], on: Candidate) -> Plan:
        if node is None:
            plan = reschedule.move_plan(current, Reason.MIGRATE, on)
        else:
            plan = reschedule.named_move_plan(ctx, current, Reason.MIGRATE, on)
        operation = new_migration(operation_id, instance, on.node_id, by)
        if bandwidth_mb is not None:
            operation = replace(operation, params=MigrationParams(bandwidth_mb=bandwidth_mb).stored())
        if task_move:
            operation = for_task(operation, task_move.task, task_move.parallel)
        plan = with_migration(plan, operation, queue)
        if task_move is None:
            return plan
        started = task_move.move.started(task_move.task, on.node, operation_id)
        return replace(plan, task=TaskChange(task_move.task, [started]), fault="reconciler_before_move_commit")

    for _ in range(TRIES_MAX):
        queue = operations.unfinished(ctx.database, instance.uuid)
        current, request = reschedule.move_request(
            ctx, instance.uuid, Reason.MIGRATE, node=node, destinations=destinations
        )
        if current.node != instance.node:
            raise Conflict(f"the instance has just moved to node {current.node}")
        has_new_pin = current.instance.revision != instance.revision and current.instance.pin != instance.pin
        if has_new_pin or current.instance.custom_resources != instance.custom_resources:
            instance = current.instance
            destinations = allowed_destinations(ctx, instance, node, among, replaces_devices=replaces_devices)
            continue
        require_accepted(OperationKind.MIGRATE, Situation(ctx.database, current.instance, queue))
        data_lost = hardware_moves.data_left_behind(ctx.database, instance)
        overridden = () if node is None else overridden_rules.warnings(ctx, current.instance, node)
        planner = partial(make_plan, current, queue)
        chosen = reschedule.place_again(ctx, current, request, current.charge.amounts, planner)
        if isinstance(chosen, Refusal):
            return chosen
        if isinstance(chosen, Chosen):
            ctx.fault("api_after_migrate_commit_before_wake")
            ctx.wake(WakeUp(operation_id, chosen.node_id))
            warnings = (data_lost, *chosen.warnings) if data_lost else chosen.warnings
            warnings += overridden
            warnings += machine_choice.warnings_of(ctx, current.instance, chosen.node_id)
            return Migrating(instance.uuid, str(instance.shown_state), operation_id, warnings)
    raise Conflict(CONTENDED)


def for_task(operation: NewOperation, task: Task, parallel: int) -> NewOperation:
    params = replace(MigrationParams.of(operation.params or {}), parallel=parallel, keeps_pin=task.is_in_wave)
    return replace(operation, params=params.stored())


def with_migration(plan: Plan, operation: NewOperation, queue: Sequence[OperationView]) -> Plan:
    """Add the operation that holds the plan's reservation, behind the `queue` that the caller has checked."""
    operation = replace(operation, known=[earlier.uuid for earlier in queue])
    requested = Event(
        "instance",
        operation.instance_uuid,
        "instance migrate requested",
        {"operation": operation.uuid},
        by=operation.by,
    )
    return replace(plan, operation=operation, events=(requested, *plan.events))


def new_migration(uuid: str, instance: InstanceView, destination: int, by: Actor) -> NewOperation:
    return NewOperation(
        uuid=uuid,
        kind=OperationKind.MIGRATE,
        instance_uuid=instance.uuid,
        namespace=instance.namespace,
        node_id=destination,
        step=MigrationStep.PREPARE,
        attempts_max=ATTEMPTS_MAX,
        by=by,
    )
