"""Putting back the guests that a maintenance has displaced (`displaced.py`).

They return before the next wave, which would otherwise fill their node. The moves are a task of their own, so that they
can follow a cancel too. It is stored as a rebalance, and a drain's code plans and starts its moves.

| a guest's return                    | the guest                                    |
|-------------------------------------|----------------------------------------------|
| finds no destination                | holds up no wave; the timer plans again      |
| is refused when it should start     | is skipped; it joins at most TASKS_MAX tasks |
| keeps failing, or is cancelled      | stays, until an operator moves it            |
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final

from fleet.ledger.nodes import drains, maintenance_nodes, node_names, node_registry
from fleet.ledger.records.task_state import displaced_guests, rebalancing, tasks
from fleet.ledger.records.task_state.displaced_guests import Note
from fleet.model.access.actor import MAINTENANCE, UNKNOWN
from fleet.model.errors import Conflict
from fleet.model.nodes.node import NodeState
from fleet.model.tasks.maintenance import IN_WAVE, MaintenanceState
from fleet.model.tasks.task import PARALLEL, Move, MoveState, Task, TaskKind, TaskState
from fleet.model.tasks.task_params import DrainDetails, RebalanceDetails, RebalanceParams, WaveMoveDetails
from fleet.services.base.context import Context
from fleet.services.operations.moves.forecast import Forecast
from fleet.services.tasks import companion_moves, displaced, drain, restart_plan, steps
from fleet.services.tasks.displaced import Displaced

TASKS_MAX: Final = 3
CHECK_SECONDS: Final = 10
PLANNING_SHARE_MAX: Final = 0.05  # of the time, while guests cannot return


def advance(ctx: Context) -> Task | None:
    """Start the returns that are possible now. Return their task, or the rebalance that they wait for."""
    db = ctx.database
    notes = displaced_guests.notes(db)
    if not notes:
        return None
    in_wave = maintenance_nodes.listing(db, IN_WAVE)
    if any(member.state is MaintenanceState.DRAINING for member in in_wave):  # their drains count on the room
        return None
    moving = rebalancing.busy(db)  # read first, to see the result of a migration that has just ended
    guests = displaced.find(db, notes)
    displaced_guests.forget(db, notes.keys() - moving - {guest.instance.uuid for guest in guests})
    running = tasks.running(db, TaskKind.REBALANCE)
    if running:
        return running if guests or running.is_put_back else None
    closed = {member.node for member in in_wave}
    given_up = _given_up(ctx, notes)
    guests = [guest for guest in guests if guest.instance.uuid not in given_up]
    guests = [guest for guest in guests if closed.isdisjoint({guest.note.node, guest.instance.node})]
    moves = _plan(ctx, guests) if guests else []
    if not moves:
        return None
    task = Task(
        id=ctx.new_uuid(),
        kind=TaskKind.REBALANCE,
        moves=tuple(replace(move, position=position) for position, move in enumerate(moves)),
        details=RebalanceDetails(put_back=True).stored(),
        params=RebalanceParams(max_moves=0).stored(),
        by=MAINTENANCE,
    )
    with suppress(Conflict):  # an operator has just started a rebalance
        db.unit(lambda conn: displaced_guests.begin_return(conn, task, notes))
    return tasks.running(db, TaskKind.REBALANCE)


def missing_nodes(ctx: Context, task: Task) -> list[str]:
    """Return the missing nodes that hold up a put-back. An operator's own rebalance has none."""
    if not task.is_put_back:
        return []
    names = {name for move in task.having(MoveState.MOVING) for name in (move.source, move.destination) if name}
    nodes = node_registry.named(ctx.database, sorted(names)) if names else []
    return sorted(node.name for node in nodes if node.state is NodeState.MISSING)


def step(ctx: Context, task: Task) -> None:
    changed = [replace(move, state=MoveState.SKIPPED) for move in task.having(MoveState.WAITING)]
    changed += [replace(move, state=MoveState.PLANNED) for move in steps.retries(task)]
    if changed:
        steps.save(ctx, task, *changed)
    elif task.having(MoveState.PLANNED, MoveState.MOVING):
        _start_moves(ctx, task)
    elif failed := task.having(MoveState.FAILED, MoveState.CANCELLED):
        names = steps.listed([move.name for move in failed])
        steps.finish(ctx, task, TaskState.FAILED, f"these instances did not return: {names}")
    else:
        steps.finish(ctx, task, TaskState.DONE)


def _start_moves(ctx: Context, task: Task) -> None:
    by_route = defaultdict(list)
    for move in task.moves:
        planned_node = WaveMoveDetails.of(move.details).planned
        assert planned_node is not None
        by_route[move.source, planned_node].append(move)
    for (source, destination), moves in by_route.items():
        part = _as_drain(replace(task, moves=tuple(moves)), source, [destination])
        planned = part.having(MoveState.PLANNED)
        if not planned:
            continue
        node = node_registry.get(ctx.database, source)
        residents = {guest.uuid: guest for guest in drains.residents(ctx.database, node.node_id)} if node else {}
        gone = [move for move in planned if move.instance_uuid not in residents]
        if node is None or gone:
            why = "it was deleted or moved meanwhile"
            steps.save(ctx, task, *(replace(move, state=MoveState.SKIPPED, why=why) for move in gone))
        else:
            drain.start_moves(ctx, part, node, residents)


def _as_drain(task: Task, source: str, destinations: Sequence[str]) -> Task:
    details = DrainDetails(destinations=destinations, any=False, parallel=PARALLEL)
    return replace(task, node=source, details=details.stored())


def _given_up(ctx: Context, notes: Mapping[str, Note]) -> set[str]:
    given_up = {uuid for uuid, note in notes.items() if len(note.task_ids) >= TASKS_MAX}
    for task_id in {note.task_ids[-1] for note in notes.values() if note.task_ids}:
        task = tasks.get(ctx.database, task_id)
        tried = {uuid for uuid, note in notes.items() if task_id in note.task_ids}
        retriable = {move.instance_uuid for move in task.having(MoveState.SKIPPED, MoveState.DONE)} if task else set()
        given_up |= tried - retriable
    return given_up


def _plan(ctx: Context, guests: Sequence[Displaced]) -> list[Move]:
    """Pinned guests come first, because they have no other place."""
    ctx.views.refresh()
    forecast = Forecast(ctx)
    nodes = sorted(node_names.ids(ctx.database).keys() - restart_plan.needed_nodes(ctx))
    moves = []
    moved: dict[str, str] = {}
    for guest in sorted(guests, key=lambda guest: not guest.instance.pin):
        if guest.instance.uuid in moved:
            continue
        for destinations in _choices(guest, nodes, moved):
            foreseen = _foresee(ctx, forecast, guest, destinations)
            for move in foreseen:
                if move.instance_uuid not in moved:
                    moved[move.instance_uuid] = move.destination or ""
                    moves.append(replace(move, details=WaveMoveDetails(planned=move.destination).stored()))
            if foreseen:
                break
    return moves


def _choices(guest: Displaced, nodes: Sequence[str], moved: Mapping[str, str]) -> Iterator[list[str]]:
    """Yield the sets of nodes that would help, its former node first."""
    if guest.instance.pin:
        better = [node for node in nodes if node == guest.instance.pin]
    elif guest.is_required:
        better = [node for node in nodes if node == guest.note.node]
    else:
        siblings_on = guest.siblings_by_node(moved)
        beside = siblings_on[guest.instance.node or ""]
        better = [node for node in nodes if siblings_on[node] < beside] if beside > guest.note.siblings else []
    if guest.note.node in better:
        better.remove(guest.note.node)
        yield [guest.note.node]
    if better:
        yield better


def _foresee(ctx: Context, forecast: Forecast, guest: Displaced, destinations: Sequence[str]) -> list[Move]:
    """Return the guest's move, or also those of its companions if it cannot go alone. Empty: it cannot go."""
    uuid = guest.instance.uuid
    node = node_registry.get(ctx.database, guest.instance.node or "")
    residents = {resident.uuid: resident for resident in drains.residents(ctx.database, node.node_id)} if node else {}
    if node is None or uuid not in residents:
        return []
    task = _as_drain(Task(kind=TaskKind.DRAIN, by=UNKNOWN), node.name, destinations)
    # As in a wave, no operator has seen a preview, so a move with a warning waits.
    moves = [
        replace(move, details=WaveMoveDetails(planned=None).stored())
        for move in steps.new_moves(task, residents.values())
    ]
    (own,) = (move for move in moves if move.instance_uuid == uuid)
    (alone,) = drain.foresee(ctx, task, Forecast(ctx), node, residents, own)
    unit: Move | companion_moves.Companions = own
    if alone.state is not MoveState.PLANNED:
        (unit,) = companion_moves.units(ctx, replace(task, moves=tuple(moves)), [own])
        if unit is own or len(destinations) > 1:  # `step` keeps companions together only on one route
            return []
    foreseen = drain.foresee(ctx, task, forecast, node, residents, unit)
    planned = [move for move in foreseen if move.state is MoveState.PLANNED]
    return planned if any(move.instance_uuid == uuid for move in planned) else []


class Timer:
    """Puts guests back whose node returns, or gets room, after their wave or after the end of the maintenance."""

    def __init__(self, ctx: Context) -> None:
        self._ctx = ctx
        self._due_at = float("-inf")

    def run_if_due(self) -> None:
        began = self._ctx.elapsed()
        if began < self._due_at:
            return
        self._due_at = began + CHECK_SECONDS
        advance(self._ctx)
        self._due_at = max(self._due_at, began + (self._ctx.elapsed() - began) / PLANNING_SHARE_MAX)
