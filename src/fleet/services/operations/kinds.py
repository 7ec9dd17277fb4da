"""Cancelling an operation that has a deadline, and failing it at that deadline.

Once a worker has taken the operation, only its node knows what there is to undo. The handler therefore checks
`HeldOperation.interruption` and ends the operation. Until then the control plane ends it, even if the node is down.
"""

from collections.abc import Callable
from dataclasses import replace
from typing import Any, Final

from fleet.ledger.apply import apply
from fleet.ledger.capacity import guest_sizes
from fleet.ledger.db.database import Database
from fleet.ledger.plan import AbortMove, Plan
from fleet.ledger.records import instances, operations
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceChange
from fleet.ledger.records.operations import CANCELLED, Ending, Interrupting, Retrying
from fleet.model.errors import Conflict, NotFound
from fleet.model.lifecycle import InstanceState, OperationKind, OperationState
from fleet.model.operation import Interruption, OperationView
from fleet.queue.jobs import WakeUp
from fleet.services.base.context import Context
from fleet.services.operations.fork import failed_fork

OVERDUE_BATCH: Final = 100
NOT_TAKEN: Final = "its node did not begin it by its deadline"

# By kind: the plan that takes back what the request wrote, given the reason. Other kinds have nothing to take back.
UNDO: Final[dict[OperationKind, Callable[[Database, OperationView, str], Plan]]] = {
    OperationKind.FORK: lambda _db, found, why: failed_fork(found.instance_uuid, found.uuid, why),
    OperationKind.RESIZE: guest_sizes.undo_request,
    OperationKind.MIGRATE: lambda _db, move, reason: Plan(charge=AbortMove(move.instance_uuid, reason)),
    OperationKind.EVACUATE: lambda _db, found, why: Plan(charge=AbortMove(found.instance_uuid, why)),
}


def interrupt(ctx: Context, found: OperationView, *, by: str = "") -> None:
    if found.finished_at is not None:
        raise Conflict(f"only an operation that has not ended can be cancelled; this one is {found.state}")
    requested = _event(found, "operation cancel requested", "info", by)
    apply(ctx.database, [Plan(changes=(Interrupting(found.uuid),), events=(requested,))])
    if found.lease_number == 0:
        _end_untaken(ctx.database, found, Interruption(OperationState.CANCELLED, operations.CANCELLED), by)
    ctx.wake(WakeUp(found.uuid, found.node_id, found.lease_number))


def end_overdue(db: Database) -> None:
    for found in operations.never_begun(db, OVERDUE_BATCH):
        _end_untaken(db, found, Interruption(OperationState.FAILED, NOT_TAKEN))


def _end_untaken(db: Database, found: OperationView, interruption: Interruption, by: str = "") -> None:
    """The plan is outdated if a worker takes the operation first. That worker then ends it."""
    state, reason = interruption
    plan = UNDO[found.kind](db, found, reason) if found.kind in UNDO else Plan()
    ending = Ending(found.uuid, reason, lease_number=0, state=state)
    event = _event(found, f"operation {state}", "error" if state is OperationState.FAILED else "info", by, error=reason)
    apply(db, [replace(plan, changes=(*plan.changes, ending), events=(*plan.events, event))])


def _event(found: OperationView, message: str, level: str, by: str, **more: str) -> Event:
    payload = {"operation": found.uuid, "kind": str(found.kind), "node": found.node, **more}
    return Event("instance", found.instance_uuid, message, payload, level, by)


def retry(db: Database, uuid: str, *, node_id: int | None = None, by: str = "") -> OperationView:
    """Restart a failed operation at its first attempt. `node_id` restricts the caller to that node's operations."""
    found = _operation(db, uuid, node_id)
    if found.state is not OperationState.FAILED:
        raise Conflict(f"only a failed operation can be tried again; this one is {found.state}")
    if found.resizes:
        raise Conflict("a failed resize has released its reservation; resize the instance again")
    if found.kind in {OperationKind.MIGRATE, OperationKind.EVACUATE}:  # it would take over a later move's reservation
        raise Conflict(f"a failed move has released its destination; {found.kind} again instead")
    instance = instances.get(db, found.instance_uuid)
    if instance is not None and instance.state is InstanceState.LOST:
        raise Conflict("the operation's instance is lost with its node")
    if instance is not None and found.kind is OperationKind.CREATE and instance.node_id != found.node_id:
        raise Conflict(f"the instance's domain was found on node {instance.node}; it needs no create")
    if instance is not None and node_id not in {None, instance.node_id} and found.kind is not OperationKind.CLEAN:
        raise Conflict("the instance is on another node, so only the admin can retry this operation")
    old = {"state": str(found.state), "attempts": found.attempts, "error": found.error}
    event = _change_event(found, "operation retried", by, old=old, new={"state": "pending", "attempts": 0})
    # Touching the instance voids a correction that the domain comparison planned while no operation was open.
    touched = InstanceChange(uuid=found.instance_uuid, optional=True)
    # An outdated plan means that the retry is done: by another request, or by this one before its answer was lost.
    apply(db, [Plan(changes=(touched, Retrying(uuid, found.lease_number)), events=(event,))])
    return _operation(db, uuid)


def cancel(db: Database, uuid: str, *, node_id: int | None = None, by: str = "") -> OperationView:
    """Cancel an operation that no worker holds. The instance of a create ends in error and keeps its charge."""
    found = _operation(db, uuid, node_id)
    if found.kind is OperationKind.DELETE:
        raise Conflict("a delete cannot be cancelled: its instance would stay in state deleting for ever")
    failed = InstanceChange(
        uuid=found.instance_uuid,
        states={InstanceState.CREATING},
        to_state=InstanceState.ERROR,
        error=CANCELLED,
        optional=True,
    )
    ending = Ending(uuid, CANCELLED, on_node=node_id)
    old = {"state": str(found.state), "attempts": found.attempts}
    event = _change_event(found, "operation cancelled", by, old=old, new={"state": "cancelled"}, reason=CANCELLED)
    apply(db, [Plan(changes=(failed, ending) if found.kind is OperationKind.CREATE else (ending,), events=(event,))])
    # The row decides, because a plan is also outdated when it is repeated after a lost answer.
    now = _operation(db, uuid, node_id)
    if now.state is not OperationState.CANCELLED or found.state is OperationState.CANCELLED:
        needed = "that no worker holds" if now.finished_at is None else "that has not ended"
        raise Conflict(f"only an operation {needed} can be cancelled; this one is {now.state}")
    return now


def _operation(db: Database, uuid: str, node_id: int | None = None) -> OperationView:
    found = operations.get(db, uuid)
    if found is None or node_id not in {None, found.node_id}:
        raise NotFound(f"no operation {uuid}")
    return found


def _change_event(found: OperationView, message: str, by: str, **changed: Any) -> Event:
    payload = {"operation": found.uuid, "kind": str(found.kind), "node": found.node, **changed}
    return Event("instance", found.instance_uuid, message, payload, by=by)
