"""Starts the guests that a maintenance has stopped, and follows each until it runs.

A start that has failed is not repeated: its operation has made all its attempts, so the cause must be removed first.
"""

from collections.abc import Iterable
from contextlib import suppress
from functools import partial

from fleet.ledger.nodes import maintenance_nodes
from fleet.ledger.records.task_state import maintenance_guests, tasks
from fleet.model.access.actor import MAINTENANCE
from fleet.model.errors import Conflict, NotFound, RateLimited
from fleet.model.lifecycle import POWERED, InstanceState, OperationKind, OperationState
from fleet.model.tasks.task import TaskKind
from fleet.services.base.context import Context
from fleet.services.operations.power.power import queue_power_change
from fleet.services.tasks import steps
from fleet.services.tasks.guest_health import GuestHealth, GuestHistory
from fleet.services.tasks.maintenance_siblings import Siblings
from fleet.telemetry import get_logger, logged_errors

_log = get_logger(__name__)


def advance(ctx: Context, siblings: Siblings, node: str | None = None) -> None:
    health = GuestHealth(ctx)
    for uuid in maintenance_guests.due(ctx.database, node):
        with logged_errors(_log, "task.step_postponed", "task.step_broke", instance_id=uuid):
            _advance_guest(ctx, uuid, health, siblings)


def _advance_guest(ctx: Context, uuid: str, health: GuestHealth, siblings: Siblings) -> None:
    db = ctx.database
    guest = health.read(uuid)
    if guest is None:
        maintenance_guests.forget(db, uuid)
        return
    if _needs_start(guest):
        with suppress(Conflict, NotFound, RateLimited):  # the next pass tries again
            if maintenance_guests.has(db, uuid):  # its owner may have stopped it since the list was read
                queue_power_change(ctx, uuid, None, OperationKind.START, by=MAINTENANCE)
        return
    down = health.down(guest)
    if down is None and siblings.group_of(guest.instance):
        db.unit(partial(maintenance_guests.note_restart, uuid=uuid))
    elif down is None or not (down.may_pass or _is_under_way(ctx)):
        maintenance_guests.forget(db, uuid)


def _needs_start(guest: GuestHistory) -> bool:
    instance = guest.instance
    last = guest.last_power_change
    if instance.state not in POWERED:
        return False
    if last and last.kind is OperationKind.START and last.state is not OperationState.CANCELLED:
        return instance.state is InstanceState.STOPPED and last.node != instance.node
    return instance.state is InstanceState.STOPPED or bool(guest.unfinished(OperationKind.STOP))


def _is_under_way(ctx: Context) -> bool:
    return bool(tasks.running(ctx.database, TaskKind.MAINTENANCE) or maintenance_nodes.in_maintenance(ctx.database))


def why_waiting(ctx: Context, node: str, uuids: Iterable[str]) -> str:
    health = GuestHealth(ctx, asks_nodes=False)
    guests = sorted(filter(None, map(health.read, uuids)), key=lambda guest: guest.name)
    downs = [(guest.name, health.down(guest)) for guest in guests]
    failures = [f"{name} {down.why}" for name, down in downs if down and not down.may_pass]
    if not failures:
        return f"it waits for {steps.listed([guest.name for guest in guests]) or 'its guests'} to run again"
    remedy = f"remove the cause and use `fleet instance start`, or go on with `fleet maintenance proceed {node}`"
    return f"{steps.listed(failures)}; {remedy}"
