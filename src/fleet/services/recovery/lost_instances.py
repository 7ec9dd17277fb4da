"""What happens to the instances of a fenced node.

An instance first becomes `lost`. No worker starts a lost instance, so the node can return at any moment. The instance
keeps its charge, and leaves that state in one of two ways: it moves to another node, or it resumes on its own node
(`returned_instances.py`). A move needs the state `lost`, and resuming needs the unchanged instance without a move, so
only one can commit.
"""

from dataclasses import replace
from typing import Final

from fleet.ledger.capacity import disk_moves, rescues
from fleet.ledger.nodes.node_registry import NodeView
from fleet.ledger.plan import Plan, ReleaseCharges
from fleet.ledger.records import instances, operations
from fleet.ledger.records.events import Event, unrequested_stop
from fleet.ledger.records.instances import InstanceChange
from fleet.ledger.records.operations import Handover
from fleet.ledger.records.queue import migration
from fleet.model.lifecycle import InstanceState, OperationKind, OperationState
from fleet.model.power.power_events import FAILED_BEFORE_LOSS
from fleet.model.tasks.task import Task
from fleet.model.tasks.task_params import EvacuationDetails
from fleet.services.base.context import Context
from fleet.services.operations.deletion import orphaned_disks
from fleet.services.operations.engine.held_operation import voiding
from fleet.services.operations.engine.submit import submit
from fleet.services.recovery import ceph_level, live_node
from fleet.services.recovery.loss import (
    has_no_guest,
    loss_of,
    may_have_domain,
    rotation_after_loss,
    wanted_state,
)
from fleet.services.recovery.lost_moves import FENCED, end_at_fence, fenced_ending

PLANS_MAX: Final = 4  # for one instance in one call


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
    if task.is_of_broken_host and (reservation or not live_node.may_give_up(instance, node, queue)):
        return None
    cause = live_node.STORAGE_LOST if task.is_of_broken_host else FENCED
    if reservation and node.node_id in {reservation.source, reservation.destination}:
        move = next((operation for operation in queue if operation.uuid == reservation.holder), None)
        return (
            end_at_fence(ctx, node, instance, reservation, move, EvacuationDetails.of(task.details)) if move else None
        )

    as_read = InstanceChange(uuid=uuid, states={instance.state}, as_of_us=instance.updated_at_us)
    if instance.node_id != node.node_id:  # the requests that waited behind a migration follow the guest
        left = [Handover.of(operation, instance.node_id) for operation in queue if operation.node_id == node.node_id]
        return Plan(changes=(as_read, *left)) if left else None

    # A delete stays open, so that the node removes the domain when it returns.
    deletes = [operation for operation in queue if operation.kind is OperationKind.DELETE]
    endings = [replace(fenced_ending(operation), reason=cause) for operation in queue if operation not in deletes]
    release = ReleaseCharges(uuid, {"lost": True}, by=task.by)
    if instance.state is InstanceState.DELETING:
        # A delete that waited behind a migration is still on the source.
        behind = [Handover.of(delete, node.node_id) for delete in deletes if delete.node_id != node.node_id]
        deleted = replace(as_read, to_state=InstanceState.DELETED)
        return Plan(charge=release, changes=(deleted, *endings, *behind))
    if instance.state is InstanceState.LOST or operations.charged_node(ctx.database, uuid) is None:
        return None
    # These deletes still wait for a copy, which the fence ends.
    why = f"the disks are untouched, because {cause} while it waited for a snapshot or fork"
    endings += [replace(fenced_ending(delete), state=OperationState.FAILED, reason=why) for delete in deletes]
    if has_no_guest(instance, queue) and not may_have_domain(ctx.database, uuid):
        failed = replace(as_read, to_state=InstanceState.ERROR, error=instance.error or FENCED)
        return Plan(charge=release, changes=(failed, *endings))
    error = instance.error if wanted_state(instance, queue) == InstanceState.ERROR else None
    lost = loss_of(instance, queue, error or cause)
    events = [Event("instance", uuid, "instance lost with its node", {"node": node.name}, "error", by=task.by)]
    # The loss replaces its error, without which it would count as stopped on request.
    if instance.is_off and instance.error and not unrequested_stop(ctx.database, uuid):
        events.append(Event("instance", uuid, FAILED_BEFORE_LOSS, {"error": instance.error}, "warning", by=task.by))
    return Plan(
        charge=disk_moves.spare_release(ctx.database, instance) or rescues.release(ctx.database, instance),
        changes=(lost, *voiding(*queue), *endings),
        disk_snapshot=rotation_after_loss(uuid, queue),
        events=tuple(events),
    )
