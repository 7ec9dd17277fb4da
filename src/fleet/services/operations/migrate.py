"""Migrating an instance: the request, and the reports of its two nodes. Their side is `agent/migrate.py`.

One operation goes from node to node. Each node can report only its own step, so neither can move the guest alone.

| step    | runs on     | the guest is on        | primary charge | incoming charge |
|---------|-------------|------------------------|----------------|-----------------|
| prepare | destination | the source             | source         | destination     |
| copy    | source      | the source, until the  | source         | destination     |
|         |             | copy ends              |                |                 |
| settle  | destination | the destination        | source         | destination     |
| (done)  |             | the destination        | destination    | none            |

The incoming charge names this operation. When it is done, a `clean` operation removes the source's files. A migration
for a resize stays open at `settle` with one charge, and continues in `resize.py`.

If only a worker dies, libvirt carries on, and the restarted worker repeats the step. The next table is for a host that
dies, until it returns or an operator evacuates it (`recovery/fencing.py`). A clean-up never deletes a shared disk.

| step    | if the source dies                             | if the destination dies                              |
|---------|------------------------------------------------|------------------------------------------------------|
| prepare | The copy waits. An evacuation aborts the move. | The guest is untouched. A cancel, its task or an     |
|         |                                                | evacuation aborts the move.                          |
| copy    | The move waits. An evacuation, or the source   | The copy fails, and the guest runs on at the source. |
|         | when it returns, asks the destination. A       | The source calls `abort`, which releases the         |
|         | complete copy settles; otherwise it aborts.    | incoming charge at once. The `clean` operation waits |
|         |                                                | until the destination returns or is removed.         |
| settle  | The destination settles. The clean-up waits.   | The guest is down, and both charges stay. An         |
|         |                                                | evacuation settles the move, keeps the source's      |
|         |                                                | disk, and treats the guest as the destination's.     |

If both die during the copy and an operator does not wait for them, `recovery/moves_in_doubt.py` finds the guest later.

A cancel overwrites the stored step with `cancel`, so `_step` derives the step from the node that has the operation.
From `settle` on it is too late to cancel. Every abort is the plan of `undo.abort_move`.
"""

from base64 import b64encode
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from fleet.hypervisor.contract import GuestInfo
from fleet.ledger.db.database import Database
from fleet.ledger.nodes import abilities, node_registry
from fleet.ledger.plan import Plan, SettleMove
from fleet.ledger.records import migration, operations
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.ledger.records.migration import Reservation
from fleet.ledger.records.operations import NewOperation, NewParams
from fleet.ledger.records.tasks import TaskChange
from fleet.model import cpu_features
from fleet.model.disks import DEFAULT_POOL
from fleet.model.domain import MigrationEndpoint
from fleet.model.errors import Conflict, FencedOff, Forbidden, WorkerUnavailable
from fleet.model.features import Feature
from fleet.model.hardware import NO_HARDWARE, Assignment
from fleet.model.lifecycle import InstanceState, OperationKind, OperationState
from fleet.model.migration import BANDWIDTH_MB, THROTTLE_SECONDS_DEFAULT
from fleet.model.node import Offer
from fleet.model.operation import (
    KEEPS_PIN,
    Interruption,
    LeasedOperation,
    MigrationStep,
    OperationView,
    StoredOperation,
    WorkResult,
)
from fleet.model.request import Reason
from fleet.model.task import PARALLEL, Move, Task
from fleet.queue.jobs import WakeUp
from fleet.services.base.calls import Id, Lane, NodeScope, node_call
from fleet.services.base.context import Context
from fleet.services.base.features import require_feature
from fleet.services.operations import addresses, clean, hardware_moves, moved_networks, stalls
from fleet.services.operations.hardware import Equipment, equipment_of
from fleet.services.operations.held_operation import (
    CANCELLED,
    Definition,
    HeldOperation,
    Text,
    facts_of,
    interruption,
    operation_call,
)
from fleet.services.operations.kinds import require_place_in_queue
from fleet.services.operations.migration_destinations import (
    allowed_destinations,
    offline_pool_problem,
    reported_abilities,
)
from fleet.services.operations.move_job import MoveJob
from fleet.services.operations.node_queries import Copy, ask_variables, copy_on, take_console
from fleet.services.operations.submit import CONTENDED, TRIES_MAX, require_confirmed
from fleet.services.operations.undo import Leftovers, abort_move
from fleet.services.scheduling import machine_choice, reschedule
from fleet.services.scheduling.decided import Candidate
from fleet.services.scheduling.place import Refusal
from fleet.services.scheduling.reschedule import ChargedInstance, Chosen

ATTEMPTS_MAX: Final = 10  # each of the three steps uses one, even without failures
UNCONFIRMED: Final = "unconfirmed"  # in the params: the id of a source that has not reported that the guest has left
ASK_AGAIN_SECONDS: Final = 15.0
TURN_SECONDS: Final = 2.0  # between two tries of a copy that waits for other migrations from its node


# The request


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
    by: str = "",
) -> Migrating | Refusal:
    """Begin a move to the named node, to its pin, or to the best node. A repeat returns the move in progress.

    `replaces_devices`: the operator asks, and so gives up the data on the guest's devices.
    `bandwidth_mb` replaces the cluster's default; 0: no limit.
    """
    reservation = migration.reservation(ctx.database, instance.uuid)
    if node is None and reservation and reservation.holder and instance.state is not InstanceState.LOST:
        moving = None if bandwidth_mb is None else operations.get(ctx.database, reservation.holder)
        if moving is not None and moving.params.get(BANDWIDTH_MB) != bandwidth_mb:
            raise Conflict(f"the instance is migrating already; to change the bandwidth, cancel {moving.uuid} first")
        return Migrating(instance.uuid, str(instance.state), reservation.holder)
    require_bandwidth_limit(ctx.database, instance, bandwidth_mb)
    return begin_migration(ctx, instance, node, replaces_devices=replaces_devices, bandwidth_mb=bandwidth_mb, by=by)


def require_bandwidth_limit(db: Database, instance: InstanceView, bandwidth_mb: int | None) -> None:
    """compat(0.3.0): its workers ignore a limit. The cluster's default is no obstacle, so their nodes can drain."""
    if bandwidth_mb:
        require_feature(db, instance.node, Feature.MIGRATION_LIMITS)


def begin_migration(
    ctx: Context,
    instance: InstanceView,
    node: str | None = None,
    *,
    among: Sequence[str] | None = None,
    replaces_devices: bool = False,
    bandwidth_mb: int | None = None,
    by: str = "",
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
        operation = new_migration(operation_id, instance, on.node_id)
        if bandwidth_mb is not None:
            operation = replace(operation, params={BANDWIDTH_MB: bandwidth_mb})
        if task_move:
            operation = for_task(operation, task_move.task, task_move.parallel)
        plan = with_migration(plan, operation, queue, by=by)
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
        require_place_in_queue(OperationKind.MIGRATE, queue)
        require_confirmed(current.instance, queue)
        data_lost = hardware_moves.data_left_behind(ctx.database, instance)
        planner = partial(make_plan, current, queue)
        chosen = reschedule.place_again(ctx, current, request, current.charge.amounts, planner)
        if isinstance(chosen, Refusal):
            return chosen
        if isinstance(chosen, Chosen):
            ctx.fault("api_after_migrate_commit_before_wake")
            ctx.wake(WakeUp(operation_id, chosen.node_id))
            warnings = (data_lost, *chosen.warnings) if data_lost else chosen.warnings
            warnings += machine_choice.warnings_of(ctx, current.instance, chosen.node_id)
            return Migrating(instance.uuid, str(instance.shown_state), operation_id, warnings)
    raise Conflict(CONTENDED)


def for_task(operation: NewOperation, task: Task, parallel: int) -> NewOperation:
    params = {**(operation.params or {}), "parallel": parallel}
    if task.is_in_wave:
        params[KEEPS_PIN] = True
    return replace(operation, params=params)


def with_migration(plan: Plan, operation: NewOperation, queue: Sequence[OperationView], *, by: str) -> Plan:
    """Add the operation that holds the plan's reservation, behind the `queue` that the caller has checked."""
    operation = replace(operation, known=[earlier.uuid for earlier in queue])
    requested = Event(
        "instance", operation.instance_uuid, "instance migrate requested", {"operation": operation.uuid}, by=by
    )
    return replace(plan, operation=operation, events=(requested, *plan.events))


def new_migration(uuid: str, instance: InstanceView, destination: int) -> NewOperation:
    return NewOperation(
        uuid=uuid,
        kind=OperationKind.MIGRATE,
        instance_uuid=instance.uuid,
        namespace=instance.namespace,
        node_id=destination,
        step=MigrationStep.PREPARE,
        attempts_max=ATTEMPTS_MAX,
    )


# The reports of the nodes


@dataclass(frozen=True, slots=True, kw_only=True)
class MigrationJob(MoveJob):
    step: MigrationStep
    running: bool
    sleeping: bool
    definition: Definition | None = None  # for PREPARE
    cpu_features: tuple[str, ...] = ()  # for PREPARE: what the guest has seen
    needs_variables: bool = False  # for PREPARE: the guest's UEFI variables must be fetched
    landing: MigrationEndpoint | None = None  # for COPY; None: the destination takes no guests
    uefi_code: str = ""  # for COPY: the destination's firmware
    hardware: Assignment = NO_HARDWARE  # for COPY: what the guest gets on the destination
    machine: str = ""  # for COPY, like the next two; see `MigrationSpec`
    buffered_disks: tuple[str, ...] = ()
    keeps_io_thread: bool = False
    bandwidth_mb: int = 0  # for COPY: MiB/s; 0: no limit
    throttle_seconds: int = THROTTLE_SECONDS_DEFAULT  # for COPY
    must_be_off: bool = False  # for COPY: it is carried without its hardware
    equipment: Equipment | None = None  # on this node: to wake the guest for COPY, or for SETTLE if it is stopped
    is_urgent: bool = False  # a cancel, a delete or a forced stop waits for its end, so it must not wait for a storage


@dataclass(frozen=True, slots=True)
class Variables:
    packed: str  # Base64


@dataclass(frozen=True, slots=True)
class ConsoleLog:
    content: str  # Base64
    next_offset: int


def _step(leased: LeasedOperation, reservation: Reservation) -> MigrationStep | None:
    """Return what the operation's node has to do. None: it has no part in this move."""
    if reservation.holder != leased.uuid:
        return None
    if leased.node_id == reservation.destination:
        return MigrationStep.SETTLE if leased.step == MigrationStep.SETTLE else MigrationStep.PREPARE
    if leased.node_id == reservation.source and leased.step != MigrationStep.SETTLE:
        return MigrationStep.COPY
    return None


def _require_step(operation: HeldOperation, *steps: MigrationStep) -> Reservation:
    reservation = migration.reservation(operation.db, operation.instance_uuid)
    if reservation is None:
        raise FencedOff
    if _step(operation.leased, reservation) not in steps:
        raise Forbidden("the migration is at another step")
    return reservation


@operation_call("migrate.begin", OperationKind.MIGRATE)
def begin(operation: HeldOperation) -> MigrationJob | WorkResult:
    db = operation.db
    leased = operation.leased
    reservation = migration.reservation(db, operation.instance_uuid)
    step = _step(leased, reservation) if reservation else None
    # An operation that has just ended may have changed the instance, so the queue is read first.
    is_blocked = step is MigrationStep.PREPARE and operation.is_blocked()
    instance = operation.instance()
    if reservation is None or step is None or instance is None:
        return operation.end(OperationState.FAILED, "its move has ended; migrate the instance again")
    job = MigrationJob(
        step=step,
        running=instance.state is not InstanceState.STOPPED,
        sleeping=instance.sleeping,
        shared=DEFAULT_POOL in reservation.shared_pools,
        shared_pools=reservation.shared_pools,
        is_urgent=leased.step == MigrationStep.CANCEL
        or instance.state is InstanceState.DELETING
        or stalls.precedes_forced_stop(operation),
    )
    if step is MigrationStep.SETTLE:
        # A resize assigns the hardware together with the new size.
        return job if job.running or leased.resizes else replace(job, equipment=equipment_of(operation, instance))

    if step is MigrationStep.COPY:
        parallel = leased.params.get("parallel", PARALLEL)
        if leased.step == MigrationStep.COPY and migration.sent_before(db, leased) >= parallel:
            return operation.wait("waits for other migrations from its node", TURN_SECONDS)
        hardware = hardware_moves.assignment_on(db, instance.uuid, reservation.destination)
        config = operation.ctx.configuration()
        job = replace(
            job,
            bandwidth_mb=leased.params.get(BANDWIDTH_MB, config.migration_bandwidth_mb),
            throttle_seconds=config.migration_throttle_seconds,
            hardware=hardware,
            machine=machine_choice.for_migration(operation.ctx, instance, reservation.destination) or "",
            buffered_disks=tuple(leased.params.get("buffered_disks", ())),
            must_be_off=instance.is_off and bool(hardware or leased.refits or instance.request.get("gpus")),
            equipment=equipment_of(operation, instance) if instance.sleeping else None,
        )
        target = next((node for node in abilities.listing(db) if node.node_id == reservation.destination), None)
        if target is None:
            return job
        reported = reported_abilities(db, target)
        endpoint = target.endpoint
        if endpoint is not None:
            endpoint = moved_networks.endpoint_for(db, instance, endpoint, Offer.reported(reported))
        return replace(
            job,
            landing=endpoint,
            uefi_code=reported.get("uefi_code", ""),
            keeps_io_thread=Feature.IO_THREAD in reported.get("features", ()),
        )

    return _preparation(operation, instance, reservation, job, is_blocked=is_blocked)


def _preparation(
    operation: HeldOperation, instance: InstanceView, reservation: Reservation, job: MigrationJob, *, is_blocked: bool
) -> MigrationJob | WorkResult:
    db = operation.db
    leased = operation.leased
    if operation.interruption():
        return operation.scope.call(abort, leased, CANCELLED, cancelled=True)
    if problem := offline_pool_problem(db, instance.node, instance.disks):
        return operation.scope.call(abort, leased, problem)
    if is_blocked or clean.is_in_the_way(db, reservation):
        is_stalled = stalls.has_stalled_fork if is_blocked else stalls.has_stalled_clean_up
        if job.is_urgent and is_stalled(db, instance.uuid):
            return operation.scope.call(abort, leased, stalls.FORCED_STOP, cancelled=True)
        return operation.wait_while(operation.is_blocked) if is_blocked else operation.wait()
    if leased.attempts > leased.attempts_max:
        return operation.scope.call(abort, leased, f"{leased.attempts_max} attempts ended without an answer")
    if missing := _missing_features(db, instance, leased.node or ""):
        why = f"the worker of the destination lacks the feature `{missing[0]}`, which the instance needs by now"
        return operation.scope.call(abort, leased, why)
    if obstacle := hardware_moves.obstacle(db, instance, leased):
        return operation.scope.call(abort, leased, obstacle)
    if addresses.awaits_first_report(instance):
        return operation.wait("waits until its node has read the guest's seed", ASK_AGAIN_SECONDS)
    name = instance.guest.get("host_name") or instance.name  # compat(0.1.0): its worker makes the seed from this
    return replace(
        job,
        definition=operation.definition(instance, name=name, disk_gb=instance.sizes.current.disk_gb),
        cpu_features=tuple(cpu_features.of_guest(instance.guest)),
        needs_variables=instance.pool not in job.shared_pools and Feature.UEFI in instance.guest.get("features", ()),
    )


def _missing_features(db: Database, instance: InstanceView, destination: str) -> list[str]:
    """Placement has checked them, but a restore that ran in the meantime has given the guest a disk without a base."""
    node = node_registry.get(db, destination)
    if node is None or node.worker is None:
        return []
    return [name for name in instance.guest.get("features", ()) if name not in node.worker.get("features", ())]


@operation_call("migrate.variables", OperationKind.MIGRATE, lane=Lane.SLOW)
def variables(operation: HeldOperation) -> Variables | WorkResult:
    """Fetch the guest's UEFI variables from the source; `hypervisor/libvirt/boot/travelling_variables.py` says why."""
    reservation = _require_step(operation, MigrationStep.PREPARE)
    try:
        packed = ask_variables(operation.ctx, operation.instance_uuid, reservation.source)
    except WorkerUnavailable as error:
        return operation.wait(f"waits for the UEFI variables from its source: {error.detail}", ASK_AGAIN_SECONDS)
    except Conflict as error:
        return operation.scope.call(abort, operation.leased, error.detail)
    return Variables(b64encode(packed).decode())


@operation_call("migrate.prepared", OperationKind.MIGRATE)
def prepared(operation: HeldOperation, buffered_disks: list[Text] | None = None) -> WorkResult:
    reservation = _require_step(operation, MigrationStep.PREPARE)
    if operation.is_blocked():
        return operation.wait_while(operation.is_blocked)
    plan = Plan()
    instance = operation.instance() if buffered_disks else None
    if buffered_disks and instance:
        names = [disk.name for disk in instance.disks if disk.name in buffered_disks]
        plan = Plan(changes=(NewParams(operation.leased.uuid, {"buffered_disks": names}, keeps_others=True),))
    try:
        return operation.hand_over(reservation.source, plan, step=MigrationStep.COPY, unless_step=MigrationStep.CANCEL)
    except FencedOff:
        if not operation.interruption():
            raise
    return operation.scope.call(abort, operation.leased, CANCELLED, cancelled=True)


@operation_call("migrate.release_hold", OperationKind.MIGRATE, lane=Lane.SLOW)
def release_hold(operation: HeldOperation) -> None:
    """The guest has left, and is paused. Unlike the next step, a question waits for no slot of the destination."""
    reservation = _require_step(operation, MigrationStep.COPY)
    operation.ctx.ask(reservation.destination, {"release_hold": operation.instance_uuid})


def unconfirmed(move: StoredOperation) -> NewParams:
    """Return the change that goes with each hand-over to `settle` but that of `sent`."""
    return NewParams(move.uuid, {UNCONFIRMED: move.node_id}, keeps_others=True)


@operation_call("migrate.sent", OperationKind.MIGRATE)
def sent(operation: HeldOperation) -> WorkResult:
    reservation = _require_step(operation, MigrationStep.COPY)
    return operation.hand_over(reservation.destination, step=MigrationStep.SETTLE)


@operation_call("migrate.source_restarted", OperationKind.MIGRATE, lane=Lane.SLOW)
def source_restarted(operation: HeldOperation, why: Text) -> WorkResult:
    """The source still defines the guest, but has lost its power, perhaps just after the guest had left."""
    reservation = _require_step(operation, MigrationStep.COPY)
    copy = copy_on(operation.ctx, reservation.destination, reservation.instance_uuid)
    if copy is Copy.COMPLETE:
        plan = Plan(changes=(unconfirmed(operation.leased),))
        return operation.hand_over(reservation.destination, plan, step=MigrationStep.SETTLE)
    if copy is Copy.UNKNOWN:
        return operation.wait("waits for its destination, which may have the guest", ASK_AGAIN_SECONDS)
    return operation.scope.call(abort, operation.leased, why, cancelled=operation.interruption() is not None)


@operation_call("migrate.console", OperationKind.MIGRATE, lane=Lane.SLOW)
def console(operation: HeldOperation) -> ConsoleLog:
    """Fetch the guest's log from the source, whose queue the destination cannot use."""
    reservation = _require_step(operation, MigrationStep.SETTLE)
    part = take_console(operation.ctx, operation.instance_uuid, reservation.source)
    return ConsoleLog(b64encode(part.content).decode(), part.next_offset)


@operation_call("migrate.arrived", OperationKind.MIGRATE)
def arrived(operation: HeldOperation, guest: GuestInfo | None, *, is_offline: bool = False) -> WorkResult:
    """`is_offline`: the destination's storage may never return, so the source sets its older disks aside."""
    reservation = _require_step(operation, MigrationStep.SETTLE)
    clean_up = clean.keeping_disk if is_offline else clean.deleting_files
    leased = operation.leased
    instance = operation.instance()
    assert instance is not None
    events = [operation.event("instance migrated", previous_node=instance.node)]
    if data_lost := hardware_moves.data_left_behind(operation.db, instance):
        events.append(operation.event("devices replaced", "warning", previous_node=instance.node, data_lost=data_lost))
    events += operation.machine_events(instance, guest)
    plan = Plan(
        charge=SettleMove(instance.uuid),
        changes=(replace(arrival(instance, leased, reservation), guest=facts_of(guest)),),
        operation=clean_up(operation.ctx.new_uuid(), reservation, reservation.source),
        events=tuple(events),
    )
    if not leased.resizes:
        return operation.settle(plan)
    operation.settle(plan, OperationState.PENDING)  # the operation continues on this node
    operation.ctx.wake(WakeUp(leased.uuid, reservation.destination, leased.number))
    return WorkResult.REDIRECTED


def arrival(instance: InstanceView, move: StoredOperation, reservation: Reservation) -> InstanceChange:
    """Return the change that goes with `SettleMove`. A move for a resize has the new charge, but not yet the size."""
    sizes = {**instance.sizes.as_json(), "target": move.params["size"]} if move.resizes else None
    return InstanceChange(
        uuid=instance.uuid, node_id=reservation.destination, next_size=sizes, keeps_pin=KEEPS_PIN in move.params
    )


@operation_call("migrate.missing", OperationKind.MIGRATE)
def missing(operation: HeldOperation) -> WorkResult:
    reservation = _require_step(operation, MigrationStep.SETTLE)
    why = "the guest is on neither node; its disks are kept on both"
    noted = InstanceChange(uuid=operation.instance_uuid, error=why)
    operation.commit(abort_move(reservation, why, Leftovers.UNTOUCHED, noted), OperationState.FAILED, error=why)
    return WorkResult.FAILED


@operation_call("migrate.abort", OperationKind.MIGRATE)
def abort(operation: HeldOperation, why: Text, *, cancelled: bool = False, occupied: bool = False) -> WorkResult:
    """End the move and clean the destination. The guest must be known to be on its source.

    An `occupied` destination had a domain before the move. It stays: if the ledger is outdated, it is the guest itself.
    """
    reservation = _require_step(operation, MigrationStep.PREPARE, MigrationStep.COPY)
    ending = Interruption(OperationState.FAILED, why)
    if cancelled:
        reason = stalls.FORCED_STOP if stalls.precedes_forced_stop(operation) else why
        ending = operation.interruption() or Interruption(OperationState.CANCELLED, reason)
    plan = abort_move(reservation, ending.reason, Leftovers.UNTOUCHED if occupied else Leftovers.DELETED)
    operation.commit(plan, ending.state, error=ending.reason)
    operation.ctx.fault("worker_after_migration_given_up")
    if plan.operation:
        operation.ctx.wake(WakeUp(plan.operation.uuid, reservation.destination))
    return WorkResult(ending.state)


@node_call("migrate.is_cancelled", Lane.POLL)
def is_cancelled(scope: NodeScope, uuid: Id) -> bool:
    """compat(0.1.0): only its workers call this."""
    return scope.call(interruption, uuid) is not None
