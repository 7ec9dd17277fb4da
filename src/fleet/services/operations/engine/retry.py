"""Retrying a failed operation. It joins the end of its instance's queue, like a new request."""

from fleet.ledger.plan import Plan
from fleet.ledger.records import instances, operations
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.ledger.records.operations import Retrying
from fleet.ledger.records.queue import queue_order
from fleet.model.access.actor import Actor
from fleet.model.errors import Conflict, NoSuch
from fleet.model.lifecycle import InstanceState, OperationKind, OperationState
from fleet.model.operations.operation import OperationView
from fleet.queue.jobs import WakeUp
from fleet.services.base.context import Context
from fleet.services.operations.acceptance import require_accepted
from fleet.services.operations.engine.cancel import event_of
from fleet.services.operations.engine.held_operation import GONE
from fleet.services.operations.engine.submit import CONTENDED, TRIES_MAX, submit
from fleet.services.operations.kinds import KINDS
from fleet.services.operations.obstacles import Obstacle, Situation


def retry(ctx: Context, operation: OperationView, *, by: Actor, node_id: int | None = None) -> OperationView:
    """Restart an operation at its first attempt. `node_id` restricts the caller to the instances of that node."""
    if operation.state is not OperationState.FAILED:
        raise Conflict(f"only a failed operation can be tried again; this one is {operation.state}")
    if problem := KINDS[operation.requested_kind].instead_of_retry:
        raise Conflict(problem)
    old = {"state": str(operation.state), "attempts": operation.attempts, "error": operation.error}
    event = event_of(operation, "operation retried", by, old=old, new={"state": "pending", "attempts": 0})
    for _ in range(TRIES_MAX):
        changes: list[InstanceChange | Retrying] = []
        instance = instances.get(ctx.database, operation.instance_uuid)
        if instance is not None:
            _require_retryable(operation, instance, node_id)
            queue = operations.unfinished(ctx.database, instance.uuid)
            others = [other for other in queue if other.uuid != operation.uuid]
            # A reboot that has failed halfway has left its guest off.
            situation = Situation(ctx.database, instance, others, operation.forced)
            require_accepted(operation.kind, situation, despite={Obstacle.OFF})
            # Every request touches the instance. So does this one, which voids a correction by the domain comparison.
            changes.append(InstanceChange(uuid=instance.uuid, as_of_us=instance.updated_at_us))
        end_of_queue_us = queue_order.end_us(ctx.database, operation.instance_uuid, operation.kind)
        changes.append(Retrying(operation.uuid, operation.lease_number, end_of_queue_us))
        is_written = submit(ctx, Plan(changes=tuple(changes), events=(event,)))
        if is_written and ctx.database.is_dry_run:
            return operation
        # The row decides: another request may have retried it, or this one before its reply was lost.
        current = operations.get(ctx.database, operation.uuid)
        if current is None:
            raise NoSuch("operation")
        if current.state is not OperationState.FAILED or current.lease_number != operation.lease_number:
            ctx.wake(WakeUp(current.uuid, current.node_id, current.lease_number))
            return current
    raise Conflict(CONTENDED)


def _require_retryable(operation: OperationView, instance: InstanceView, node_id: int | None) -> None:
    if instance.state is InstanceState.LOST:
        raise Conflict("the operation's instance is lost with its node")
    if operation.kind is OperationKind.DELETE and instance.state not in GONE:
        raise Conflict("this delete has left its instance in use; delete the instance again instead")
    if operation.kind is OperationKind.CREATE and instance.node_id != operation.node_id:
        raise Conflict(f"the instance's domain was found on node {instance.node}; it needs no create")
    if node_id not in {None, instance.node_id} and operation.kind is not OperationKind.CLEAN:
        raise Conflict("the instance is on another node, so only the admin can retry this operation")
