"""Operations that wait until their node can use the guest's disk. Such a wait uses up no attempt."""

from typing import Final

from fleet.ledger.capacity.cluster import now_us
from fleet.ledger.plan import Plan
from fleet.ledger.records import operations
from fleet.model.lifecycle import OperationKind, OperationState
from fleet.model.operation import WAITS_FOR_LOCK, WorkResult, disk_wait
from fleet.services.operations.held_operation import HeldOperation, Text, operation_call

RETRY_SECONDS: Final = 5.0
START_WAIT_SECONDS_MAX: Final = 600  # a start has no deadline; NFS 4 keeps a dead host's locks for 90 s by default


@operation_call("operation.wait_for_lock", OperationKind.EVACUATE, OperationKind.START)
def wait_for_lock(operation: HeldOperation, problem: Text) -> WorkResult | None:
    """None: a start has waited for long enough, and must fail. An evacuation ends at its deadline instead."""
    if operation.leased.kind is OperationKind.START:
        stored = operations.get(operation.db, operation.leased.uuid)
        if stored is not None and now_us(operation.db) - stored.created_at >= START_WAIT_SECONDS_MAX * 1_000_000:
            return None
    return wait(operation, WAITS_FOR_LOCK, problem)


def current_wait(operation: HeldOperation) -> str:
    """Return what the previous attempt has left the operation waiting for, if anything."""
    stored = operations.get(operation.db, operation.leased.uuid)
    return "" if stored is None else disk_wait(stored.error)


def wait(operation: HeldOperation, cause: str, problem: str) -> WorkResult:
    """Only the first of many tries records an event."""
    why = f"{cause}: {problem}"
    is_new = not current_wait(operation).startswith(cause)
    event = operation.event("operation waits", "warning", kind=str(operation.leased.kind), error=why)
    plan = Plan(events=(event,) if is_new else ())
    operation.commit(plan, OperationState.PENDING, error=why, retry_seconds=RETRY_SECONDS, counted=False)
    return WorkResult.WAITS
