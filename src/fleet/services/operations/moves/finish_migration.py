"""Telling a migration to finish now, at the price of a longer pause. The source's worker polls for that request."""

from fleet.ledger.records import operations
from fleet.ledger.records.queue import migration
from fleet.model.access.actor import Actor
from fleet.model.errors import Conflict
from fleet.model.lifecycle import OperationKind
from fleet.model.operations.operation import OperationView
from fleet.services.base.calls import NodeCallLane
from fleet.services.base.context import Context
from fleet.services.operations.engine.cancel import event_of
from fleet.services.operations.engine.held_operation import HeldOperation, operation_call


def finish(ctx: Context, operation: OperationView, max_pause_seconds: int, *, by: Actor) -> OperationView:
    """A repeat replaces the pause. A migration that does not copy yet obeys when it does."""
    db = ctx.database
    if operation.kind is not OperationKind.MIGRATE:
        raise Conflict(f"only a migration can be told to finish; this operation is of kind {operation.kind}")
    event = event_of(operation, "migration finish requested", by, max_pause_seconds=max_pause_seconds)
    is_stored = migration.request_finish(db, operation.uuid, max_pause_seconds, event)
    ctx.fault("api_after_finish_commit")
    current = operations.get(db, operation.uuid) or operation
    if not is_stored:
        state = "being cancelled" if current.finished_at is None else current.state
        raise Conflict(f"only a migration that is under way can be told to finish; this one is {state}")
    return current


@operation_call("migrate.allowed_pause", OperationKind.MIGRATE, lane=NodeCallLane.POLL)
def allowed_pause(operation: HeldOperation) -> int | None:
    """Return seconds. None: the migration has no request to finish."""
    current = operations.get(operation.db, operation.leased.uuid)
    return None if current is None else current.max_pause_seconds
