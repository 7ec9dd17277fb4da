"""Relieving nodes under pressure: a rebalance with another plan, which `rebalance.step` carries out.

A run has one plan. An automatic one moves one guest of each node, and leaves the rest to the next run.

The ledger allows one running task for each kind and node. So beside a rebalance of the whole fleet that only waits, an
automatic run relieves a single node, and is stored as a task of that node.
"""

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from typing import Final

from fleet.ledger.nodes import loads
from fleet.ledger.records import events
from fleet.ledger.records.task_state import rebalancing, tasks
from fleet.model.access.actor import FLEET, TIMER, Actor
from fleet.model.tasks.task import UNSTARTED, MoveState, Task, TaskKind
from fleet.model.tasks.task_params import RebalanceParams, ReliefDetails, Unrelieved
from fleet.placement.moves.cpu_demand import Reading
from fleet.placement.moves.layout import Layout, PlannedMove
from fleet.placement.moves.relief import (
    AUTOMATIC_MOVES_MAX,
    CHECK_SECONDS,
    REMEMBERED_SECONDS,
    SETTLE_SECONDS,
    Obstacle,
    ReliefPlanner,
    rest_seconds,
)
from fleet.services.base.context import Context
from fleet.services.scheduling import survival_proof
from fleet.services.tasks import planned_moves, steps

NOT_RELIEVED: Final = "node pressure not relieved"
PASSING: Final = {Obstacle.SETTLING.code, Obstacle.EASING.code}
PLANNING_SHARE_MAX: Final = 0.05  # of the time, while a pressure lasts that no move can end


def planner(ctx: Context, layout: Layout, readings: Mapping[str, Reading]) -> ReliefPlanner:
    began = ctx.elapsed()

    def strands(moves: Sequence[PlannedMove]) -> bool:
        return survival_proof.may_strand(ctx, moves, began)

    return ReliefPlanner(layout, readings, strands)


def preview(
    ctx: Context, *, max_moves: int, rounds: int | None = None, by: Actor, without: Collection[str] = ()
) -> Task:
    """`rounds` limits the moves of each node. The nodes in `without` neither give up nor get a guest."""
    ctx.views.refresh()
    frame = ctx.views.peek().frame
    placed = planned_moves.PlacedInstances(ctx, frame, _resting(ctx))
    plan = planner(ctx, placed.layout, planned_moves.readings(ctx, frame)).plan(
        max_moves=max_moves, rounds=rounds or max_moves, without=without
    )
    moves = placed.moves(plan.moves)
    unrelieved = [
        Unrelieved(node=node, reason=obstacle.code, detail=_in_words(placed, node, obstacle))
        for node, obstacle in sorted(plan.obstacles.items())
    ]
    reason = ""
    if not moves:
        reason = "no move helps now" if unrelieved else "no node is under pressure"
    details = ReliefDetails(unrelieved=unrelieved, left_out=dict(placed.left_out))
    pauses = max(Counter(move.source for move in moves).values(), default=1) - 1  # between the guests of one node
    return Task(
        kind=TaskKind.REBALANCE,
        moves=moves,
        expected_seconds=placed.expected_seconds(moves) + pauses * SETTLE_SECONDS,
        details=details.stored(),
        params=RebalanceParams(max_moves=0, reason=reason).stored(),  # no moves are left for a further plan
        reason=reason,
        by=by,
    )


def _resting(ctx: Context) -> set[str]:
    first_seconds = ctx.configuration().rebalance_rest_seconds
    resting = rebalancing.resting(ctx.database, first_seconds)
    for uuid, moves, age_seconds in rebalancing.relieved(ctx.database, REMEMBERED_SECONDS):
        if age_seconds < rest_seconds(moves, first_seconds):
            resting.add(uuid)
    return resting


def _in_words(placed: planned_moves.PlacedInstances, node: str, obstacle: Obstacle) -> str:
    if obstacle is not Obstacle.MUST_STAY:
        return str(obstacle.value)
    uuids = [resident.record.uuid for resident in placed.layout.residents if resident.record.node == node]
    reasons = Counter(placed.staying[uuid] for uuid in uuids if uuid in placed.staying)
    counts = ", ".join(f"{count} {reason}" for reason, count in reasons.most_common())
    return f"{obstacle.value} ({counts}); migrate or stop one yourself"


def _claimed_nodes(task: Task) -> set[str]:
    """Return the nodes that a waiting task is relieving already, or that its plan to make room relies on."""
    unfinished = task.having(MoveState.MOVING, *UNSTARTED)
    if task.kind is TaskKind.MAKE_ROOM:
        return {node for move in unfinished for node in (move.source, move.destination) if node}
    if task.is_relief:
        return {task.node} if task.node else {move.source for move in unfinished}
    return set()


def _automatic_run(ctx: Context, waiting: Sequence[Task]) -> Task:
    claimed = {node for task in waiting for node in _claimed_nodes(task)}
    is_beside_rebalance = any(task.kind is TaskKind.REBALANCE and not task.node for task in waiting)
    max_moves = 1 if is_beside_rebalance else AUTOMATIC_MOVES_MAX
    run = preview(ctx, max_moves=max_moves, rounds=1, by=TIMER, without=claimed)
    if is_beside_rebalance and run.moves:
        return replace(run, node=run.moves[0].source)
    return run


class Timer:
    """With RELIEVE_PRESSURE, starts a run if a move helps. It reads no instance while no node is under pressure."""

    def __init__(self, ctx: Context) -> None:
        self._ctx = ctx
        self._due_at = float("-inf")

    def run_if_due(self) -> None:
        ctx = self._ctx
        began = ctx.elapsed()
        config = ctx.configuration()
        if not config.relieve_pressure or began < self._due_at:
            return
        self._due_at = began + CHECK_SECONDS
        if not loads.any_under_pressure(ctx.database, config.node_metrics_max_age_seconds):
            return
        running = tasks.all_running(ctx.database)
        if not all(other.only_waits for other in running):
            return
        task = _automatic_run(ctx, running)
        if task.moves:
            steps.start(ctx, task)
        else:
            self._due_at = max(self._due_at, began + (ctx.elapsed() - began) / PLANNING_SHARE_MAX)
        for entry in ReliefDetails.of(task.details).unrelieved:
            if entry.reason not in PASSING:
                self._record_once(entry.node, entry.reason, entry.detail)

    def _record_once(self, node: str, reason: str, detail: str) -> None:
        """Record each cause once in a period of pressure, also across restarts."""
        db = self._ctx.database
        for event in events.listing(db, "node", node):
            if event.message == loads.PRESSURE_BEGAN:
                break
            if event.message == NOT_RELIEVED and event.payload["reason"] == reason:
                return
        payload = {"reason": reason, "detail": detail}
        db.unit(lambda conn: events.record(conn, "node", node, NOT_RELIEVED, payload, "warning", by=FLEET))
