"""An operator retries or cancels an operation. `by` names the operator; `node_id` limits it to that node's work."""

from __future__ import annotations

from typing import Any, Final

from fleet.ledger.apply import apply
from fleet.ledger.db.database import Database
from fleet.ledger.plan import Plan
from fleet.ledger.records import instances, operations
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceChange
from fleet.ledger.records.operations import Ending, OperationView, Retrying
from fleet.model.errors import Conflict, NotFound
from fleet.model.lifecycle import InstanceState, OperationKind, OperationState

CANCELLED: Final = "cancelled by an operator"


def retry(db: Database, uuid: str, *, node_id: int | None = None, by: str = "") -> OperationView:
    """Let a failed operation be tried again from its first attempt.

    Raises:
        NotFound: no such operation.
        Conflict: it has not failed, or its instance does not need it any more.
    """
    found = _known(db, uuid, node_id)
    if found.state is not OperationState.FAILED:
        raise Conflict(f"only a failed operation can be tried again; this one is {found.state}")
    instance = instances.get(db, found.instance_uuid)
    if instance is not None and instance.state is InstanceState.LOST:
        raise Conflict("the operation's instance is lost with its node")
    if instance is not None and found.kind is OperationKind.CREATE and instance.node_id != found.node_id:
        raise Conflict(f"the instance's domain was found on node {instance.node}; it needs no create")
    old = {"state": str(found.state), "attempts": found.attempts, "error": found.error}
    told = _event(found, "operation retried", by, old=old, new={"state": "pending", "attempts": 0})
    # Touching the instance voids a correction that ground truth planned while no operation was open.
    touched = InstanceChange(uuid=found.instance_uuid, optional=True)
    # An outdated plan means that the retry is done: by another request, or by this one before its answer was lost.
    apply(db, [Plan(changes=(touched, Retrying(uuid, found.lease_number)), events=(told,))])
    return _known(db, uuid)


def cancel(db: Database, uuid: str, *, node_id: int | None = None, by: str = "") -> OperationView:
    """End an operation that no worker holds. The instance of a create ends in error and keeps its charge for now.

    Raises:
        NotFound: no such operation.
        Conflict: a worker holds it, or it has ended, or it is a delete.
    """
    found = _known(db, uuid, node_id)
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
    told = _event(found, "operation cancelled", by, old=old, new={"state": "cancelled"}, reason=CANCELLED)
    apply(db, [Plan(changes=(failed, ending) if found.kind is OperationKind.CREATE else (ending,), events=(told,))])
    # The row decides, because a plan is also outdated when it is repeated after a lost answer.
    now = _known(db, uuid, node_id)
    if now.state is not OperationState.CANCELLED or found.state is OperationState.CANCELLED:
        needed = "that no worker holds" if now.finished_at is None else "that has not ended"
        raise Conflict(f"only an operation {needed} can be cancelled; this one is {now.state}")
    return now


def _known(db: Database, uuid: str, node_id: int | None = None) -> OperationView:
    found = operations.get(db, uuid)
    if found is None or node_id not in {None, found.node_id}:
        raise NotFound(f"no operation {uuid}")
    return found


def _event(found: OperationView, message: str, by: str, **changed: Any) -> Event:
    payload = {"operation": found.uuid, "kind": str(found.kind), "node": found.node, **changed}
    return Event("instance", found.instance_uuid, message, payload, by=by)
