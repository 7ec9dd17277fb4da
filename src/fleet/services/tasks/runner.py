"""Advances the running tasks in the leading reconciler.

A kind of task has one step function. It gets the stored task, does what is possible now without waiting, and calls
`steps.finish` at the end. It runs as soon as the task changes or a move ends, and otherwise once a second.
"""

import threading
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from itertools import cycle
from typing import Final

from fleet.ledger.records.control_plane import leases
from fleet.ledger.records.control_plane.leases import LeaderLease, LeaseLost
from fleet.ledger.records.task_state import tasks
from fleet.ledger.records.task_state.tasks import TaskActivity
from fleet.model.access.actor import is_routine
from fleet.model.tasks.task import UNSTARTED, MoveState, Task, TaskKind, TaskState
from fleet.services.base.context import Context
from fleet.services.base.view_cache import THOROUGH_SECONDS
from fleet.services.tasks import (
    broken_hosts,
    drain,
    evacuate,
    leave_network,
    leave_storage,
    maintenance,
    maintenance_wave,
    make_room,
    put_back,
    rebalance,
    relief,
    steps,
    waiting_replicas,
)
from fleet.telemetry import get_logger, logged_errors

STEPS: Final[Mapping[TaskKind, Callable[[Context, Task], object]]] = {
    TaskKind.DRAIN: drain.step,
    TaskKind.EVACUATE: evacuate.step,
    TaskKind.REBALANCE: rebalance.step,
    TaskKind.MAKE_ROOM: make_room.step,
    TaskKind.MAINTENANCE: maintenance.step,
}
# Each set of kinds has a thread. Planning a rebalance or a wave can take seconds, and must delay no evacuation.
THREADS: Final[Mapping[str, Collection[TaskKind]]] = {
    "tasks": STEPS.keys() - {TaskKind.REBALANCE, TaskKind.MAINTENANCE},
    "rebalance": {TaskKind.REBALANCE, TaskKind.MAINTENANCE},
}
BUSY_SECONDS: Final = 0.04  # bounds the gap between two moves
IDLE_SECONDS: Final = 0.25
STEP_SECONDS: Final = 1.0
OUTAGE_SECONDS: Final = 2.0

_log = get_logger(__name__)


def start(
    ctx: Context, current_lease: Callable[[], LeaderLease | None], stop: threading.Event
) -> list[threading.Thread]:
    """Advance tasks until `stop`, in separate threads, so that a long reconcile pass delays no move."""
    threads = [
        threading.Thread(target=_run, args=(ctx, kinds, current_lease, stop), name=name, daemon=True)
        for name, kinds in THREADS.items()
    ]
    for thread in threads:
        thread.start()
    return threads


def _run(
    ctx: Context, kinds: Collection[TaskKind], current_lease: Callable[[], LeaderLease | None], stop: threading.Event
) -> None:
    stepped_at: dict[TaskActivity, float] = {}
    refreshed_at = float("-inf")
    wave_advanced_at = float("-inf")
    pause = 0.0
    timers = cycle((put_back.Timer(ctx).run_if_due, relief.Timer(ctx).run_if_due, rebalance.Timer(ctx).run_if_due))
    watch = broken_hosts.Watch(ctx)
    while not stop.wait(pause):
        pause = OUTAGE_SECONDS
        lease = current_lease()
        with logged_errors(_log, "tasks.postponed", "tasks.broke"):
            running = tasks.activity(ctx.database) if lease else []
            stepped_at = {activity: at for activity, at in stepped_at.items() if ctx.elapsed() - at < STEP_SECONDS}
            own = [activity for activity in running if activity.kind in kinds]
            due = [activity for activity in own if activity not in stepped_at]
            if due and ctx.elapsed() - refreshed_at >= THOROUGH_SECONDS:
                ctx.views.refresh()  # this process has no background thread that reads new samples
                refreshed_at = ctx.elapsed()
            for activity in due:
                assert lease
                advance(ctx, lease, activity.id)
                stepped_at[activity] = ctx.elapsed()
            if lease and TaskKind.MAINTENANCE in kinds and ctx.elapsed() - wave_advanced_at >= STEP_SECONDS:
                maintenance_wave.advance(ctx)
                wave_advanced_at = ctx.elapsed()
            if lease and TaskKind.EVACUATE in kinds:
                with suppress(LeaseLost):
                    watch.run_if_due(lease)
            if lease and TaskKind.REBALANCE in kinds:
                run_if_due = next(timers)  # in turns, so that steps run between two plans
                run_if_due()
            pause = BUSY_SECONDS if due or any(activity.moving for activity in own) else IDLE_SECONDS


def advance(ctx: Context, lease: LeaderLease, task_id: str) -> None:
    """Run one step of a task. An error is only logged, so the other tasks continue and the deadline still applies."""
    errors = logged_errors(_log, "task.step_postponed", "task.step_broke", task=task_id)
    with errors:
        task = steps.get(ctx, task_id)
        if task.lease_number != lease.number:
            try:
                leases.under_lease(ctx.database, lease, tasks.take_over, task_id, lease.number)
            except LeaseLost:
                return
            task = steps.get(ctx, task_id)  # the former leader could write until now
        if task.state is not TaskState.RUNNING or task.lease_number != lease.number:
            return
        if task.overdue and task.kind is TaskKind.DRAIN:
            task = drain.allow_for_shutdowns(ctx, task)
        if task.overdue and _is_unfinished_recovery(task):
            task = tasks.renew_deadline(ctx.database, task)
        if task.overdue and task.kind is TaskKind.EVACUATE:
            task = waiting_replicas.renew_deadline(ctx, task)
        if not (task.overdue and task.having(*UNSTARTED)):  # a task whose moves have all ended can still succeed
            with errors:
                steps.withdraw_stalled(ctx, task)
                _step_of(task)(ctx, task)
        if task.overdue:
            if task.kind is TaskKind.REBALANCE and rebalance.end_at_deadline(ctx, task):
                return
            reason = "the deadline passed after {done} of {total} moves".format_map(task.progress)
            if waiting := [move for move in task.moves if move.disk_wait]:
                reason += f"; {waiting[0].name} still {waiting[0].disk_wait}"
            steps.finish(ctx, task, TaskState.FAILED, reason)


def _step_of(task: Task) -> Callable[[Context, Task], object]:
    if task.is_of_broken_host:
        return leave_storage.step if task.kind is TaskKind.EVACUATE else leave_network.step
    return put_back.step if task.is_put_back else STEPS[task.kind]


def _is_unfinished_recovery(task: Task) -> bool:
    """An outage gets one automatic evacuation. If a deadline ended it, nothing would restart its waiting guests."""
    is_automatic = task.kind is TaskKind.EVACUATE and is_routine(task.by)
    return is_automatic and bool(task.having(MoveState.MOVING, *UNSTARTED) or steps.retries(task))
