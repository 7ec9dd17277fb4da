"""Starts scheduled disk snapshots. The leading reconciler runs this; the API rotates them as they complete."""

from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from fleet.ledger.apply import apply
from fleet.ledger.plan import Plan
from fleet.ledger.records.events import Event
from fleet.ledger.records.snapshots import snapshot_schedules
from fleet.model.access.actor import SCHEDULE, Actor
from fleet.model.errors import Conflict, NotFound, RateLimited
from fleet.model.operations.operation import OperationView
from fleet.services.base.context import Context
from fleet.services.disk_snapshots.sharing import why_no_store
from fleet.services.operations.engine.cancel import cancel
from fleet.services.operations.snapshots import snapshot_policy
from fleet.services.operations.snapshots.snapshot import queue_snapshot

POLL_SECONDS: Final = 5.0
STARTED_MAX: Final = 20  # in one round


def start_due(ctx: Context) -> None:
    db = ctx.database
    snapshot_schedules.forget_ended(db)
    snapshot_schedules.follow_clock(db)
    due = snapshot_schedules.due(db, STARTED_MAX)
    if due and why_no_store(db):
        return
    outdated = snapshot_policy.follow(db, due)  # such as by the end of a window; if still due, they come again
    for uuid in due:
        if uuid in outdated:
            continue
        try:
            queue_snapshot(ctx, uuid, scheduled=True, by=SCHEDULE)
        except (Conflict, NotFound, RateLimited) as error:
            snapshot_schedules.postpone(db, uuid)
            event = Event(
                "instance", uuid, "scheduled snapshot postponed", {"error": error.detail}, "warning", by=SCHEDULE
            )
            apply(db, [Plan(events=(event,))])


def cancel_among(ctx: Context, unfinished: Iterable[OperationView], by: Actor) -> None:
    """Cancel the scheduled snapshots that are in the way of more urgent work. They are taken again later."""
    for operation in unfinished:
        is_scheduled = operation.is_scheduled_snapshot
        if is_scheduled and operation.cancel_requested_at is None:
            with suppress(Conflict):  # it has just ended
                cancel(ctx, operation, by=by)
