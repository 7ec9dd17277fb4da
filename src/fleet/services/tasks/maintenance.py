"""A maintenance: the operator's requests, and the task that begins each wave.

`maintenance_wave.py` takes the nodes of a wave from their drains to their return.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, replace
from functools import partial
from typing import Final

from fleet.ledger.checks import maintenance_progress
from fleet.ledger.db.row_by_row import chunks
from fleet.ledger.nodes import maintenance_nodes, node_names, node_registry
from fleet.ledger.nodes.node_registry import NodeView
from fleet.ledger.records import instances, operations
from fleet.ledger.records.task_state import displaced_guests, maintenance_guests, tasks
from fleet.model.access.actor import Actor
from fleet.model.errors import Conflict, NodeNotFound, NotFound
from fleet.model.expected_values import Values, require_as_expected
from fleet.model.input_errors import invalid
from fleet.model.nodes.node import WITHOUT_DRIVER
from fleet.model.scheduling.labels import selector_text
from fleet.model.tasks.maintenance import (
    IN_WAVE,
    SETTLE_SECONDS_DEFAULT,
    Maintenance,
    MaintenanceState,
    Member,
    Options,
    wave_size,
)
from fleet.model.tasks.task import Task, TaskKind, TaskState
from fleet.model.tasks.task_params import MaintenanceParams
from fleet.names import qualified
from fleet.services.base.context import Context
from fleet.services.base.similar_names import similar_nodes
from fleet.services.tasks import displaced, maintenance_siblings, maintenance_wave, put_back, steps
from fleet.services.tasks.maintenance_plan import Planner, Unmovable
from fleet.services.tasks.maintenance_siblings import Cause, Obstacle, StopCheck
from fleet.services.tasks.steps import INSTANCES_PER_READ

PLAN_AGAIN_SECONDS: Final = 15  # while no node can go; a plan reads the whole fleet
NODES_PER_READ: Final = 500


def start(
    ctx: Context,
    *,
    labels: Mapping[str, str] | None = None,
    exclude: Collection[str] = (),
    nodes_at_once: int | str = 1,
    ignore_pins: bool = False,
    stop_unmovable: bool = False,
    shutdown_seconds: int | None = None,
    settle_seconds: int = SETTLE_SECONDS_DEFAULT,
    ignore_reserve: bool = False,
    ignore_down_siblings: bool = False,
    pause_after_wave: bool = False,
    dry_run: bool = False,
    by: Actor,
) -> Maintenance:
    if shutdown_seconds is not None and not stop_unmovable:
        raise invalid("shutdown_seconds", "applies only if the maintenance may stop the guests that cannot move")
    tasks.require_none_running(ctx.database, TaskKind.MAINTENANCE)
    maintenance_nodes.require_all_returned(ctx.database)
    nodes = _selected(ctx, labels or {}, exclude)
    options = Options(
        nodes_at_once=wave_size(nodes_at_once, len(nodes)),
        ignore_pins=ignore_pins,
        stop_unmovable=stop_unmovable,
        shutdown_seconds=shutdown_seconds,
        settle_seconds=settle_seconds,
        ignore_reserve=ignore_reserve,
        ignore_down_siblings=ignore_down_siblings,
        pause_after_wave=pause_after_wave,
    )
    task = Task(kind=TaskKind.MAINTENANCE, details=options.stored(), by=by)
    planner = Planner(ctx, ignore_pins=ignore_pins, ignore_reserve=ignore_reserve)
    unmovable = _by_node(planner.unmovable(node.name for node in nodes))
    members = []
    for node in nodes:
        guests = unmovable[node.name]
        member = Member(node=node.name, unmovable=[asdict(guest) for guest in guests])
        why = "it has no worker" if node.backend in WITHOUT_DRIVER else _why_left_out(ctx, task, guests)
        members.append(replace(member, state=MaintenanceState.LEFT_OUT, why=why) if why else member)
    if dry_run:
        return _forecast(ctx, planner, task, members)
    new = replace(task, id=ctx.new_uuid(), params=MaintenanceParams(restarted=_still_settling(ctx, options)).stored())
    ctx.database.unit(lambda conn: maintenance_nodes.begin(conn, new, members))
    return latest(ctx)


def _still_settling(ctx: Context, options: Options) -> dict[str, int]:
    """An operator may give each host a maintenance of its own."""
    return {
        uuid: at_us
        for last in tasks.listing(ctx.database, 1, kind=TaskKind.MAINTENANCE)
        for uuid, at_us in MaintenanceParams.of(last.params).restarted.items()
        if options.settled_at_us(at_us) > last.read_at
    }


def latest(ctx: Context) -> Maintenance:
    for task in tasks.listing(ctx.database, 1, kind=TaskKind.MAINTENANCE):
        members = maintenance_nodes.listing(ctx.database)  # an ended task has its nodes' last states
        progress_at_us = maintenance_progress.last_at_us(ctx.database, task, members)
        idle_seconds = maintenance_progress.idle_seconds(task, progress_at_us)
        return Maintenance(task, members, warnings=_power_cuts(ctx, task, members), idle_seconds=idle_seconds)
    raise NotFound("no maintenance has been started; `fleet maintenance start --dry-run` plans one")


def _power_cuts(ctx: Context, task: Task, members: Sequence[Member]) -> list[str]:
    if not Options.of(task.details).stop_unmovable:
        return []
    drained = {member.node for member in members if member.drain_id}
    cuts = operations.power_cuts(ctx.database, task.created_at or 0, task.finished_at or task.read_at)
    stops = [stop for stop in cuts if stop.node in drained]
    names = instances.names_by_uuid(ctx.database, {stop.instance_uuid for stop in stops})
    return [
        f"{qualified(stop.namespace, names.get(stop.instance_uuid, stop.instance_uuid))} on {stop.node}: {warning}"
        for stop in stops
        for warning in stop.warnings
    ]


def done(ctx: Context, node: str, *, by: Actor) -> None:
    """Report that the work on a ready node has ended. This is safe to repeat."""
    member = _member(ctx, node)
    if member.state is MaintenanceState.READY:
        ctx.database.unit(partial(maintenance_nodes.change_state, member=member, to=MaintenanceState.RETURNING, by=by))
        if ctx.database.is_dry_run:
            return
        member = _member(ctx, node)
    if member.state is MaintenanceState.SKIPPED:
        raise Conflict(f"node {node} is not ready: it was skipped; if it is cordoned, `fleet node uncordon` opens it")
    if member.state not in {MaintenanceState.RETURNING, MaintenanceState.FINISHED}:
        raise Conflict(f"node {node} is not ready: it is {member.state}; see `fleet maintenance show`")


def skip(ctx: Context, node: str, *, by: Actor) -> None:
    """Go on without a node. This is safe to repeat."""
    for _ in MaintenanceState:  # a try fails only if the node has reached a later state
        member = _member(ctx, node)
        if member.state is MaintenanceState.FINISHED:
            raise Conflict(f"node {node} cannot be skipped, because it has finished")
        if member.state in {MaintenanceState.SKIPPED, MaintenanceState.LEFT_OUT}:
            return
        maintenance_wave.skip(ctx, member, "an operator skipped it", by)
        if ctx.database.is_dry_run:
            return


def proceed(ctx: Context, node: str, *, by: Actor) -> str:
    """Let a node go on without the guests that it waits for now, and say what that did.

    A guest that fails later holds it up again.
    """
    member = _member(ctx, node)
    task = steps.get(ctx, member.task_id)
    stuck = _stuck_returns(ctx, task)
    if stuck:  # no sibling is waived, because the operator has not yet seen which siblings are down
        with suppress(Conflict):  # it has just ended
            steps.cancel(ctx, stuck.id, by=by)
        return "the maintenance no longer waits for guests to return; `fleet rules check` lists them"
    is_left_out = member.state is MaintenanceState.LEFT_OUT
    if member.state is MaintenanceState.SKIPPED or (is_left_out and task.state is not TaskState.RUNNING):
        remedy = "start another one for it, with --ignore-down-siblings if a sibling is down"
        raise Conflict(f"the maintenance is over for node {node}; {remedy}")
    if member.state is MaintenanceState.RETURNING:
        awaited = list(maintenance_guests.nodes_by_uuid(ctx.database, node))
    elif member.state in {MaintenanceState.READY, MaintenanceState.FINISHED}:  # a repeat
        awaited = []
    else:
        if is_left_out and not (Options.of(task.details).stop_unmovable and _has_driver(ctx, node)):
            raise Conflict(f"no sibling keeps node {node} out: {member.why}")
        check = _stop_check(ctx, task, [guest.uuid for guest in instances.guests(ctx.database, node)])
        awaited = [obstacle.sibling for obstacle in check.obstacles().get(node, ())]
    if awaited or is_left_out:
        ctx.database.unit(lambda conn: maintenance_nodes.waive(conn, member, awaited, by))
    if awaited:
        names = steps.listed(sorted(instances.names_by_uuid(ctx.database, awaited).values()))
        effect = "it opens" if member.state is MaintenanceState.RETURNING else "its guests are stopped in their turn"
        return f"node {node} no longer waits for {names}: {effect} anyway"
    return f"node {node} gets another turn" if is_left_out else f"node {node} waits for no guest, so nothing changed"


def _stuck_returns(ctx: Context, task: Task) -> Task | None:
    """Return the put-back that the maintenance waits for, if a missing node holds it up."""
    if task.state is not TaskState.RUNNING or maintenance_nodes.listing(ctx.database, IN_WAVE):
        return None
    returns = tasks.running(ctx.database, TaskKind.REBALANCE)
    return returns if returns and put_back.missing_nodes(ctx, returns) else None


def _has_driver(ctx: Context, node: str) -> bool:
    view = node_registry.get(ctx.database, node)
    return view is not None and view.backend not in WITHOUT_DRIVER


def resume(ctx: Context, *, by: Actor) -> None:
    """End the pause after a wave. This is safe to repeat."""
    found = latest(ctx)
    wave = found.wave_to_resume
    if wave is not None:
        ctx.database.unit(lambda conn: maintenance_nodes.resume(conn, found.task, wave, by))


def cancel(ctx: Context, *, expected: Values | None = None, by: Actor) -> None:
    task_id = latest(ctx).task.id
    require_as_expected(expected, {"id": task_id})
    steps.cancel(ctx, task_id, by=by)
    maintenance_wave.skip_abandoned(ctx, by)


def step(ctx: Context, task: Task) -> None:
    """Begin the next wave once the last one is over, or end the task."""
    if task.overdue:
        steps.finish(ctx, task, TaskState.FAILED, "the deadline passed; start a new maintenance for the other nodes")
        return
    if maintenance_nodes.listing(ctx.database, IN_WAVE):
        return
    members = maintenance_nodes.listing(ctx.database)
    progress = Maintenance(task, members)
    if progress.wave_to_resume is not None:
        pause = "`fleet maintenance resume` goes on" if progress.is_paused else "its guests settle before the pause"
        _explain(ctx, task, f"wave {progress.wave_to_resume} has finished; {pause}")
        return
    waiting = [member for member in members if member.state is MaintenanceState.WAITING]
    if waiting and task.read_at < MaintenanceParams.of(task.params).plan_at:
        return
    returns = put_back.advance(ctx)
    if returns:
        _explain(ctx, task, _why_returns_wait(ctx, returns, next_node=(waiting or members)[0].node))
    elif not waiting:
        steps.finish(ctx, task, TaskState.DONE, _summary(ctx, members))
    else:
        _begin_wave(ctx, task, waiting, number=1 + max(member.wave or 0 for member in members))


def _explain(ctx: Context, task: Task, reason: str) -> None:
    if reason != task.reason:
        ctx.database.unit(lambda conn: tasks.set_reason(conn, task, reason))


def _why_returns_wait(ctx: Context, returns: Task, next_node: str) -> str:
    missing = put_back.missing_nodes(ctx, returns)
    if not missing:
        return f"guests return first; `fleet task cancel {returns.id}` ends the moves that it waits for"
    remedy = f"`fleet maintenance proceed {next_node}` leaves the guests where they are"
    return f"guests return first, but task {returns.id} waits for missing nodes: {steps.listed(missing)}; {remedy}"


def _begin_wave(ctx: Context, task: Task, waiting: Sequence[Member], number: int) -> None:
    db = ctx.database
    options = Options.of(task.details)
    planner = Planner(ctx, ignore_pins=options.ignore_pins, ignore_reserve=options.ignore_reserve)
    unmovable = _by_node(planner.unmovable(member.node for member in waiting))
    registered = node_names.ids(db)
    candidates = {}
    for member in waiting:
        why = _why_left_out(ctx, task, unmovable[member.node])
        if member.node not in registered:
            maintenance_wave.skip(ctx, member, "it was removed", by=task.by)
        elif why:
            db.unit(
                partial(
                    maintenance_nodes.change_state, member=member, to=MaintenanceState.LEFT_OUT, why=why, by=task.by
                )
            )
        else:
            candidates[member.node] = member
    if not candidates:
        return
    check = _stop_check(ctx, task, [guest.uuid for node in candidates for guest in unmovable[node]])
    held = check.obstacles()
    wave = planner.next_wave(list(candidates), Options.of(task.details).nodes_at_once, held, check.apart())
    if not wave.nodes and _leave_out(ctx, task, held):
        return
    wave.blocked.update({node: maintenance_siblings.why_waiting(node, found) for node, found in held.items()})
    for node, member in candidates.items():
        maintenance_wave.explain(ctx, member, wave.blocked.get(node, ""))
    if wave.nodes:
        notes = displaced.notes_for_wave(db, wave.nodes, wave.required_by)
        drains = [replace(planner.drain_of(wave, node), id=ctx.new_uuid()) for node in wave.nodes]
        with suppress(Conflict, NodeNotFound):  # an operator has just drained or removed one; the next step plans again
            db.unit(lambda conn: maintenance_nodes.begin_wave(conn, task, number, drains, notes))
    else:
        db.unit(lambda conn: tasks.set_reason(conn, task, f"no node can go: {_obstacles(wave.blocked)}"))
        settled_at = [obstacle.ends_at_us for found in held.values() for obstacle in found if obstacle.ends_at_us]
        plan_at = min([task.read_at + PLAN_AGAIN_SECONDS * 1_000_000, *settled_at])
        db.unit(lambda conn: tasks.patch_params(conn, task.id, MaintenanceParams.patch(plan_at=plan_at)))


def _stop_check(ctx: Context, task: Task, uuids: Iterable[str]) -> StopCheck:
    pages = chunks(sorted(uuids) if Options.of(task.details).stop_unmovable else [], INSTANCES_PER_READ)
    guests = (guest for page in pages for guest in instances.listing(ctx.database, None, len(page), uuids=page))
    return StopCheck(ctx, task, guests)


def _leave_out(ctx: Context, task: Task, held: Mapping[str, Sequence[Obstacle]]) -> bool:
    """Leave out the nodes whose siblings will not come back by themselves. False: there is no such node."""
    members = maintenance_nodes.listing(ctx.database)
    idle_us = task.read_at - max(member.state_at_us for member in members)
    hopeless = maintenance_siblings.hopeless(held, idle_us / 1_000_000)
    leaving = [member for member in members if member.node in hopeless and member.state is MaintenanceState.WAITING]
    for member in leaving:
        why = maintenance_siblings.why_left_out(held[member.node])
        ctx.database.unit(
            partial(maintenance_nodes.change_state, member=member, to=MaintenanceState.LEFT_OUT, why=why, by=task.by)
        )
    return bool(leaving)


def _selected(ctx: Context, labels: Mapping[str, str], exclude: Collection[str]) -> list[NodeView]:
    if unknown := sorted(set(exclude) - node_names.ids(ctx.database).keys()):
        raise NodeNotFound(f"no node is named {unknown[0]!r}", nearest=similar_nodes(ctx.database, unknown[0]))
    selected = []
    after = ""
    while page := node_registry.listing(ctx.database, NODES_PER_READ, after):
        hypervisors = [node for node in page if node.metrics.get("is_hypervisor", True)]
        selected += [node for node in hypervisors if labels.items() <= node.labels.items() and node.name not in exclude]
        after = page[-1].name
    if not selected:
        which = f" with the labels {selector_text(labels)}" if labels else ""
        raise Conflict(f"there is no hypervisor{which} to maintain; see `fleet node list`")
    return selected


def _by_node(guests: Sequence[Unmovable]) -> defaultdict[str, list[Unmovable]]:
    by_node = defaultdict(list)
    for guest in guests:
        by_node[guest.node].append(guest)
    return by_node


def _why_left_out(ctx: Context, task: Task, unmovable: Sequence[Unmovable]) -> str | None:
    active = [guest for guest in unmovable if not guest.is_off]
    if not active:
        return None
    guests = instances.listing(ctx.database, None, len(active), uuids=[guest.uuid for guest in active])
    for instance in guests:
        if instance.external:
            return f"instance {instance.name} is external, so fleet can neither move nor stop it"
    options = Options.of(task.details)
    if options.stop_unmovable or not guests:  # they may have been deleted meanwhile
        return None
    return maintenance_wave.needs_consent(guests, ignores_pins=options.ignore_pins)


def _forecast(ctx: Context, planner: Planner, task: Task, members: Sequence[Member]) -> Maintenance:
    by_node = {member.node: member for member in members}
    waiting = [member.node for member in members if member.state is MaintenanceState.WAITING]
    check = _stop_check(ctx, task, [guest["uuid"] for node in waiting for guest in by_node[node].unmovable])
    for node, obstacles in check.obstacles().items():
        if node in waiting and obstacles[0].cause is Cause.DOWN:
            why = maintenance_siblings.why_left_out(obstacles)
            by_node[node] = replace(by_node[node], state=MaintenanceState.LEFT_OUT, why=why)
            waiting.remove(node)
    waves = planner.forecast(waiting, Options.of(task.details).nodes_at_once, check.apart())
    for number, wave in enumerate(waves, 1):
        by_node |= {node: replace(by_node[node], wave=number) for node in wave.nodes}
        if not wave.nodes:
            by_node |= {node: replace(by_node[node], why=why) for node, why in wave.blocked.items()}
            task = replace(task, reason=f"these nodes cannot go: {_obstacles(wave.blocked)}")
    return Maintenance(task, list(by_node.values()), sum(len(wave.destinations) for wave in waves))


def _obstacles(blocked: Mapping[str, str]) -> str:
    return steps.listed([f"{node} ({why})" for node, why in blocked.items()])


def _member(ctx: Context, node: str) -> Member:
    member = maintenance_nodes.get(ctx.database, node)
    if member is None:
        raise NotFound(f"node {node} is not part of a maintenance; see `fleet maintenance show`")
    return member


def _summary(ctx: Context, members: Sequence[Member]) -> str:
    finished = [member for member in members if member.state is MaintenanceState.FINISHED]
    parts = [f"{len(finished)} of {len(members)} nodes finished"]
    for state in (MaintenanceState.LEFT_OUT, MaintenanceState.SKIPPED):
        names = [member.node for member in members if member.state is state]
        if names:
            parts.append(f"{state.replace('_', ' ')}: {steps.listed(names)}")
    away = [guest.instance.name for guest in displaced.find(ctx.database, displaced_guests.notes(ctx.database))]
    if away:
        parts.append(f"not put back: {steps.listed(away)} (see `fleet rules check`)")
    return "; ".join([*parts, "`fleet rebalance` shows the moves that even out the nodes"])
