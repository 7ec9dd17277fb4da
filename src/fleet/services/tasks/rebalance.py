"""Rebalancing: plan once, then carry out the moves while the fleet stays as the plan saw it."""

from typing import Final

from fleet.ledger.records import rebalancing, tasks
from fleet.model.task import Task, TaskKind, TaskState
from fleet.placement.moves.rebalance import plan_rebalance
from fleet.services.base.context import Context
from fleet.services.tasks import planned_moves, steps

MOVES_MAX: Final = 10_000
TIMER_MOVES_MAX: Final = 20  # an unattended run stays short


def preview(ctx: Context, *, max_moves: int = MOVES_MAX, min_gain: float | None = None, by: str = "") -> Task:
    config = ctx.configuration()
    min_gain = float(config.rebalance_min_gain) if min_gain is None else min_gain
    fingerprint = rebalancing.fingerprint(ctx.database)  # first, so that a change during planning counts
    resting = rebalancing.resting(ctx.database, config.rebalance_rest_seconds)
    ctx.snapshots.refresh()
    survey = planned_moves.Survey(ctx, ctx.snapshots.peek().frame, resting)
    plan = plan_rebalance(survey.layout, min_gain_percent=min_gain, max_moves=max_moves)
    moves = survey.moves(plan.moves)
    return Task(
        kind=TaskKind.REBALANCE,
        moves=moves,
        expected_seconds=survey.expected_seconds(moves),
        details={
            "imbalance_before": plan.imbalance_before,
            "imbalance_after": plan.imbalance_after,
            "min_gain": min_gain,
            "left_out": dict(survey.left_out),
        },
        params=fingerprint,
        reason="" if moves else _no_move(min_gain),
        by=by,
    )


def step(ctx: Context, task: Task) -> None:
    all_moved = planned_moves.advance(ctx, task, lambda: rebalancing.change(ctx.database, task.id, task.params))
    if all_moved:
        steps.finish(ctx, task, TaskState.DONE, "" if task.moves else _no_move(task.details["min_gain"]))


def _no_move(min_gain: float) -> str:
    return f"no allowed move lowers the imbalance with a gain of at least {min_gain:g} %"


class Timer:
    """Starts a run when REBALANCE_INTERVAL_SECONDS have passed since the last one. An empty plan is not stored."""

    def __init__(self, ctx: Context) -> None:
        self._ctx = ctx
        self._last = float("-inf")

    def run_if_due(self) -> None:
        ctx = self._ctx
        interval = self._ctx.configuration().rebalance_interval_seconds
        if not interval or ctx.elapsed() - self._last < interval:
            return
        for latest in tasks.listing(ctx.database, 1, kind=TaskKind.REBALANCE):
            finished_at = latest.finished_at or latest.read_at
            age_seconds = (latest.read_at - finished_at) / 10**6
            if age_seconds < interval:
                self._last = ctx.elapsed() - age_seconds
                return
        self._last = ctx.elapsed()
        task = preview(ctx, max_moves=TIMER_MOVES_MAX, by="timer")
        if task.moves:
            steps.start(ctx, task)
