"""What happens to the instances of a fenced node, and what happens when it returns.

An instance first becomes `lost`. No worker starts a lost instance, so the node can return at any moment. The instance
keeps its charge, and leaves that state in one of two ways: it moves to another node, or it is restored on its own.
A move needs the state `lost`, and a restore needs the unchanged instance without a move, so only one can commit.
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from fleet.ledger.checks import observed_domains
from fleet.ledger.nodes.node_registry import NodeView
from fleet.ledger.plan import AbortMove, Plan, ReleaseCharges, SettleMove
from fleet.ledger.records import evacuation, instances, migration, operations, tasks
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.ledger.records.migration import Ends
from fleet.ledger.records.operations import Ending, NewOperation
from fleet.model.domain import DomainState
from fleet.model.errors import Conflict, WorkerUnavailable
from fleet.model.lifecycle import SLEEPING, InstanceState, OperationKind
from fleet.model.node import NodeState
from fleet.model.operation import AFTER_RESTART, CREATING_STEP, STALE_MEMORY, MigrationStep, OperationView
from fleet.model.task import Task, TaskKind
from fleet.services.base.context import Context
from fleet.services.operations.node_queries import ask_domains
from fleet.services.operations.submit import submit

FENCED: Final = "its node was fenced"
PLANS_MAX: Final = 4  # for one instance in one call
RESTORE_BATCH: Final = 200
ATTEMPTS_MAX: Final = 9  # a node that has just booted may need minutes for its networks and mounts
_RESTORED_AS: Final = {SLEEPING: InstanceState.STOPPED, STALE_MEMORY: InstanceState.RUNNING}
_RESULT_OF: Final = {OperationKind.START: InstanceState.RUNNING, OperationKind.STOP: InstanceState.STOPPED}


def detach(ctx: Context, node: NodeView, uuid: str, task: Task) -> bool:
    """End an instance's work on a fenced node, and make it lost if it lives there. Return whether anything changed."""
    for applied in range(PLANS_MAX):
        plan = _next_plan(ctx, node, uuid, task)
        if plan is None:
            return applied > 0
        submit(ctx, replace(plan, fault="reconciler_before_fence_commit"))
        ctx.fault("reconciler_after_fence_commit")
    return True


def _next_plan(ctx: Context, node: NodeView, uuid: str, task: Task) -> Plan | None:
    instance = instances.get(ctx.database, uuid)
    if instance is None or instance.node_id is None or instance.external or instance.state is InstanceState.DELETED:
        return None
    unfinished, ends = operations.unfinished(ctx.database, uuid), migration.ends(ctx.database, uuid)
    if ends and node.node_id in {ends.source, ends.destination}:
        return _end_move(ctx, node, instance, ends, unfinished, rebuild=task.details["rebuild"])
    as_read = InstanceChange(uuid=uuid, states={instance.state}, as_of_us=instance.updated_at_us)
    if instance.node_id != node.node_id:  # a request that waited behind a migration follows the guest
        left = next((one for one in unfinished if one.node_id == node.node_id), None)
        return Plan(changes=(as_read, _ending(left)), operation=_again(ctx, left, instance.node_id)) if left else None
    # A delete stays open, so that the node removes the domain when it returns.
    endings = [_ending(one) for one in unfinished if one.kind is not OperationKind.DELETE]
    release = ReleaseCharges(uuid, {"lost": True})
    if instance.state is InstanceState.DELETING:
        # A delete that waited behind a migration is still on the source.
        behind = [one for one in unfinished if one.kind is OperationKind.DELETE and one.node_id != node.node_id]
        delete = _again(ctx, behind[0], node.node_id) if behind else None
        deleted = replace(as_read, to_state=InstanceState.DELETED)
        return Plan(charge=release, changes=(deleted, *endings), operation=delete)
    if instance.state is InstanceState.LOST or operations.charged_node(ctx.database, uuid) is None:
        return None
    if has_no_guest(instance, unfinished):
        failed = replace(as_read, to_state=InstanceState.ERROR, error=instance.error or FENCED)
        return Plan(charge=release, changes=(failed, *endings))
    state = instance.shown_state
    if instance.state is not InstanceState.CREATING:
        state = next((_RESULT_OF[one.kind] for one in reversed(unfinished) if one.kind in _RESULT_OF), state)
    if any(STALE_MEMORY in one.params for one in unfinished):
        state = STALE_MEMORY
    guest = {name: value for name, value in instance.guest.items() if name not in {"addresses", "ports"}}
    lost = replace(as_read, to_state=InstanceState.LOST, lost_from=state, error=FENCED, guest=guest)
    event = Event("instance", uuid, "instance lost with its node", {"node": node.name}, "error", task.by)
    return Plan(changes=(lost, *endings), events=(event,))


def has_no_guest(instance: InstanceView, unfinished: Sequence[OperationView]) -> bool:
    """Whether the instance is a failed create, or an unfinished fork, which only its own node could complete."""
    if instance.state is InstanceState.CREATING:
        return all(one.kind is not OperationKind.CREATE for one in unfinished)
    return instance.state is InstanceState.ERROR


def _end_move(
    ctx: Context,
    node: NodeView,
    instance: InstanceView,
    ends: Ends,
    unfinished: Sequence[OperationView],
    *,
    rebuild: bool,
) -> Plan | None:
    """End a move from or to the fenced node. None: the other node must first report where the guest is."""
    uuid = instance.uuid
    move = next((one for one in unfinished if one.kind in {OperationKind.MIGRATE, OperationKind.EVACUATE}), None)
    if move is None or (move.node_id != node.node_id and move.step != MigrationStep.PREPARE):
        return None
    # The lease number detects a worker that has advanced the move since it was read.
    ending = replace(_ending(move), lease_number=move.lease_number)
    shared = migration.sees_disk(ctx.database, uuid, ends.destination)
    if move.step == MigrationStep.SETTLE:
        # The guest has run on the fenced node. The source's older disk may be the only one that survives.
        cleaning = evacuation.cleaning(ctx.new_uuid(), instance, ends.source, set_aside=not shared)
        sizes = instance.sizes.as_json() if move.resizes else None  # the charge grows, but the guest has not
        arrived = InstanceChange(uuid=uuid, node_id=ends.destination, next_size=sizes)
        return Plan(charge=SettleMove(uuid), changes=(arrived, ending), operation=cleaning)
    cleaning = migration.cleaning(ctx.new_uuid(), move, ends.destination)
    if move.node_id == ends.source:
        # The copy may have finished just before the source died. An unfinished copy is paused.
        states = _copy_states(ctx, uuid, ends.destination, rebuild=rebuild)
        if states is None:
            return None
        if states - {DomainState.PAUSED, DomainState.MIGRATING_IN}:
            settle = replace(_again(ctx, move, ends.destination), step=MigrationStep.SETTLE)
            return Plan(changes=(ending,), operation=settle)
        if states:  # a stopped guest also arrives paused, so this copy of its disk may be complete
            cleaning = evacuation.cleaning(ctx.new_uuid(), instance, ends.destination, set_aside=not shared)
    changes: tuple[InstanceChange | Ending, ...] = (*evacuation.stale_memory(instance, [move]), ending)
    return Plan(charge=AbortMove(uuid, "a node of the move was fenced"), changes=changes, operation=cleaning)


def _copy_states(ctx: Context, uuid: str, node_id: int, *, rebuild: bool) -> set[DomainState] | None:
    """Return the state of the guest's copy on the destination of its migration, if it has one. None: unknown."""
    (node,) = observed_domains.nodes(ctx.database, [node_id])
    if node.state == NodeState.MISSING:  # a question would delay all tasks until it times out
        # Either node may have the guest. With both fenced, `rebuild` gives the copy up like an unfinished one.
        return {DomainState.PAUSED} if rebuild and tasks.running(ctx.database, TaskKind.EVACUATE, node.name) else None
    try:
        return {one.state for one in ask_domains(ctx, node_id, node.name) if one.uuid == uuid}
    except (WorkerUnavailable, Conflict):
        return None


def _ending(operation: OperationView) -> Ending:
    return Ending(operation.uuid, FENCED, overtakes=True, on_node=operation.node_id)


def _again(ctx: Context, old: OperationView, node_id: int) -> NewOperation:
    return NewOperation(
        ctx.new_uuid(), old.kind, old.instance_uuid, old.namespace, node_id, old.step, params=old.params
    )


def restore_returned(ctx: Context) -> None:
    """Give the lost instances of nodes that are active again their former state, unless they are moving away."""
    for uuid in evacuation.returned(ctx.database, RESTORE_BATCH):
        instance = instances.get(ctx.database, uuid)
        if instance is None or instance.node_id is None or migration.ends(ctx.database, uuid):
            continue
        former = instance.lost_from or InstanceState.STOPPED
        state, sleeps = _RESTORED_AS.get(former) or InstanceState(former), former == SLEEPING
        if state is InstanceState.RUNNING:
            kind, step = OperationKind.START, AFTER_RESTART
        elif state is InstanceState.STOPPED:  # the fence may have cancelled its stop
            kind, step = OperationKind.STOP, ""
        else:  # its domain may exist, so the preflight must not redirect it
            kind, step = OperationKind.CREATE, CREATING_STEP
        operation = NewOperation(ctx.new_uuid(), kind, uuid, instance.namespace, instance.node_id, step, ATTEMPTS_MAX)
        if former == STALE_MEMORY:
            operation = replace(operation, params={STALE_MEMORY: True})
        back = InstanceChange(
            uuid=uuid, states={InstanceState.LOST}, as_of_us=instance.updated_at_us, to_state=state, sleeping=sleeps
        )
        event = Event("instance", uuid, "instance returned with its node", {"node": instance.node, "state": str(state)})
        plan = Plan(changes=(back,), operation=None if sleeps else operation, events=(event,))
        submit(ctx, replace(plan, fault="reconciler_before_restore_commit"))
