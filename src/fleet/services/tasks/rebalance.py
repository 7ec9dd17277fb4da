"""Rebalancing: carry out a plan while others keep changing the fleet, and plan again when it is used up.

| what happens to a move                                    | the move | the run                              |
|-----------------------------------------------------------|----------|--------------------------------------|
| it no longer helps, would break a rule, or is refused     | skipped  | continues                            |
| it is no repair, and may strand a guest (`SURVIVE=node`)  | skipped  | continues                            |
| its migration is cancelled, or its instance deleted       | skipped  | continues                            |
| its migration fails                                       | failed   | continues, and ends as failed        |
| it is the last of its plan, and no migration is under way |          | plans again, until a plan is empty   |

Every run ends: it has at most `PLANS_MAX` plans, and begins at most one migration for each instance.
"""

from collections.abc import Collection, Iterable
from dataclasses import asdict, replace
from typing import Final

from fleet.ledger.records import instances
from fleet.ledger.records.task_state import rebalancing, tasks
from fleet.model.access.actor import TIMER, Actor
from fleet.model.lifecycle import InstanceState
from fleet.model.tasks.task import UNSTARTED, Move, MoveState, Task, TaskKind, TaskState
from fleet.model.tasks.task_params import BalanceDetails, PlannedMoveDetails, RebalanceDetails, RebalanceParams
from fleet.placement.moves.layout import PlannedMove
from fleet.placement.moves.loads import Loads
from fleet.placement.moves.rebalance import Strands, plan_rebalance
from fleet.services.base.context import Context
from fleet.services.scheduling import survival_proof
from fleet.services.tasks import planned_moves, rebalance_check, steps

MOVES_MAX: Final = 10_000
TIMER_MOVES_MAX: Final = 20  # an unattended run stays short
PLANS_MAX: Final = 5  # a busy fleet always has one more move to offer
FAILURES_MAX: Final = 3


def preview(
    ctx: Context,
    *,
    max_moves: int = MOVES_MAX,
    min_gain: float | None = None,
    by: Actor,
    moved: Collection[str] = (),
) -> Task:
    """`moved` are the uuids of instances that stay, even if REBALANCE_REST_SECONDS is 0."""
    config = ctx.configuration()
    min_gain = float(config.rebalance_min_gain) if min_gain is None else min_gain
    resting = rebalancing.resting(ctx.database, config.rebalance_rest_seconds).union(moved)
    ctx.views.refresh()
    frame = ctx.views.peek().frame
    placed = planned_moves.PlacedInstances(ctx, frame, resting)
    readings = planned_moves.readings(ctx, frame)
    strands = _stranding_check(ctx) if config.survive == "node" else None
    plan = plan_rebalance(
        placed.layout, min_gain_percent=min_gain, max_moves=max_moves, readings=readings, strands=strands
    )
    moves = placed.moves(plan.moves)
    return Task(
        kind=TaskKind.REBALANCE,
        moves=moves,
        expected_seconds=placed.expected_seconds(moves),
        details=BalanceDetails(
            imbalance_before=plan.before.imbalance,
            imbalance_after=plan.after.imbalance,
            cpu_spread_before=plan.before.cpu_spread,
            cpu_spread_after=plan.after.cpu_spread,
            memory_spread_before=plan.before.memory_spread,
            memory_spread_after=plan.after.memory_spread,
            broken_before=plan.broken_before,
            broken_after=plan.broken_after,
            min_gain=min_gain,
            left_out=dict(placed.left_out),
        ).stored(),
        params=RebalanceParams(max_moves=max_moves).stored(),
        reason="" if moves else _no_move(min_gain),
        by=by,
    )


def _stranding_check(ctx: Context) -> Strands:
    """Once the time for proofs is over, the plan takes every move. Each is proven when it starts."""
    began = ctx.elapsed()
    advising = replace(ctx, guest_cache=ctx.advice_guest_cache)  # no admission waits for a plan

    def strands(moves: Iterable[PlannedMove]) -> bool:
        is_unproven = survival_proof.may_strand(advising, moves, began)
        return is_unproven and ctx.elapsed() < began + survival_proof.PLANNING_SECONDS

    return strands


def step(ctx: Context, task: Task) -> None:
    ended = task.having(MoveState.FAILED, MoveState.CANCELLED)
    overtaken = [replace(move, state=MoveState.SKIPPED) for move in ended if not _is_fault(ctx, move)]
    if overtaken:
        if steps.save(ctx, task, *overtaken):
            step(ctx, replace(task, moves=_with(task.moves, overtaken)))
        return
    may_continue = len(ended) < FAILURES_MAX
    if may_continue and task.having(*UNSTARTED):
        _start_moves(ctx, task)
        return
    if task.having(MoveState.MOVING) or (may_continue and _plan_again(ctx, task)):
        return
    why_empty = RebalanceParams.of(task.params).reason or _no_move(RebalanceDetails.of(task.details).min_gain)
    _finish(ctx, task, "" if task.moves else why_empty)


def end_at_deadline(ctx: Context, task: Task) -> bool:
    """End a run that has finished its first plan. The others exist only because the fleet has changed."""
    if RebalanceDetails.of(task.details).plans == 1:
        return False
    _finish(ctx, task, "the deadline passed after the first plan was finished")
    return True


def _is_fault(ctx: Context, move: Move) -> bool:
    """Whether a move has ended without success for another reason than somebody's request."""
    if move.state is MoveState.CANCELLED or move.operation_id is None:
        return False
    instance = instances.get(ctx.database, move.instance_uuid)
    return instance is not None and instance.state not in {InstanceState.DELETING, InstanceState.DELETED}


def _with(moves: Collection[Move], changed: Collection[Move]) -> tuple[Move, ...]:
    by_position = {move.position: move for move in changed}
    return tuple(by_position.get(move.position, move) for move in moves)


def _start_moves(ctx: Context, task: Task) -> None:
    """Start moves in their order, and skip those that the fleet has outgrown."""
    under_way = task.having(MoveState.MOVING)
    for position, move in enumerate(task.having(*UNSTARTED)[: steps.TRIES_PER_STEP]):
        busy_nodes = {node for other in under_way for node in (other.source, other.destination)}
        if move.retry_at > task.read_at or not planned_moves.can_join(move, busy_nodes):
            return
        if position == 0:
            ctx.views.refresh()
        objection = rebalance_check.objection(ctx, task, move, under_way)
        if objection is None:
            if not planned_moves.start(ctx, task, move, given_up=MoveState.SKIPPED):
                return
            under_way.append(move)
        elif objection.awaits_figures:
            steps.save(ctx, task, replace(move, retry_at=task.read_at + planned_moves.RETRY_SECONDS * 10**6))
            return
        elif objection.may_pass and under_way:
            return
        else:
            steps.save(ctx, task, replace(planned_moves.unrefused(move), state=MoveState.SKIPPED, why=objection.why))


def _plan_again(ctx: Context, task: Task) -> bool:
    """Add the moves that the fleet needs now. False: there are none, or the run has reached a limit."""
    details = RebalanceDetails.of(task.details)
    moved = [move.instance_uuid for move in task.moves if move.operation_id]
    max_moves = RebalanceParams.of(task.params).max_moves
    if not task.moves or task.overdue or details.plans >= PLANS_MAX or len(moved) >= max_moves:
        return False
    plan = preview(ctx, max_moves=max_moves - len(moved), min_gain=details.min_gain, moved=moved, by=task.by)
    if not plan.moves:
        return False
    number = details.plans + 1
    moves = []
    for move in plan.moves:
        numbered = replace(PlannedMoveDetails.of(move.details), plan=number)
        moves.append(replace(move, position=len(task.moves) + move.position, details=numbered.stored()))
    steps.save(ctx, task, *moves, details=replace(details, plans=number))
    return True


def _finish(ctx: Context, task: Task, reason: str) -> None:
    ctx.views.refresh()
    under_way = [move.instance_uuid for move in task.having(MoveState.MOVING)]
    layout = planned_moves.PlacedInstances(ctx, ctx.views.peek().frame, only=under_way).layout
    steps.save(ctx, task, details=replace(RebalanceDetails.of(task.details), reached=asdict(Loads(layout).balance())))
    failed = [move for move in task.having(MoveState.FAILED) if _is_fault(ctx, move)]
    if failed:
        steps.finish(ctx, task, TaskState.FAILED, f"instance {failed[0].name} did not move: {failed[0].why}")
    else:
        steps.finish(ctx, task, TaskState.DONE, reason)


def _no_move(min_gain: float) -> str:
    if not min_gain:
        return "no allowed move evens out the use of vCPUs and memory"
    return f"no allowed move lowers the imbalance with a gain of at least {min_gain:g} %"


class Timer:
    """Starts a run when REBALANCE_INTERVAL_SECONDS have passed since the last one. An empty plan is not stored."""

    def __init__(self, ctx: Context) -> None:
        self._ctx = ctx
        self._last = float("-inf")

    def _must_yield(self) -> bool:
        """To any task, except an evacuation that only waits: a replica can keep that one open for weeks."""
        db = self._ctx.database
        if any(activity.kind is not TaskKind.EVACUATE for activity in tasks.activity(db)):
            return True
        return not all(evacuation.only_waits for evacuation in tasks.all_running(db, TaskKind.EVACUATE))

    def run_if_due(self) -> None:
        ctx = self._ctx
        interval = self._ctx.configuration().rebalance_interval_seconds
        if not interval or ctx.elapsed() - self._last < interval or self._must_yield():
            return
        age_seconds = rebalancing.seconds_since_last_run(ctx.database)
        if age_seconds is not None and age_seconds < interval:
            self._last = ctx.elapsed() - age_seconds
            return
        self._last = ctx.elapsed()
        if rebalancing.is_paused(ctx.database):
            return
        task = preview(ctx, max_moves=TIMER_MOVES_MAX, by=TIMER)
        if task.moves:
            steps.start(ctx, task)
