"""Starts scheduled disk snapshots. The leading reconciler runs this; the API rotates them as they complete."""

from contextlib import suppress
from typing import Final

from fleet.ledger.apply import apply
from fleet.ledger.plan import Plan
from fleet.ledger.records import operations, snapshot_schedules
from fleet.ledger.records.events import Event
from fleet.model.errors import Conflict, NotFound, RateLimited
from fleet.model.lifecycle import OperationKind
from fleet.model.operation import SCHEDULED
from fleet.services.base.context import Context
from fleet.services.operations.cancel import cancel
from fleet.services.operations.snapshot import queue_snapshot

POLL_SECONDS: Final = 5.0
STARTED_MAX: Final = 20  # in one round


def start_due(ctx: Context) -> None:
    db = ctx.database
    snapshot_schedules.forget_ended(db)
    for uuid in snapshot_schedules.due(db, STARTED_MAX):
        try:
            queue_snapshot(ctx, uuid, scheduled=True)
        except (Conflict, NotFound, RateLimited) as error:
            snapshot_schedules.postpone(db, uuid)
            event = Event("instance", uuid, "scheduled snapshot postponed", {"error": error.detail}, "warning")
            apply(db, [Plan(events=(event,))])


def cancel_on(ctx: Context, node_id: int, by: str) -> None:
    """Cancel the scheduled snapshots of a node that is being drained. They are taken again after the move."""
    for operation in operations.open_on(ctx.database, node_id, OperationKind.SNAPSHOT):
        if operation.step == SCHEDULED and operation.cancel_requested_at is None:
            with suppress(Conflict):  # it has just ended
                cancel(ctx, operation, by=by)
