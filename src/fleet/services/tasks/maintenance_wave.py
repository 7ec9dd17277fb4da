"""Takes the nodes of a maintenance's wave from their drains to their return, also after its task has ended.

Each pass derives its work from the ledger, so another reconciler can continue after any write.
"""

from collections.abc import Iterable, Sequence
from contextlib import suppress

from fleet.ledger.nodes import drains, maintenance_nodes, node_registry
from fleet.ledger.nodes.node_registry import NodeView
from fleet.ledger.records import instances, operations
from fleet.ledger.records.instances import InstanceView
from fleet.ledger.records.task_state import maintenance_guests, tasks
from fleet.model.access.actor import FLEET, MAINTENANCE, Actor
from fleet.model.errors import Conflict, NotFound, RateLimited
from fleet.model.lifecycle import InstanceState, OperationKind
from fleet.model.nodes.node import NodeState, Scheduling
from fleet.model.tasks.maintenance import IN_MAINTENANCE, IN_WAVE, MaintenanceState, Member, Options
from fleet.model.tasks.task import MoveState, Task, TaskState
from fleet.model.tasks.task_params import DrainDetails, MaintenanceParams
from fleet.names import qualified
from fleet.services.base.context import Context
from fleet.services.operations.engine.cancel import cancel
from fleet.services.operations.node.node_queries import domains_if_answering
from fleet.services.operations.power import end_rescue, shutdown
from fleet.services.operations.power.power import queue_power_change
from fleet.services.tasks import maintenance_restart, steps
from fleet.services.tasks.guest_health import GuestHealth
from fleet.services.tasks.maintenance_siblings import Siblings, StopCheck, why_waiting
from fleet.telemetry import get_logger, logged_errors

SILENT = "its worker or its hypervisor does not answer"

_log = get_logger(__name__)


def advance(ctx: Context) -> None:
    skip_abandoned(ctx, by=FLEET)
    siblings = Siblings(ctx.database)
    maintenance_restart.advance(ctx, siblings)
    members = maintenance_nodes.listing(ctx.database, IN_WAVE)
    views = node_registry.named(ctx.database, [member.node for member in members]) if members else []
    nodes = {view.name: view for view in views}
    for member in members:
        with logged_errors(_log, "task.step_postponed", "task.step_broke", task=member.task_id, node=member.node):
            _advance_node(ctx, member, nodes.get(member.node), siblings)


def skip_abandoned(ctx: Context, by: Actor) -> None:
    for member in maintenance_nodes.abandoned(ctx.database):
        skip(ctx, member, "the maintenance ended first", by)


def skip(ctx: Context, member: Member, why: str, by: Actor) -> None:
    """Undo the drain of a node that is not ready yet. One that has been ready may be broken, so it stays closed."""
    write = maintenance_nodes.change_state
    if member.state is MaintenanceState.DRAINING:
        with suppress(Conflict, NotFound):  # it has ended
            steps.cancel(ctx, member.drain_id or "", by=by)
        _withdraw_stops(ctx, member)
        write = maintenance_nodes.release
    ctx.database.unit(lambda conn: write(conn, member, MaintenanceState.SKIPPED, why, by=by))


def explain(ctx: Context, member: Member, why: str) -> None:
    if why[: tasks.TEXT_MAX] != member.why:
        ctx.database.unit(lambda conn: maintenance_nodes.set_why(conn, member, why))


def needs_consent(guests: Sequence[InstanceView], *, ignores_pins: bool) -> str:
    """Name the option that lets their node go. A guest that only its pin holds need not be stopped."""
    pinned = []
    others = []
    for guest in sorted(guests, key=lambda guest: (guest.namespace, guest.name)):
        name = qualified(guest.namespace, guest.name)
        if guest.is_on_pin and not ignores_pins:
            pinned.append(name)
        else:
            others.append(name)
    advice = []
    if pinned:
        advice.append(f"a pin holds {steps.listed(pinned)} on it; --ignore-pins moves such guests away and back")
    if others:
        advice.append(f"{steps.listed(others)} cannot move; --stop-unmovable stops such guests and starts them again")
    return "; ".join(advice)


def _advance_node(ctx: Context, member: Member, node: NodeView | None, siblings: Siblings) -> None:
    drain = None if member.state in IN_MAINTENANCE else tasks.get(ctx.database, member.drain_id or "")
    why = None
    if node is None:
        skip(ctx, member, "it was removed", by=FLEET)
    elif drain and drain.state is TaskState.CANCELLED:
        skip(ctx, member, "its drain was cancelled", by=FLEET)
    elif node.scheduling is Scheduling.ENABLED:
        skip(ctx, member, "it was uncordoned", by=FLEET)
    elif node.scheduling is Scheduling.DRAINING and member.state is MaintenanceState.DRAINING:
        why = _why_missing(node) or _why_draining(drain)
    elif member.state is MaintenanceState.DRAINING:
        why = _make_ready(ctx, member, node, drain, siblings)
    elif member.state is MaintenanceState.READY:
        why = _why_missing(node) or ""
    elif member.state is MaintenanceState.RETURNING:
        why = _reopen(ctx, member, node, siblings)
    if why is not None:
        explain(ctx, member, why)


def _why_missing(node: NodeView) -> str | None:
    if node.state is not NodeState.MISSING:
        return None
    return f"it does not respond; if it does not come back, `fleet maintenance skip {node.name}` goes on without it"


def _why_draining(drain: Task | None) -> str:
    stuck = drain.having(MoveState.WAITING) if drain else []
    return f"{stuck[0].name} waits: {stuck[0].why}" if stuck else "its guests are moving away"


def _make_ready(ctx: Context, member: Member, node: NodeView, drain: Task | None, siblings: Siblings) -> str | None:
    """Return what a node waits for after its drain, which retention may have deleted."""
    # A stop can wait long for its worker or behind a snapshot, and a sibling can fail meanwhile.
    held = maintenance_guests.nodes_by_uuid(ctx.database, member.node)
    if _postpone_for_siblings(ctx, member, held, siblings):
        return None
    if drain and drain.state is TaskState.DONE and not drains.is_drained(ctx.database, node.node_id, drain):
        ctx.database.unit(lambda conn: maintenance_nodes.drain_again(conn, member, drain, ctx.new_uuid()))
        return None
    rescued = [resident for resident in drains.residents(ctx.database, node.node_id) if resident.has_rescue]
    for resident in rescued:
        end_rescue.request(ctx, resident.uuid, "its node is in a maintenance", by=MAINTENANCE)
    if any(resident.state == InstanceState.RUNNING for resident in rescued):
        awaited = f"it waits for the rescue of {steps.listed([resident.name for resident in rescued])} to end"
        uuid = next(resident.uuid for resident in rescued if resident.state == InstanceState.RUNNING)
        return f"{awaited}; `fleet instance stop {uuid} --force` ends one that does not shut down"
    domains = domains_if_answering(ctx, node.node_id)
    if domains is None:
        return SILENT
    running = {domain.uuid: domain.name for domain in domains if domain.state.holds_capacity}
    staying = set(DrainDetails.of(drain.details).staying or ()) if drain else set()
    # No guest is stopped while something else keeps the node from being ready.
    others = [name for uuid, name in running.items() if uuid not in staying]
    if others and drain and drain.state is TaskState.FAILED:
        return f"its drain failed: {drain.reason}; repeat it with `fleet node drain {node.name}`, or skip the node"
    if others:
        return f"these domains still run: {steps.listed(others)}; shut them down, or skip the node"
    if not running:
        active = ctx.database.unit(lambda conn: maintenance_nodes.make_ready(conn, member))
        return f"it waits for the operations of {steps.listed(active)}" if active else None
    options = Options.of(steps.get(ctx, member.task_id).details)
    if not options.stop_unmovable:  # they were off when the wave began
        guests = instances.listing(ctx.database, None, len(running), uuids=list(running))
        why = needs_consent(guests, ignores_pins=options.ignore_pins)
        ctx.database.unit(
            lambda conn: maintenance_nodes.release(conn, member, MaintenanceState.LEFT_OUT, why, by=FLEET)
        )
        return None
    if _postpone_for_siblings(ctx, member, running.keys() - held.keys(), siblings):
        return None
    return _stop_guests(ctx, member, list(running), options.shutdown_seconds)


def _stop_guests(ctx: Context, member: Member, uuids: Sequence[str], shutdown_seconds: int | None) -> str:
    """Return what the node waits for."""
    unwilling = [uuid for uuid in uuids if _has_ignored_stop(ctx, member, uuid)]
    for uuid in uuids:
        if uuid not in unwilling:
            _stop(ctx, member, uuid, shutdown_seconds)
    if unwilling:
        return _why_unwilling(instances.listing(ctx.database, None, len(unwilling), uuids=unwilling))
    names = sorted(instances.names_by_uuid(ctx.database, uuids).values())
    return f"it waits for {steps.listed(names)} to stop"


def _has_ignored_stop(ctx: Context, member: Member, uuid: str) -> bool:
    """Such a stop is not repeated: the guest may be shutting down still, and otherwise needs a person's decision."""
    if not maintenance_guests.has(ctx.database, uuid):
        return False
    stop = shutdown.unanswered(ctx.database, uuid, OperationKind.STOP)
    return stop is not None and (stop.finished_at or 0) >= member.state_at_us


def _why_unwilling(guests: Sequence[InstanceView]) -> str:
    names = sorted(qualified(guest.namespace, guest.name) for guest in guests)
    first = min(guests, key=lambda guest: qualified(guest.namespace, guest.name))
    whose = "the power" if len(guests) == 1 else "the power of the first"
    remedy = f"wait, cut {whose} with `fleet instance stop {first.uuid} --force`"
    return f"{steps.listed(names)} did not shut down in time; {remedy}, or skip the node"


def _postpone_for_siblings(ctx: Context, member: Member, uuids: Iterable[str], siblings: Siblings) -> bool:
    """If a sibling forbids a stop that has not begun, put the node back among the waiting nodes, and return True."""
    guests = [
        guest
        for guest in filter(None, map(GuestHealth(ctx).read, uuids))
        if guest.instance.state is InstanceState.RUNNING
        and not any(stop.attempts for stop in guest.unfinished(OperationKind.STOP))
        and not _has_ignored_stop(ctx, member, guest.instance.uuid)
    ]
    if not guests:
        return False
    check = StopCheck(ctx, steps.get(ctx, member.task_id), [guest.instance for guest in guests], siblings)
    obstacles = check.obstacles().get(member.node)
    if not obstacles:
        return False
    _withdraw_stops(ctx, member)
    why = why_waiting(member.node, obstacles)
    ctx.database.unit(lambda conn: maintenance_nodes.release(conn, member, MaintenanceState.WAITING, why, by=FLEET))
    return True


def _withdraw_stops(ctx: Context, member: Member) -> None:
    """Cancel the stops that no worker has begun. Outside the wave, nothing would check them against the siblings."""
    for uuid in maintenance_guests.nodes_by_uuid(ctx.database, member.node):
        for operation in operations.unfinished(ctx.database, uuid):
            if operation.kind is OperationKind.STOP and not operation.attempts:  # it has not reached the guest
                with suppress(Conflict):  # it has just ended
                    cancel(ctx, operation, by=MAINTENANCE)


def _stop(ctx: Context, member: Member, uuid: str, shutdown_seconds: int | None) -> None:
    """A guest that its owner is stopping is left alone, so that it stays off afterwards."""
    if not _runs_on(ctx, member, uuid):
        return
    was_held = maintenance_guests.has(ctx.database, uuid)
    if not _hold(ctx, member, uuid):
        return
    if not was_held and not _runs_on(ctx, member, uuid):  # its owner's stop came too early to delete the note
        maintenance_guests.forget(ctx.database, uuid)
        return
    with suppress(Conflict, NotFound, RateLimited):  # the next pass tries again
        queue_power_change(ctx, uuid, None, OperationKind.STOP, shutdown_seconds=shutdown_seconds, by=MAINTENANCE)


def _runs_on(ctx: Context, member: Member, uuid: str) -> bool:
    """Whether the guest runs on the node, and no stop is under way."""
    if any(operation.kind is OperationKind.STOP for operation in operations.unfinished(ctx.database, uuid)):
        return False
    instance = instances.get(ctx.database, uuid)  # read second, to see the result of a stop that has just ended
    return instance is not None and instance.state is InstanceState.RUNNING and instance.node == member.node


def _hold(ctx: Context, member: Member, uuid: str) -> bool:
    return ctx.database.unit(lambda conn: maintenance_nodes.hold_guest(conn, member, uuid))


def _reopen(ctx: Context, member: Member, node: NodeView, siblings: Siblings) -> str | None:
    """Return what a returning node waits for."""
    if node.sample_at_us is None or node.sample_at_us <= member.state_at_us:
        return _why_missing(node) or "it has sent no new sample yet"
    if node.state is not NodeState.ACTIVE:
        return f"it is in state {node.state}"
    if domains_if_answering(ctx, node.node_id) is None:
        return SILENT
    if maintenance_guests.has_unreleased(ctx.database, member.node):
        ctx.database.unit(lambda conn: maintenance_guests.release(conn, member.node))
        maintenance_restart.advance(ctx, siblings, member.node)
    awaited = set(maintenance_guests.nodes_by_uuid(ctx.database, member.node))
    if awaited:
        params = MaintenanceParams.of(steps.get(ctx, member.task_id).params)
        awaited.difference_update(params.waived_on(member.node))
    if awaited:  # it stays closed, because the work on it may be the reason
        return maintenance_restart.why_waiting(ctx, member.node, awaited)
    by = maintenance_nodes.author(ctx.database, member)
    ctx.database.unit(lambda conn: maintenance_nodes.release(conn, member, MaintenanceState.FINISHED, by=by))
    return None
