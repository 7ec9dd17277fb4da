"""Operations that wait until their node can use the guest's disk. Such a wait uses up no attempt."""

from typing import Final

from fleet.ledger.capacity.cluster import now_us
from fleet.ledger.plan import Plan
from fleet.ledger.records import operations
from fleet.model.lifecycle import OperationKind, OperationState
from fleet.model.operations.operation import WorkResult
from fleet.model.operations.waits import WAIT_WORDING, DiskWait
from fleet.services.operations.engine.held_operation import HeldOperation, Text, operation_call

RETRY_SECONDS: Final = 5.0
START_WAIT_SECONDS_MAX: Final = 600  # a start has no deadline; NFS 4 keeps a dead host's locks for 90 s by default


@operation_call(
    "operation.wait_for_lock",
    OperationKind.EVACUATE,
    OperationKind.START,
    OperationKind.REBOOT,
    OperationKind.RESCUE,
    OperationKind.REVIVE,
)
def wait_for_lock(operation: HeldOperation, problem: Text) -> WorkResult | None:
    """None: a start has waited for long enough, and must fail. An evacuation ends at its deadline instead."""
    if operation.leased.kind is not OperationKind.EVACUATE:
        stored = operations.get(operation.db, operation.leased.uuid)
        if stored is not None and now_us(operation.db) - stored.created_at >= START_WAIT_SECONDS_MAX * 1_000_000:
            return None
    return wait(operation, DiskWait.LOCK, problem)


def current_wait(operation: HeldOperation) -> str:
    """Return what the previous attempt has left the operation waiting for, if anything."""
    stored = operations.get(operation.db, operation.leased.uuid)
    if stored is None or not stored.waits_for_pool:
        return ""
    return stored.error or ""


def wait(operation: HeldOperation, cause: DiskWait, problem: str) -> WorkResult:
    """Only the first of many tries records an event."""
    why = f"{WAIT_WORDING[cause]}: {problem}"
    stored = operations.get(operation.db, operation.leased.uuid)
    is_new = stored is None or stored.waits_for != cause
    event = operation.event("operation waits", "warning", kind=str(operation.leased.kind), error=why)
    plan = Plan(events=(event,) if is_new else ())
    operation.commit(
        plan, OperationState.PENDING, error=why, waits_for=cause, retry_seconds=RETRY_SECONDS, counted=False
    )
    return WorkResult.WAITS
