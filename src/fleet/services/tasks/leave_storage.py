"""The evacuation of a live node that has lost a shared storage. `broken_hosts.py` decides when, and for which guests.

| step                                                       | if the reconciler dies after it                   |
|------------------------------------------------------------|---------------------------------------------------|
| 1. Forget an earlier proof for the instance.               | Nothing has happened.                             |
| 2. Make it `lost`, which ends its operations.              | No worker starts it; its QEMU may still hang.     |
| 3. Ask the node to end its QEMU, and store the proof.      | The next leader asks again, or has the proof.     |
| 4. Without a proof in `PROOF_SECONDS`, request a block.    | The blocker continues (`recovery/blocker.py`).    |
| 5. Restart it elsewhere, like any evacuation.              | The evacuation continues.                         |

| meanwhile                       | a guest that has not begun to move                                     |
|---------------------------------|------------------------------------------------------------------------|
| its pools are online again      | resumes on its node (`recovery/returned_instances.py`)                 |
| the node goes missing           | is left to the fencing, which this task must not hold up               |
| the block is `BLOCK_SECONDS` old | resumes: a blocked node's pools stay offline until this task has ended |
"""

from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final

from fleet.ledger.nodes import blocks, node_registry
from fleet.ledger.nodes.node_registry import NodeView
from fleet.ledger.records import instances, operations
from fleet.ledger.records.instances import InstanceView
from fleet.ledger.records.queue import migration
from fleet.model.access.actor import FLEET, RECOVERY
from fleet.model.errors import Conflict
from fleet.model.lifecycle import InstanceState, OperationKind
from fleet.model.nodes.node import NodeState
from fleet.model.operations.operation import EvacuationMethod
from fleet.model.tasks.broken_host import Lack, lacks_of
from fleet.model.tasks.task import UNSTARTED, Move, MoveState, Task, TaskKind, TaskState
from fleet.model.tasks.task_params import EvacuationDetails, EvacuationTaskParams, VerdictDetails
from fleet.services.base.context import Context
from fleet.services.operations.engine.cancel import cancel
from fleet.services.recovery import blocker, ceph_level, live_node, lost_instances
from fleet.services.tasks import evacuate, steps

PROOF_SECONDS: Final = 20  # libvirt gives a QEMU ten seconds before it kills it
BLOCK_SECONDS: Final = 300
_MOVES: Final = frozenset({OperationKind.MIGRATE, OperationKind.MOVE_DISK})
_KEEPING_DISKS: Final = frozenset({EvacuationMethod.RESTART, EvacuationMethod.CREATE})


def preview(ctx: Context, node: NodeView, guests: Sequence[InstanceView]) -> Task:
    """Only the moves that are `planned` can start. The others say why."""
    details = EvacuationDetails(broken_host=True)
    task = Task(kind=TaskKind.EVACUATE, node=node.name, details=details.stored(), by=RECOVERY)
    possible = []
    staying = []
    for guest, move in zip(guests, steps.new_moves(task, guests), strict=True):
        if migration.reservation(ctx.database, guest.uuid):
            staying.append(replace(move, state=MoveState.FAILED, why="its migration has not ended"))
        elif guest.disk_move:
            staying.append(replace(move, state=MoveState.FAILED, why="the move of one of its disks has not ended"))
        else:
            possible.append(move)
    task = evacuate.with_verdicts(ctx, replace(task, moves=tuple(possible)), node)
    for move in task.moves:
        can_start = move.destination and VerdictDetails.of(move.details).action in _KEEPING_DISKS
        staying.append(move if can_start else replace(move, state=MoveState.FAILED))
    return replace(task, moves=tuple(staying))


def cancel_moves(ctx: Context, guest: InstanceView) -> None:
    """A migration or the move of a disk would wait for the storage, and keep its guest from leaving."""
    for operation in operations.unfinished(ctx.database, guest.uuid):
        if operation.kind in _MOVES and operation.cancel_requested_at is None:
            with suppress(Conflict):  # it is too late
                cancel(ctx, operation, by=FLEET)


def step(ctx: Context, task: Task) -> None:
    node = node_registry.get(ctx.database, task.node)
    if node is None or node.state is NodeState.MISSING:
        steps.finish(ctx, task, TaskState.FAILED, "the node has stopped reporting")
        return
    unstarted = task.having(*UNSTARTED)
    retries = steps.retries(task)
    if retries:
        steps.save(ctx, task, *retries)
    elif unstarted:
        _advance(ctx, task, node, unstarted)
    elif not task.having(MoveState.MOVING):
        failed = steps.listed([move.name for move in task.having(MoveState.FAILED, MoveState.CANCELLED)])
        if failed:
            steps.finish(ctx, task, TaskState.FAILED, f"these instances could not move: {failed}")
        else:
            steps.finish(ctx, task, TaskState.DONE)


def _advance(ctx: Context, task: Task, node: NodeView, unstarted: Sequence[Move]) -> None:
    """Each write ends the step, because the next part needs the task as it is stored then."""
    uuids = [move.instance_uuid for move in unstarted]
    guests = {guest.uuid: guest for guest in instances.listing(ctx.database, None, len(uuids), uuids=uuids)}
    ended = [_ended(ctx, task, node, move, guests.get(move.instance_uuid)) for move in unstarted]
    if any(ended):
        steps.save(ctx, task, *filter(None, ended))
        return
    params = EvacuationTaskParams.of(task.params)
    attached = [uuid for uuid in uuids if guests[uuid].state is not InstanceState.LOST]
    if attached:
        still_ended = [uuid for uuid in params.ended if uuid not in attached]
        # The write also proves that the task still runs under this leader.
        if steps.save(ctx, task, params=replace(params, ended=still_ended)):
            for uuid in attached:
                lost_instances.detach(ctx, node, uuid, task)
        return
    if not steps.due(task):
        return
    unproven = [guest for guest in guests.values() if live_node.why_unproven(ctx.database, task, guest)]
    if unproven and _seek_proof(ctx, task, node, unproven):
        return
    free = evacuate.PARALLEL - len(task.having(MoveState.MOVING))
    if free > 0:
        evacuate.advance_some(ctx, task, node, free)


def _ended(ctx: Context, task: Task, node: NodeView, move: Move, guest: InstanceView | None) -> Move | None:
    """Return the move as ended, if its guest is not to leave any more."""
    unplaced = replace(move, destination=None, operation_id=None)
    if guest is None or not live_node.may_give_up(guest, node, operations.unfinished(ctx.database, guest.uuid)):
        return replace(unplaced, state=MoveState.SKIPPED, why="it was stopped, deleted or moved meanwhile")
    if guest.state is not InstanceState.LOST and migration.reservation(ctx.database, guest.uuid):
        return replace(unplaced, state=MoveState.SKIPPED, why="a migration has begun meanwhile")
    block = blocks.get(ctx.database, node.name)
    if block is not None and block.request_id == task.id and block.is_wanted:
        # A sample from before the block took effect may show the pools as online.
        if move.state is MoveState.WAITING and task.read_at - (block.requested_at or 0) >= BLOCK_SECONDS * 1_000_000:
            return replace(unplaced, state=MoveState.FAILED)
    elif lacks_of(node.metrics).isdisjoint(Lack("pool", disk.pool) for disk in guest.disks):
        return replace(unplaced, state=MoveState.SKIPPED, why="its node has its storage again")
    return None


def _seek_proof(ctx: Context, task: Task, node: NodeView, guests: Collection[InstanceView]) -> bool:
    """Return whether the task was changed."""
    params = EvacuationTaskParams.of(task.params)
    ended = live_node.ask_to_end(ctx, node, [guest.uuid for guest in guests])
    ctx.fault("reconciler_after_end_question")
    remaining = [guest for guest in guests if guest.uuid not in ended]
    asked_at = min(params.asked_at or task.read_at, task.read_at) if remaining else None  # the clock may step back
    if ended or asked_at != params.asked_at:
        steps.save(ctx, task, params=replace(params, ended=sorted({*params.ended, *ended}), asked_at=asked_at))
        return True
    is_overdue = task.read_at - (asked_at or task.read_at) >= PROOF_SECONDS * 1_000_000
    if is_overdue and _block_helps(ctx, node, remaining):
        blocks.request(ctx.database, node.name, task.id, task.by)
    return False


def _block_helps(ctx: Context, node: NodeView, guests: Collection[InstanceView]) -> bool:
    """A block cuts off all of the host's Ceph clients, so it must free a guest and end none that works."""
    if node.name in blocker.unblockable_pools(ctx) or live_node.bystanders(ctx.database, node.name):
        return False
    pools = ceph_level.covered_pools(ctx.database, node.name)
    return any(ceph_level.is_covered(guest, pools) for guest in guests)
