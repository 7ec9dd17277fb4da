"""Relieving nodes under pressure: a rebalance with another plan, which `rebalance.step` carries out.

A run has one plan. An automatic one moves one guest of each node, and leaves the rest to the next run.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Final

from fleet.ledger.nodes import loads
from fleet.ledger.records import events, rebalancing, tasks
from fleet.model.task import Task, TaskKind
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


def preview(ctx: Context, *, max_moves: int, rounds: int | None = None, by: str = "") -> Task:
    """`rounds` limits the moves of each node."""
    fingerprint = rebalancing.fingerprint(ctx.database)
    ctx.views.refresh()
    frame = ctx.views.peek().frame
    survey = planned_moves.Survey(ctx, frame, _resting(ctx))
    plan = planner(ctx, survey.layout, planned_moves.readings(ctx, frame)).plan(
        max_moves=max_moves, rounds=rounds or max_moves
    )
    moves = survey.moves(plan.moves)
    unrelieved = [
        {"node": node, "reason": obstacle.code, "detail": _in_words(survey, node, obstacle)}
        for node, obstacle in sorted(plan.obstacles.items())
    ]
    reason = ""
    if not moves:
        reason = "no move helps now" if unrelieved else "no node is under pressure"
    # compat(0.2.0): its reconciler sees an ordinary rebalance. With this minimum gain, it skips every move.
    details = {"relieve": True, "unrelieved": unrelieved, "left_out": dict(survey.left_out), "min_gain": 100}
    pauses = max(Counter(move.source for move in moves).values(), default=1) - 1  # between the guests of one node
    return Task(
        kind=TaskKind.REBALANCE,
        moves=moves,
        expected_seconds=survey.expected_seconds(moves) + pauses * SETTLE_SECONDS,
        details=details,
        params={**fingerprint, "max_moves": 0, "reason": reason},  # no moves are left for a further plan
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


def _in_words(survey: planned_moves.Survey, node: str, obstacle: Obstacle) -> str:
    if obstacle is not Obstacle.MUST_STAY:
        return str(obstacle.value)
    uuids = [resident.record.uuid for resident in survey.layout.residents if resident.record.node == node]
    reasons = Counter(survey.staying[uuid] for uuid in uuids if uuid in survey.staying)
    counts = ", ".join(f"{count} {reason}" for reason, count in reasons.most_common())
    return f"{obstacle.value} ({counts}); migrate or stop one yourself"


def _goes_first(task: Task) -> bool:
    """Only one rebalance runs at a time, and a task that makes room relies on its plan."""
    return task.kind in {TaskKind.REBALANCE, TaskKind.MAKE_ROOM} or not task.only_waits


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
        is_needed = loads.any_under_pressure(ctx.database, config.node_metrics_max_age_seconds)
        if not is_needed or any(map(_goes_first, tasks.all_running(ctx.database))):
            return
        task = preview(ctx, max_moves=AUTOMATIC_MOVES_MAX, rounds=1, by=planned_moves.TIMER)
        if task.moves:
            steps.start(ctx, task)
        else:
            self._due_at = max(self._due_at, began + (ctx.elapsed() - began) / PLANNING_SHARE_MAX)
        for entry in task.details["unrelieved"]:
            if entry["reason"] not in PASSING:
                self._record_once(**entry)

    def _record_once(self, node: str, reason: str, detail: str) -> None:
        """Record each cause once in a period of pressure, also across restarts."""
        db = self._ctx.database
        for event in events.listing(db, "node", node):
            if event.message == loads.PRESSURE_BEGAN:
                break
            if event.message == NOT_RELIEVED and event.payload["reason"] == reason:
                return
        payload = {"reason": reason, "detail": detail}
        db.unit(lambda conn: events.record(conn, "node", node, NOT_RELIEVED, payload, "warning"))
