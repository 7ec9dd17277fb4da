"""What happens to the instances of a fenced node, and what happens when it returns.

An instance first becomes `lost`. No worker starts a lost instance, so the node can return at any moment. The instance
keeps its charge, and leaves that state in one of two ways: it moves to another node, or it is restored on its own.
A move needs the state `lost`, and a restore needs the unchanged instance without a move, so only one can commit.
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from fleet.ledger.capacity import disk_moves, rescues
from fleet.ledger.checks import observed_domains
from fleet.ledger.db.database import Database
from fleet.ledger.nodes.node_registry import NodeView
from fleet.ledger.plan import Plan, ReleaseCharges, SettleMove
from fleet.ledger.records import evacuation, instances, migration, operations, tasks
from fleet.ledger.records.disk_snapshots import LeavingRotation
from fleet.ledger.records.events import Event, unrequested_stop
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.ledger.records.migration import Reservation
from fleet.ledger.records.operations import Ending, Handover, NewOperation
from fleet.model.disk_actions import DiskAction
from fleet.model.lifecycle import SLEEPING, InstanceState, OperationKind, OperationState
from fleet.model.node import NodeState
from fleet.model.operation import (
    AFTER_RESTART,
    CREATING_STEP,
    STALE_MEMORY,
    MigrationStep,
    OperationView,
)
from fleet.model.power_events import FAILED_BEFORE_LOSS
from fleet.model.task import Task, TaskKind
from fleet.services.base.context import Context
from fleet.services.operations import clean, displaced_disks, evacuate, migrate, orphaned_disks, resize
from fleet.services.operations.held_operation import voiding
from fleet.services.operations.kinds import KINDS
from fleet.services.operations.node_queries import Copy, copy_on
from fleet.services.operations.submit import submit
from fleet.services.operations.undo import Leftovers, abort_move, leftovers_of
from fleet.services.recovery import ceph_level, disk_switches, moves_in_doubt

FENCED: Final = "its node was fenced"
MOVE_FENCED: Final = "a node of the move was fenced"
PLANS_MAX: Final = 4  # for one instance in one call
LISTED_MAX: Final = 100  # operations of one instance
RESTORE_BATCH: Final = 200
ATTEMPTS_MAX: Final = 9  # a node that has just booted may need minutes for its networks and mounts
_RESTORED_AS: Final = {SLEEPING: InstanceState.STOPPED, STALE_MEMORY: InstanceState.RUNNING}
_RESTORED_BY: Final = {
    InstanceState.RUNNING: (OperationKind.START, AFTER_RESTART),
    InstanceState.STOPPED: (OperationKind.STOP, ""),  # the fence may have cancelled its stop
    InstanceState.CREATING: (OperationKind.CREATE, CREATING_STEP),  # its domain may exist, so it must not be redirected
}


def detach(ctx: Context, node: NodeView, uuid: str, task: Task) -> bool:
    """End an instance's work on a fenced node, and make it lost if it lives there. Return whether anything changed."""
    for applied in range(PLANS_MAX):
        plan = _next_plan(ctx, node, uuid, task)
        if plan is None:
            return applied > 0
        submit(ctx, replace(plan, fault="reconciler_before_fence_commit"))
        orphaned_disks.remove_after(ctx, plan)
        ctx.fault("reconciler_after_fence_commit")
    return True


def _next_plan(ctx: Context, node: NodeView, uuid: str, task: Task) -> Plan | None:
    instance = instances.get(ctx.database, uuid)
    if instance is None or instance.node_id is None or instance.external or instance.state is InstanceState.DELETED:
        return None
    if ceph_level.why_staying(ctx.database, task, instance):
        return None
    queue = operations.unfinished(ctx.database, uuid)
    reservation = migration.reservation(ctx.database, uuid)
    if reservation and node.node_id in {reservation.source, reservation.destination}:
        move = next((operation for operation in queue if operation.uuid == reservation.holder), None)
        return _end_move(ctx, node, instance, reservation, move, rebuild=task.details["rebuild"]) if move else None

    as_read = InstanceChange(uuid=uuid, states={instance.state}, as_of_us=instance.updated_at_us)
    if instance.node_id != node.node_id:  # the requests that waited behind a migration follow the guest
        left = [Handover.of(operation, instance.node_id) for operation in queue if operation.node_id == node.node_id]
        return Plan(changes=(as_read, *left)) if left else None

    # A delete stays open, so that the node removes the domain when it returns.
    deletes = [operation for operation in queue if operation.kind is OperationKind.DELETE]
    endings = [_ending(operation) for operation in queue if operation not in deletes]
    release = ReleaseCharges(uuid, {"lost": True})
    if instance.state is InstanceState.DELETING:
        # A delete that waited behind a migration is still on the source.
        behind = [Handover.of(delete, node.node_id) for delete in deletes if delete.node_id != node.node_id]
        deleted = replace(as_read, to_state=InstanceState.DELETED)
        return Plan(charge=release, changes=(deleted, *endings, *behind))
    if instance.state is InstanceState.LOST or operations.charged_node(ctx.database, uuid) is None:
        return None
    # These deletes still wait for a copy, which the fence ends.
    why = f"the disks are untouched, because {FENCED} while it waited for a snapshot or fork"
    endings += [replace(_ending(delete), state=OperationState.FAILED, reason=why) for delete in deletes]
    if has_no_guest(instance, queue) and not may_have_domain(ctx.database, uuid):
        failed = replace(as_read, to_state=InstanceState.ERROR, error=instance.error or FENCED)
        return Plan(charge=release, changes=(failed, *endings))
    guest = {name: value for name, value in instance.guest.items() if name not in {"addresses", "ports"}}
    wanted = wanted_state(instance, queue)
    error = instance.error if wanted == InstanceState.ERROR else None
    lost = replace(
        as_read,
        to_state=InstanceState.LOST,
        lost_from=wanted,
        error=error or FENCED,
        guest=guest,
        next_size=resize.unreported_sizes(instance, queue),
    )
    lost = disk_switches.at_fence(lost, instance, queue)
    events = [Event("instance", uuid, "instance lost with its node", {"node": node.name}, "error", task.by)]
    # The loss replaces its error, without which it would count as stopped on request.
    if instance.is_off and instance.error and not unrequested_stop(ctx.database, uuid):
        events.append(Event("instance", uuid, FAILED_BEFORE_LOSS, {"error": instance.error}, "warning"))
    # A restore may have replaced disks, or leave blank ones. Snapshots of those must not displace the earlier ones.
    ends_restore = any(operation.kind is OperationKind.RESTORE for operation in queue)
    return Plan(
        charge=disk_moves.spare_release(ctx.database, instance) or rescues.release(ctx.database, instance),
        changes=(rescues.marked_over(lost, instance), *voiding(*queue), *endings),
        disk_snapshot=LeavingRotation(uuid) if ends_restore else None,
        events=tuple(events),
    )


def has_no_guest(instance: InstanceView, queue: Sequence[OperationView]) -> bool:
    """Whether the instance is a failed create, or an unfinished fork, which only its own node could complete."""
    if instance.state is InstanceState.CREATING:
        return all(operation.kind is not OperationKind.CREATE for operation in queue)
    state = instance.lost_from if instance.state is InstanceState.LOST else instance.state
    return state == InstanceState.ERROR


def may_have_domain(db: Database, uuid: str) -> bool:
    """Whether a create or a fork may have defined the domain. It then needs its charge when the node returns."""
    for operation in operations.listing(db, LISTED_MAX, instance=uuid):
        if operation.kind is OperationKind.FORK:
            return operation.was_leased
        if operation.kind is OperationKind.CREATE:
            return operation.step.startswith(CREATING_STEP)
    return True


def wanted_state(instance: InstanceView, queue: Sequence[OperationView]) -> str:
    """Return the state that the instance would have reached, for `lost_from`."""
    if has_no_guest(instance, queue):
        return InstanceState.ERROR
    if any(STALE_MEMORY in operation.params for operation in queue):
        return STALE_MEMORY
    # Without a stop before it, a start would only have resumed the paused rescue system.
    only_resumes = instance.is_in_rescue and not any(
        operation.kind in {OperationKind.STOP, OperationKind.END_RESCUE} and operation.cancel_requested_at is None
        for operation in queue
    )
    if instance.state is not InstanceState.CREATING and not only_resumes:
        for operation in reversed(queue):
            state = KINDS[operation.kind].lost_as
            if state is not None and operation.cancel_requested_at is None:
                return state
    if instance.is_in_rescue:
        return InstanceState.STOPPED
    return SLEEPING if instance.sleeping else instance.state  # a pause has ended with the node's power


def _end_move(
    ctx: Context,
    node: NodeView,
    instance: InstanceView,
    reservation: Reservation,
    move: OperationView,
    *,
    rebuild: bool,
) -> Plan | None:
    """End a move from or to the fenced node. None: the other node must first report where the guest is."""
    if move.node_id != node.node_id and move.step != MigrationStep.PREPARE:
        return None
    # The lease number detects a worker that has advanced the move since it was read.
    ending = replace(_ending(move), lease_number=move.lease_number)
    if move.step == MigrationStep.SETTLE:
        # The guest has run on the fenced node. The source's older disk may be the only one that survives.
        clean_up = clean.keeping_disk(ctx.new_uuid(), reservation, reservation.source)
        arrived = migrate.arrival(instance, move, reservation)
        return Plan(charge=SettleMove(instance.uuid), changes=(arrived, ending), operation=clean_up)
    leftovers = leftovers_of(move) if move.kind is OperationKind.EVACUATE else Leftovers.DELETED
    if move.node_id == reservation.source:
        copy = copy_on(ctx, reservation.destination, reservation.instance_uuid)
        if copy is Copy.COMPLETE:
            handover = Handover.of(move, reservation.destination, MigrationStep.SETTLE)
            return Plan(changes=(handover, migrate.unconfirmed(move)))
        if copy is Copy.UNKNOWN:  # either node may have the guest; only a rebuild with both fenced does not wait
            if not (rebuild and _is_fenced(ctx, reservation.destination)):
                return None
            clean_up = clean.in_doubt(ctx.new_uuid(), reservation, assumed=reservation.source)
            why = MOVE_FENCED
            if not reservation.shares_all:
                why = f"{why}; removing its destination has a risk: {moves_in_doubt.OLDER_DISK}"
            return replace(abort_move(reservation, why, Leftovers.UNTOUCHED, ending), operation=clean_up)
        if copy is Copy.PAUSED:
            leftovers = Leftovers.DISK_KEPT
    return abort_move(reservation, MOVE_FENCED, leftovers, *stale_memory(instance, move), ending)


def _is_fenced(ctx: Context, node_id: int) -> bool:
    (node,) = observed_domains.nodes(ctx.database, [node_id])
    task = tasks.running(ctx.database, TaskKind.EVACUATE, node.name)
    return node.state == NodeState.MISSING and task is not None and not task.is_blocked_only


def stale_memory(instance: InstanceView, abandoned: OperationView) -> tuple[InstanceChange, ...]:
    """Return the change that marks a lost instance if this move may have booted it with one of its disks."""
    actions = evacuate.planned_actions(abandoned, instance) if abandoned.kind is OperationKind.EVACUATE else {}
    if DiskAction.KEPT in actions.values() and abandoned.was_leased and instance.lost_from == InstanceState.RUNNING:
        return (InstanceChange(uuid=instance.uuid, lost_from=STALE_MEMORY),)
    return ()


def _ending(operation: OperationView) -> Ending:
    return Ending(operation.uuid, FENCED, overtakes=True, on_node=operation.node_id)


def state_without_loss(instance: InstanceView) -> InstanceState:
    """Return its state, or for a lost instance the one that it gets back with its node."""
    if instance.state is not InstanceState.LOST:
        return instance.state
    former = instance.lost_from or InstanceState.STOPPED
    return _RESTORED_AS.get(former) or InstanceState(former)


def restore_returned(ctx: Context) -> None:
    """Give the lost instances of nodes that are active again their former state, unless they are moving away."""
    for uuid in evacuation.awaiting_clean_up(ctx.database, RESTORE_BATCH):
        moves_in_doubt.ask_destination(ctx, uuid)
    for uuid in evacuation.returned(ctx.database, RESTORE_BATCH):
        instance = instances.get(ctx.database, uuid)
        if instance is None or instance.node_id is None or migration.reservation(ctx.database, uuid):
            continue
        if not moves_in_doubt.confirm_node(ctx, instance):
            continue
        if put_backs := displaced_disks.open_clean_ups(ctx.database, uuid):
            for put_back in put_backs:
                if put_back.node_id != instance.node_id:  # a move in doubt has been resolved since
                    submit(ctx, Plan(changes=(Handover.of(put_back, instance.node_id),)))
            continue
        state = state_without_loss(instance)
        sleeps = instance.lost_from == SLEEPING
        operation = None
        if state in _RESTORED_BY and not sleeps:  # the comparison of the domains resolves an instance in error
            kind, step = _RESTORED_BY[state]
            operation = NewOperation(
                uuid=ctx.new_uuid(),
                kind=kind,
                instance_uuid=uuid,
                namespace=instance.namespace,
                node_id=instance.node_id,
                step=step,
                attempts_max=ATTEMPTS_MAX,
                params={STALE_MEMORY: True} if instance.lost_from == STALE_MEMORY else None,
            )
        back = InstanceChange(
            uuid=uuid,
            states={InstanceState.LOST},
            as_of_us=instance.updated_at_us,
            to_state=state,
            sleeping=sleeps,
            error=instance.error if state is InstanceState.ERROR else None,
        )
        back = disk_switches.at_return(back, instance)
        event = Event("instance", uuid, "instance returned with its node", {"node": instance.node, "state": str(state)})
        plan = Plan(changes=(back, *clean.end_doubts(ctx.database, uuid)), operation=operation, events=(event,))
        submit(ctx, replace(plan, fault="reconciler_before_restore_commit"))
