"""Migrating an instance: the reports of its two nodes.

`migration_requests.py` begins it; `agent/moves/migrate.py` runs it.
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
dies, until it returns or an operator evacuates it (`services/recovery`). A clean-up never deletes a shared disk.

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
from dataclasses import dataclass, replace
from typing import Final

from fleet.ledger.db.database import Database
from fleet.ledger.nodes import abilities, node_registry
from fleet.ledger.plan import Plan, SettleMove
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.ledger.records.operations import NewParams
from fleet.ledger.records.queue import migration
from fleet.ledger.records.queue.migration import Reservation
from fleet.model.domains import cpu_features
from fleet.model.domains.domain import MigrationEndpoint
from fleet.model.domains.guest_info import GuestInfo
from fleet.model.domains.present_virtual_hardware import features_of_guest
from fleet.model.domains.shared_cpu import SharedCpu
from fleet.model.errors import Conflict, Forbidden, OperationLeaseLost, WorkerUnavailable
from fleet.model.hardware.hardware import NO_HARDWARE, Assignment
from fleet.model.lifecycle import InstanceState, OperationKind, OperationState
from fleet.model.nodes.features import Feature
from fleet.model.nodes.node import Offer
from fleet.model.operations.migration import THROTTLE_SECONDS_DEFAULT
from fleet.model.operations.operation import (
    Interruption,
    LeasedOperation,
    MigrationStep,
    StoredOperation,
    WorkResult,
)
from fleet.model.operations.operation_params import MigrationParams, ResizeParams
from fleet.model.tasks.task import PARALLEL
from fleet.queue.jobs import WakeUp
from fleet.services.base.calls import NodeCallLane
from fleet.services.operations.boot.hardware import BootSpec, boot_spec_of
from fleet.services.operations.creation import addresses
from fleet.services.operations.deletion import clean
from fleet.services.operations.engine import stalls
from fleet.services.operations.engine.definition import Definition, definition_of
from fleet.services.operations.engine.guest_facts import facts_of
from fleet.services.operations.engine.held_operation import CANCELLED, HeldOperation, Text, operation_call
from fleet.services.operations.engine.undo import Leftovers, abort_move
from fleet.services.operations.moves import hardware_moves, moved_networks
from fleet.services.operations.moves.migration_destinations import (
    offline_pool_problem,
    reported_abilities,
)
from fleet.services.operations.node.node_queries import Copy, ask_variables, copy_on, take_console
from fleet.services.scheduling import cpu_choice, machine_choice

ASK_AGAIN_SECONDS: Final = 15.0
TURN_SECONDS: Final = 2.0  # between two tries of a copy that waits for other migrations from its node


@dataclass(frozen=True, slots=True, kw_only=True)
class MigrationJob:
    shared_pools: frozenset[str]  # in these, the destination sees the guest's files already
    step: MigrationStep
    running: bool
    sleeping: bool
    definition: Definition | None = None  # for PREPARE
    cpu_features: tuple[str, ...] = ()  # for PREPARE: what the guest has seen
    needs_variables: bool = False  # for PREPARE: the guest's UEFI variables must be fetched
    landing: MigrationEndpoint | None = None  # for COPY; None: the destination takes no guests
    uefi_code: str = ""  # for COPY: the destination's firmware
    secure_code: str = ""  # likewise, with Secure Boot
    hardware: Assignment = NO_HARDWARE  # for COPY: what the guest gets on the destination
    machine: str = ""  # for COPY, like the next three; see `MigrationSpec`
    shared_cpu: SharedCpu | None = None
    buffered_disks: tuple[str, ...] = ()
    keeps_io_thread: bool = False
    bandwidth_mb: int = 0  # for COPY: MiB/s; 0: no limit
    throttle_seconds: int = THROTTLE_SECONDS_DEFAULT  # for COPY
    must_be_off: bool = False  # for COPY: it is carried without its hardware
    boot_spec: BootSpec | None = None  # on this node: to wake the guest for COPY, or for SETTLE if it is stopped
    is_urgent: bool = False  # a cancel, a delete or a forced stop waits for its end, so it must not wait for a storage
    may_leave_again: bool = (
        False  # for SETTLE: without its storage, the guest can restart elsewhere once it has arrived
    )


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
        raise OperationLeaseLost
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
        shared_pools=reservation.shared_pools,
        is_urgent=leased.step == MigrationStep.CANCEL
        or instance.state is InstanceState.DELETING
        or stalls.precedes_forced_stop(operation),
    )
    if step is MigrationStep.SETTLE:
        if job.running and reservation.shares_all and leased.unconfirmed_source_id is None:
            job = replace(job, may_leave_again=operation.ctx.configuration().auto_leave_broken_host)
        # A resize assigns the hardware together with the new size.
        return job if job.running or leased.resizes else replace(job, boot_spec=boot_spec_of(operation, instance))

    if step is MigrationStep.COPY:
        params = MigrationParams.of(leased.params)
        parallel = params.parallel or PARALLEL
        if leased.step == MigrationStep.COPY and migration.sent_before(db, leased) >= parallel:
            return operation.wait("waits for other migrations from its node", TURN_SECONDS)
        hardware = hardware_moves.assignment_on(db, instance.uuid, reservation.destination)
        config = operation.ctx.configuration()
        job = replace(
            job,
            bandwidth_mb=config.migration_bandwidth_mb if params.bandwidth_mb is None else params.bandwidth_mb,
            throttle_seconds=config.migration_throttle_seconds,
            hardware=hardware,
            machine=machine_choice.for_migration(operation.ctx, instance, reservation.destination) or "",
            shared_cpu=cpu_choice.for_migration(operation.ctx, instance, reservation.destination),
            buffered_disks=tuple(params.buffered_disks or ()),
            must_be_off=instance.is_off and bool(hardware or leased.refits or instance.request.get("gpus")),
            boot_spec=boot_spec_of(operation, instance) if instance.sleeping else None,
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
            secure_code=reported.get("secure_code", ""),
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
        why = f"the destination lacks the feature `{missing[0]}`, which the instance needs by now"
        return operation.scope.call(abort, leased, why)
    if obstacle := hardware_moves.obstacle(db, instance, leased):
        return operation.scope.call(abort, leased, obstacle)
    if addresses.awaits_first_report(instance):
        return operation.wait("waits until its node has read the guest's seed", ASK_AGAIN_SECONDS)
    return replace(
        job,
        definition=definition_of(operation, instance, disk_gb=instance.sizes.current.disk_gb),
        cpu_features=tuple(cpu_features.of_guest(instance.guest)),
        needs_variables=instance.pool not in job.shared_pools and _may_have_variables(instance),
    )


def _may_have_variables(instance: InstanceView) -> bool:
    """A guest keeps its UEFI variables when its owner changes its firmware to BIOS."""
    return "has_uefi" in instance.guest or instance.virtual_hardware.firmware is not None


def _missing_features(db: Database, instance: InstanceView, destination: str) -> list[str]:
    """Placement has checked them, but a restore that ran in the meantime may have given the guest other hardware."""
    node = node_registry.get(db, destination)
    if node is None or node.worker is None:
        return []
    return [name for name in features_of_guest(instance.guest) if name not in node.worker.get("features", ())]


@operation_call("migrate.variables", OperationKind.MIGRATE, lane=NodeCallLane.SLOW)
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
def prepared(operation: HeldOperation, buffered_disks: list[Text]) -> WorkResult:
    reservation = _require_step(operation, MigrationStep.PREPARE)
    if operation.is_blocked():
        return operation.wait_while(operation.is_blocked)
    plan = Plan()
    instance = operation.instance() if buffered_disks else None
    if buffered_disks and instance:
        names = [disk.name for disk in instance.disks if disk.name in buffered_disks]
        params = MigrationParams(buffered_disks=names)
        plan = Plan(changes=(NewParams(operation.leased.uuid, params.stored(), keeps_others=True),))
    try:
        return operation.hand_over(reservation.source, plan, step=MigrationStep.COPY, unless_step=MigrationStep.CANCEL)
    except OperationLeaseLost:
        if not operation.interruption():
            raise
    return operation.scope.call(abort, operation.leased, CANCELLED, cancelled=True)


@operation_call("migrate.release_hold", OperationKind.MIGRATE, lane=NodeCallLane.SLOW)
def release_hold(operation: HeldOperation) -> None:
    """The guest has left, and is paused. Unlike the next step, a question waits for no slot of the destination."""
    reservation = _require_step(operation, MigrationStep.COPY)
    operation.ctx.ask(reservation.destination, {"release_hold": operation.instance_uuid})


def unconfirmed(move: StoredOperation) -> NewParams:
    """Return the change that goes with each hand-over to `settle` but that of `sent`."""
    return NewParams(move.uuid, MigrationParams(unconfirmed=move.node_id).stored(), keeps_others=True)


@operation_call("migrate.sent", OperationKind.MIGRATE)
def sent(operation: HeldOperation) -> WorkResult:
    reservation = _require_step(operation, MigrationStep.COPY)
    return operation.hand_over(reservation.destination, step=MigrationStep.SETTLE)


@operation_call("migrate.source_restarted", OperationKind.MIGRATE, lane=NodeCallLane.SLOW)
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


@operation_call("migrate.console", OperationKind.MIGRATE, lane=NodeCallLane.SLOW)
def console(operation: HeldOperation) -> ConsoleLog:
    """Fetch the guest's log from the source, whose queue the destination cannot use."""
    reservation = _require_step(operation, MigrationStep.SETTLE)
    part = take_console(operation.ctx, operation.instance_uuid, reservation.source)
    return ConsoleLog(b64encode(part.content).decode(), part.next_offset)


@operation_call("migrate.arrived", OperationKind.MIGRATE)
def arrived(operation: HeldOperation, guest: GuestInfo | None, *, is_offline: bool = False) -> WorkResult:
    """`is_offline`: the destination's storage may never return, so the source sets its older disks aside."""
    reservation = _require_step(operation, MigrationStep.SETTLE)
    leased = operation.leased
    if is_offline:
        clean_up = clean.keeping_older_disk(operation.ctx.new_uuid(), reservation, leased)
    else:
        clean_up = clean.deleting_files(operation.ctx.new_uuid(), reservation, reservation.source)
    instance = operation.instance()
    assert instance is not None
    events = [operation.event("instance migrated", previous_node=instance.node)]
    if data_lost := hardware_moves.data_left_behind(operation.db, instance):
        events.append(operation.event("devices replaced", "warning", previous_node=instance.node, data_lost=data_lost))
    events += operation.machine_events(instance, guest)
    plan = Plan(
        charge=SettleMove(instance.uuid),
        changes=(replace(arrival(instance, leased, reservation), guest=facts_of(guest)),),
        operation=clean_up,
        events=tuple(events),
    )
    if not leased.resizes:
        return operation.settle(plan)
    operation.settle(plan, OperationState.PENDING)  # the operation continues on this node
    operation.ctx.wake(WakeUp(leased.uuid, reservation.destination, leased.number))
    return WorkResult.REDIRECTED


def arrival(instance: InstanceView, move: StoredOperation, reservation: Reservation) -> InstanceChange:
    """Return the change that goes with `SettleMove`. A move for a resize has the new charge, but not yet the size."""
    sizes = None
    if move.resizes:
        sizes = instance.sizes._replace(target=ResizeParams.of(move.params).size).as_json()
    keeps_pin = MigrationParams.of(move.params).keeps_pin
    return InstanceChange(uuid=instance.uuid, node_id=reservation.destination, next_size=sizes, keeps_pin=keeps_pin)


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
