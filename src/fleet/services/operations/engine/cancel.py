"""Ending an operation early: at an operator's request, or at its deadline.

The control plane ends an operation itself if no worker holds it and its kind can be undone from here, even if the node
is down. Otherwise it asks the worker, which alone knows what there is to undo.
"""

from dataclasses import replace
from typing import Any, Final

from fleet.ledger.apply import apply
from fleet.ledger.db.database import Database
from fleet.ledger.plan import Outdated, Plan
from fleet.ledger.records import operations
from fleet.ledger.records.events import Event
from fleet.ledger.records.operations import CancelRequest, Ending
from fleet.model.access.actor import Actor
from fleet.model.errors import Conflict
from fleet.model.lifecycle import OperationKind, OperationState
from fleet.model.operations.operation import OperationView
from fleet.queue.jobs import WakeUp
from fleet.services.base.context import Context
from fleet.services.operations.deletion import clean
from fleet.services.operations.engine import undo
from fleet.services.operations.engine.held_operation import cancel_reason, voiding
from fleet.services.operations.engine.submit import submit
from fleet.services.operations.kinds import KINDS, Cancel

OVERDUE_BATCH: Final = 100
NOT_TAKEN: Final = "its node did not begin it by its deadline"


def cancel(ctx: Context, operation: OperationView, *, by: Actor, node_id: int | None = None) -> OperationView:
    """End an operation, or ask its worker to. Return it as it is then. `node_id` restricts the caller to that node."""
    rule = KINDS[operation.kind].cancel
    if operation.is_delete_behind_copy:
        raise Conflict("a delete cannot be cancelled; while it waits for a copy, protecting the instance makes it fail")
    if rule is Cancel.NEVER:
        raise Conflict(f"a {operation.kind} cannot be cancelled: its instance would stay in state deleting for ever")
    if operation.discards_memory:
        raise Conflict("this start discards outdated memory, so it cannot be cancelled; stop the instance with force")
    if operation.finished_at is not None:
        raise Conflict(f"only an operation that has not ended can be cancelled; this one is {operation.state}")
    if operation.kind is OperationKind.RESIZE and operation.refits:
        raise Conflict("the instance holds its new hardware already; let the resize end, and resize it back")
    if clean.holds_doubt(ctx.database, operation):
        raise Conflict(
            "this clean-up records that either node of a migration may have the guest, so it cannot be cancelled; "
            f"wait for node {operation.node}, remove that node, or delete the instance"
        )
    if operation.is_put_back:
        raise Conflict(
            "this clean-up puts back the disks that an evacuation has set aside, so it cannot be cancelled; "
            f"wait for node {operation.node}, or evacuate it again"
        )

    message = "migration cancel requested" if operation.kind is OperationKind.MIGRATE else "operation cancel requested"
    requested = event_of(operation, message, by)
    why = cancel_reason(operation.kind, operation.step)
    plan = ending_plan(ctx.database, operation, OperationState.CANCELLED, why, by=by)
    if plan is not None and (operation.kind is OperationKind.MIGRATE or operation.deadline_at is not None):
        plan = replace(plan, events=(requested, *plan.events))  # readers of the audit trail expect it for these
    has_ended = plan is not None and submit(ctx, plan)
    is_requested = False
    if not has_ended and rule is Cancel.ANY_TIME:
        request = Plan(changes=(CancelRequest(operation.uuid, node_id),), events=(requested,))
        is_requested = not isinstance(apply(ctx.database, [request])[0], Outdated)

    if has_ended and ctx.database.is_dry_run:
        return operation
    # The row decides, because a plan is also outdated when it is repeated after a lost reply.
    current = operations.get(ctx.database, operation.uuid) or operation
    if is_requested:
        ctx.wake(WakeUp(current.uuid, current.node_id, current.lease_number))
    elif current.state is not OperationState.CANCELLED:
        raise Conflict(_too_late(current))
    return current


def _too_late(operation: OperationView) -> str:
    if operation.kind is OperationKind.MIGRATE:
        return "the migration cannot be cancelled any more: its guest has moved, or it has ended"
    needed = "that no worker holds" if operation.finished_at is None else "that has not ended"
    return f"only an operation {needed} can be cancelled; this one is {operation.state}"


def end_overdue(db: Database) -> None:
    """Fail the operations that no worker took before their deadline."""
    for operation in operations.never_begun(db, OVERDUE_BATCH):
        plan = ending_plan(db, operation, OperationState.FAILED, NOT_TAKEN, by=operation.requested_by)
        if plan is not None:
            apply(db, [plan])


def ending_plan(db: Database, operation: OperationView, state: OperationState, why: str, by: Actor) -> Plan | None:
    """Return the plan that undoes and ends an operation. It is outdated if a worker holds it.

    None: only its worker can undo it.
    """
    undo_plan = KINDS[operation.kind].undo
    plan = undo_plan(db, operation, why)
    if plan is None:
        return None
    ending = Ending(
        operation.uuid,
        why,
        state=state,
        on_node=operation.node_id,
        lease_number=None if undo_plan is undo.nothing else operation.lease_number,  # a later lease can void an undo
        at_step=operation.step if undo_plan is undo.disk_change else None,
        by_operator=state is OperationState.CANCELLED,
    )
    old = {"state": str(operation.state), "attempts": operation.attempts}
    event = event_of(operation, f"operation {state}", by, error=why)
    if state is OperationState.CANCELLED:
        event = replace(event, payload={**event.payload, "old": old, "new": {"state": str(state)}, "reason": why})
    else:
        event = replace(event, level="error")
    return replace(plan, changes=(*plan.changes, *voiding(operation), ending), events=(*plan.events, event))


def event_of(operation: OperationView, message: str, by: Actor, **details: Any) -> Event:
    payload = {"operation": operation.uuid, "kind": str(operation.kind), "node": operation.node, **details}
    return Event("instance", operation.instance_uuid, message, payload, by=by)
