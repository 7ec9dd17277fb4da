"""Moving a disk to another pool: the reports of the node. `disk_move_requests.py` has the request (ADR 48).

On its node, a guest always boots the current copy (`hypervisor/libvirt/disks/move.py`). The instance's `DiskMove` tells
all other nodes which copy that is. Each attempt first ends any mirror, and reports the pool that the domain names.

| step                | phase     | listed in | after a cancel or an error    | an evacuation uses             |
|---------------------|-----------|-----------|-------------------------------|--------------------------------|
| request             | requested | source    | undone without the node       | the source                     |
| `copying`; mirror   | copying   | source    | the target is deleted         | the source                     |
| `switching`; pivot  | switching | source    | one of the next two rows      | the copy that the pools show   |
| `located` in source | reverted  | source    | the target is set aside       | the source                     |
| `located` in target | switched  | target    | the source is deleted         | the target                     |
| `done`              | no move   | target    |                               |                                |

Both pools are charged from the request until `done`.

| meanwhile                          | result                                                                        |
|------------------------------------|-------------------------------------------------------------------------------|
| the worker dies; the guest ends    | the next attempt copies again, unless the domain names the target             |
| a restart; a forced stop; a delete | acts as a cancel                                                              |
| the target is full                 | the move fails                                                                |
| a pool is offline                  | it waits. After a cancel, the spare stays there as a leftover                 |
| a fence; a restore of the ledger   | the operation ends, and the `DiskMove` stays                                  |
| libvirt does not answer            | likewise, after the last attempt                                              |

A worker that finds a `DiskMove` without an operation asks for a *recovery*: an operation that copies nothing, and sets
the spare aside instead of deleting it.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Final

from fleet.ledger.apply import apply
from fleet.ledger.capacity import disk_moves
from fleet.ledger.plan import Plan, Written
from fleet.ledger.records import operations
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.ledger.records.operations import NewOperation
from fleet.model.access.actor import FLEET
from fleet.model.capacity.admission import Admitted
from fleet.model.disks import Disk
from fleet.model.domains.guest_info import GuestInfo
from fleet.model.errors import Forbidden, OperationLeaseLost
from fleet.model.lifecycle import POWERED, OperationKind, OperationState
from fleet.model.operations.operation import Interruption, WorkResult
from fleet.model.operations.operation_params import DiskMoveParams
from fleet.model.storage.disk_move import DiskMove, MovePhase
from fleet.services.base.calls import Id, NodeScope, node_call
from fleet.services.operations.deletion import clean
from fleet.services.operations.disks.data_disks import DEADLINE_SECONDS, DiskJob, interruption_of, job_for
from fleet.services.operations.disks.repair_disks import is_repaired_too_often
from fleet.services.operations.engine.guest_facts import facts_of
from fleet.services.operations.engine.held_operation import HeldOperation, Text, end_as_read, operation_call
from fleet.services.operations.engine.submit import TRIES_MAX, submit
from fleet.services.operations.node import guests

SPARE_KEPT: Final = "unused copy of a moved disk kept"


@dataclass(frozen=True, slots=True, kw_only=True)
class DiskMoveJob:
    guest: DiskJob
    move: DiskMove
    disks: tuple[Disk, ...]
    is_interrupted: bool


@node_call("disk_move.request_recovery")
def request_recovery(scope: NodeScope, node_id: int, uuid: Id, as_of_us: int) -> bool:
    """False: the move has its operation, or is over. Otherwise the worker asks again soon."""
    queue = operations.unfinished(scope.db, uuid)
    instance = guests.on_node(scope, node_id, uuid)
    if instance is None or instance.disk_move is None or any(other.kind is OperationKind.MOVE_DISK for other in queue):
        return False
    if is_repaired_too_often(scope.db, uuid):
        return True
    operation = NewOperation(
        uuid=scope.ctx.new_uuid(),
        kind=OperationKind.MOVE_DISK,
        instance_uuid=uuid,
        namespace=instance.namespace,
        node_id=node_id,
        known=(),
        params=DiskMoveParams.for_move(instance.disk_move, recovery=True).stored(),
        deadline_seconds=DEADLINE_SECONDS,
        by=FLEET,
    )
    payload = {"operation": operation.uuid, "cause": f"a move of {instance.disk_move.disk} ended without a report"}
    as_read = InstanceChange(uuid=uuid, states=POWERED, as_of_us=as_of_us)
    event = Event("instance", uuid, "disk repair requested", payload, "warning", by=FLEET)
    submit(scope.ctx, Plan(changes=(as_read,), operation=operation, events=(event,)))
    return True


@operation_call("disk_move.begin", OperationKind.MOVE_DISK)
def begin(operation: HeldOperation) -> DiskMoveJob | WorkResult:
    leased = operation.leased
    is_blocked = operation.is_blocked()
    instance = operation.instance()  # read second, to see the result of an operation that has just ended
    if instance is None or instance.disk_move is None or instance.node_id != leased.node_id:
        return operation.end(OperationState.CANCELLED, "its instance no longer has a disk to move on this node")
    if instance.state not in POWERED:
        return _give_up(operation, _ending(operation, f"its instance is in state {instance.state}"))
    obstacle = _obstacle(operation)
    # One attempt after the last removes the spare.
    is_hopeless = leased.attempts > leased.attempts_max + 1
    if obstacle and (instance.disk_move.phase is MovePhase.REQUESTED or is_hopeless or leased.is_disk_recovery):
        return _give_up(operation, obstacle)
    if is_blocked:
        return operation.wait_while(operation.is_blocked)
    return DiskMoveJob(
        guest=job_for(operation, instance),
        move=instance.disk_move,
        disks=instance.disks,
        is_interrupted=obstacle is not None,
    )


@operation_call("disk_move.copying", OperationKind.MOVE_DISK)
def copying(operation: HeldOperation, kept: Text | None) -> None:
    """Record that the volume in the target pool is this move's from now on. An earlier volume is `kept`."""
    _record(operation, lambda move: _advanced(move, {MovePhase.REQUESTED, MovePhase.REVERTED}, MovePhase.COPYING))
    if kept:
        submit(operation.ctx, Plan(events=clean.kept_events(operation, SPARE_KEPT, path=kept)))


@operation_call("disk_move.switching", OperationKind.MOVE_DISK)
def switching(operation: HeldOperation) -> bool:
    """Record that the source may be stale from now on. False: the worker must not switch."""
    if operation.interruption():
        return False
    _record(operation, lambda move: _advanced(move, {MovePhase.COPYING}, MovePhase.SWITCHING))
    return True


@operation_call("disk_move.located", OperationKind.MOVE_DISK)
def located(operation: HeldOperation, pool: str) -> DiskMove | None:
    """List the disk in the pool that its domain names. None: the ledger is older than a further move of the disk."""
    move = _record(operation, lambda move: move.found_in(pool) if pool in move.pools else move)
    return move if pool in move.pools else None


@operation_call("disk_move.done", OperationKind.MOVE_DISK)
def done(operation: HeldOperation, error: Text, kept: Text | None, guest: GuestInfo | None = None) -> WorkResult:
    """The spare is gone, or is `kept` at this place. `error` says why the disk has not moved."""
    events = clean.kept_events(operation, SPARE_KEPT, path=kept) if kept else ()

    def end(instance: InstanceView) -> WorkResult:
        move = _move_of(instance)
        plan = replace(disk_moves.ending(operation.db, instance), events=events)
        if move.phase is MovePhase.SWITCHED:
            event = operation.event("disk moved", **move.as_payload())
            # The root disk may have lost its base, which the next migration must know.
            plan = replace(plan, changes=(*plan.changes, operation.change(guest=facts_of(guest))))
        elif operation.leased.is_disk_recovery:
            event = operation.event("disks repaired", disks=[move.disk])
        else:
            return operation.end(*_ending(operation, error), plan)
        return operation.settle(replace(plan, events=(event, *events)))

    return end_as_read(operation, end)


@operation_call("disk_move.failed", OperationKind.MOVE_DISK)
def failed(operation: HeldOperation, error: Text) -> WorkResult:
    """The node can neither complete nor undo the move for now."""
    return _give_up(operation, _ending(operation, error))


def _give_up(operation: HeldOperation, ending: Interruption) -> WorkResult:
    def end(instance: InstanceView) -> WorkResult:
        if _move_of(instance).phase is MovePhase.REQUESTED:
            return operation.end(*ending, disk_moves.ending(operation.db, instance))
        as_read = InstanceChange(uuid=instance.uuid, as_of_us=instance.updated_at_us)
        plan = Plan(charge=disk_moves.spare_release(operation.db, instance), changes=(as_read,))
        return operation.end(ending.state, f"{ending.reason}; both copies of the disk stay for now", plan)

    return end_as_read(operation, end)


def _record(operation: HeldOperation, change: Callable[[DiskMove], DiskMove]) -> DiskMove:
    """Change the move under the lease. A fence or another attempt's report since the read outdates the plan."""
    leased = operation.leased
    operation.require_charge()
    for _ in range(TRIES_MAX):
        instance = operation.instance()
        if instance is None or operations.held(operation.db, leased.uuid, leased.number) is None:
            break
        move = change(_move_of(instance))
        if move == instance.disk_move:
            return move
        plan = disk_moves.recording(operation.db, instance, move, charges_spare=not leased.is_disk_recovery)
        (outcome,) = apply(operation.db, [plan])
        if isinstance(outcome, Written | Admitted):
            return move
    raise OperationLeaseLost


def _advanced(move: DiskMove, earlier: set[MovePhase], phase: MovePhase) -> DiskMove:
    if move.phase not in {*earlier, phase}:
        raise Forbidden(f"the move of the disk is in the phase {move.phase}")
    return replace(move, phase=phase)


def _obstacle(operation: HeldOperation) -> Interruption | None:
    leased = operation.leased
    interruption = interruption_of(operation)
    if interruption is None and leased.attempts > leased.attempts_max:
        return Interruption(OperationState.FAILED, f"{leased.attempts_max} attempts ended without an answer")
    return interruption


def _ending(operation: HeldOperation, error: str) -> Interruption:
    return _obstacle(operation) or Interruption(OperationState.FAILED, error)


def _move_of(instance: InstanceView) -> DiskMove:
    if instance.disk_move is None:
        raise OperationLeaseLost
    return instance.disk_move
