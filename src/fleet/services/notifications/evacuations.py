"""The evacuations that hold back messages, and those whose result has not been reported."""

from collections.abc import Sequence
from typing import Final, NamedTuple

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.nodes import fencings, outages, returns
from fleet.ledger.records.control_plane import summaries
from fleet.ledger.records.control_plane.summaries import Subject
from fleet.ledger.records.task_state import tasks
from fleet.model.conditions.notification import Evacuation
from fleet.model.fencing.fence_conditions import Outage
from fleet.model.fencing.fencing import Fencing, FencingState
from fleet.model.fencing.node_return import NodeReturn
from fleet.model.nodes.node import Scheduling
from fleet.model.tasks.task import Task
from fleet.services.conditions.of_recovery import REFUSALS

HOLD_SECONDS_MAX: Final = 600  # an evacuation can wait for hours
NEWS_SECONDS: Final = 86_400  # an older result is not reported


class Result(NamedTuple):
    task: Task
    fencing: Fencing | None  # None: an operator has started the evacuation
    returning: NodeReturn | None = None


class Recovery(NamedTuple):
    state: Evacuation
    results: Sequence[Result]
    ended_ids: Sequence[str]  # those of `results`, and the recent ones that were reported before
    awaited_nodes: Sequence[str] = ()  # the results of their evacuations are still to come


def read(db: Database, now: int) -> Recovery:
    recent = tasks.recent_evacuations(db, NEWS_SECONDS)
    ended_ids = [task.id for task in recent if task.finished_at is not None]
    stored = summaries.get(db, Subject.REPORTED_EVACUATIONS) if ended_ids else None
    reported = stored.body["ids"] if stored else ()
    unreported = [tasks.get(db, task_id) for task_id in ended_ids if task_id not in reported]
    # An automatic fencing gives its id to its evacuation.
    returning = {node.name: node for node in returns.under_way(db)} if unreported else {}
    results = [
        Result(task, fencings.get(db, task.id), returning.get(task.node)) for task in unreported if task is not None
    ]
    awaited_nodes = [task.node for task in recent if task.finished_at is None]
    if results:
        return Recovery(Evacuation.ENDED, results, ended_ids, awaited_nodes)
    holds = any(task.finished_at is None and now - task.created_at < HOLD_SECONDS_MAX * 1_000_000 for task in recent)
    return Recovery(Evacuation.RUNNING if holds else Evacuation.NONE, (), ended_ids, awaited_nodes)


def to_be_fenced(db: Database) -> list[str]:
    """Return the missing nodes that AUTO_EVACUATE would recover, as far as no obstacle is known yet."""
    return [outage.name for outage in outages.read(db).outages if _awaits_fencing(outage)]


def _awaits_fencing(outage: Outage) -> bool:
    if outage.scheduling is not Scheduling.ENABLED or outage.may_be_stopped or outage.is_blocked:
        return False
    refusal = REFUSALS.get(outage.refusal or "")
    if refusal is not None and not refusal.ends_soon:
        return False
    return outage.has_instances and all(fencing.state is FencingState.DONE for fencing in outage.fencings)


def without_results(recovery: Recovery) -> Recovery:
    """Treat the ended evacuations as running, so that their results go out in a later turn."""
    ended_nodes = [result.task.node for result in recovery.results]
    return Recovery(Evacuation.RUNNING, (), (), [*recovery.awaited_nodes, *ended_nodes])


def mark_reported(conn: Connection, recovery: Recovery) -> None:
    summaries.store(conn, Subject.REPORTED_EVACUATIONS, {"ids": list(recovery.ended_ids)})
