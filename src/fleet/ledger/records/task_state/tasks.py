"""Stored tasks and their moves.

The leading reconciler writes its lease number into a task, and each later change must match that number and the state
`running`. So neither a former leader nor a cancelled task can start a move. A started move takes its outcome from its
operation when it is read, so workers know nothing about tasks.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from sqlalchemy import Connection
from sqlalchemy.exc import IntegrityError

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Batch, Record, Source, Sql, each, from_row, to_json
from fleet.ledger.nodes import surveys
from fleet.ledger.records import events
from fleet.model.access.actor import ACTOR_CHARACTERS_MAX, Actor
from fleet.model.base.stored_form import StoredForm
from fleet.model.errors import Conflict
from fleet.model.operations.progress import ProgressReport
from fleet.model.tasks.task import DEADLINE_SECONDS, UNSTARTED, Move, MoveState, Task, TaskKind, TaskState
from fleet.model.tasks.task_params import EvacuationDetails, MakeRoomParams

TEXT_MAX = 2000
RUNNING_READ_MAX = 1000
IS_OF_BROKEN_HOST = f"JSON_EXTRACT(t.details, '{EvacuationDetails.path('broken_host')}') IS NOT NULL"  # the task `t`

_FIXED = ("task_id", "position", "instance_uuid", "name", "namespace")
_CHANGING = ("source", "destination", "state", "why", "operation_id", "attempts", "retry_at", "details")
_SELECT = "SELECT t.*, t.started_by AS `by`, {now} AS read_at FROM tasks t"
GET = Sql(f"{_SELECT} WHERE id = :id")
LIST = Sql(f"""
    {_SELECT} WHERE 1 = 1 [AND state = :state] [AND kind = :kind] [AND node = :node]
        [AND (created_at < :at OR (created_at = :at AND id < :id))]
    ORDER BY created_at DESC, id DESC LIMIT :limit
""")
MOVES = Sql("""
    SELECT m.*, o.state AS outcome, o.error, o.waits_for, o.progress, o.finished_at,
        o.cancel_requested_at IS NOT NULL AS was_cancel_requested
    FROM task_moves m LEFT JOIN operations o ON m.state = 'moving' AND o.uuid = m.operation_id
    WHERE m.task_id IN :ids ORDER BY m.position
""")
ACTIVITY = Sql("""
    SELECT id, kind, node, lease_number, updated_at, (
        SELECT COUNT(*) FROM task_moves m JOIN operations o ON o.uuid = m.operation_id
        WHERE m.task_id = t.id AND m.state = 'moving' AND o.finished_at IS NULL) AS moving
    FROM tasks t WHERE state = 'running' ORDER BY created_at
""")
RECENT_EVACUATIONS = Sql("""
    SELECT id, node, created_at, finished_at FROM tasks
    WHERE kind = 'evacuate' AND created_at > {now} - :age_us ORDER BY created_at, id
""")
ENDED_BEFORE_COPY = Sql("""
    SELECT DISTINCT t.id
    FROM operations o JOIN task_moves m ON m.operation_id = o.uuid JOIN tasks t ON t.id = m.task_id
    WHERE o.state IN ('pending', 'running') AND o.kind IN ('migrate', 'evacuate')
        AND o.step IN ('', 'receive', 'prepare', 'cancel') AND t.state <> 'running'
""")
INSERT = Sql("""
    INSERT INTO tasks (id, kind, node, state, active, reason, started_by, expected_seconds, details, params,
        created_at, updated_at, deadline_at)
    VALUES (:id, :kind, :node, 'running', 1, '', :by, :expected_seconds, :details, :params,
        {now}, {now}, {now} + :deadline_seconds * 1000000)
""")
SAVE_MOVE = Sql(f"""
    INSERT INTO task_moves ({each("#", _FIXED + _CHANGING)}) VALUES ({each(":#", _FIXED + _CHANGING)})
    {{or_update}} {each("# = :#", _CHANGING)}
""")
TAKE_OVER = Sql("UPDATE tasks SET lease_number = :number WHERE id = :id")
CHANGE = Sql("""
    UPDATE tasks SET [params = :params,] [details = :details,] updated_at = {now}
    WHERE id = :id AND state = 'running' AND lease_number = :lease_number
""")
PATCH_PARAMS = Sql("UPDATE tasks SET params = {merge_patch}(params, :patch), updated_at = {now} WHERE id = :id")
SET_DEADLINE = Sql("""
    UPDATE tasks SET deadline_at = {greatest}(deadline_at, :deadline_at), params = :params, updated_at = {now}
    WHERE id = :id AND state = 'running' AND lease_number = :lease_number
""")
SET_REASON = Sql("""
    UPDATE tasks SET reason = :reason WHERE id = :id AND state = 'running' AND lease_number = :lease_number
""")
END_WAIT = Sql("""
    UPDATE instances SET wait_deadline_at = {now}, wait_reason = :reason WHERE uuid = :id AND node_id IS NULL
""")
FINISH = Sql("""
    UPDATE tasks SET state = :state, active = NULL, reason = :reason, updated_at = {now}, finished_at = {now}
    WHERE id = :id AND state = 'running' [AND lease_number = :lease_number]
""")


@dataclass(frozen=True, slots=True)
class TaskChange:
    """New or changed moves of a task. The plan is outdated if the task has ended or another reconciler leads."""

    task: Task
    moves: Sequence[Move] = ()
    params: StoredForm | None = None
    details: StoredForm | None = None


@dataclass(frozen=True, slots=True)
class TaskActivity:
    """A cheap summary of a running task. It changes when the task is written or one of its moves ends."""

    id: str
    kind: TaskKind
    lease_number: int
    updated_at: int
    moving: int


@dataclass(frozen=True, slots=True)
class TaskTimes:
    id: str
    node: str
    created_at: int
    finished_at: int | None


def insert(conn: Connection, task: Task, deadline_seconds: int) -> Task:
    """Store a preview that has an id. Raise Conflict if a task of its kind is running for its node."""
    if stored := get(conn, task.id):  # the reply to an earlier COMMIT was lost
        return stored
    may_be_on = task.is_blocked_only or task.is_of_broken_host
    if task.kind is TaskKind.EVACUATE and not may_be_on:
        surveys.mark_fenced(conn, task.node)
    columns = {"details": to_json(task.details), "params": to_json(task.params)}
    try:
        INSERT.run(conn, vars(task), **columns, by=task.by[:ACTOR_CHARACTERS_MAX], deadline_seconds=deadline_seconds)
    except IntegrityError:
        require_none_running(conn, task.kind, task.node)
        raise Conflict(f"another {task.kind} task ran at the same time; try again") from None
    batch = Batch(conn)
    _save(batch, task, task.moves)
    batch.send()
    _record(conn, task, "task started", "info", task.by, moves=len(task.moves), deadline_seconds=deadline_seconds)
    return _load(conn, GET, id=task.id)[0]


def require_none_running(source: Source, kind: TaskKind, node: str = "") -> None:
    if other := running(source, kind, node):
        where = f" for node {node}" if node else ""
        remedy = "wait for it or cancel it"
        if other.is_recovery:
            remedy = "it is fleet's automatic recovery, so wait for its result, or cancel it if it is stuck"
        raise Conflict(f"{kind} task {other.id} is already running{where}; {remedy}", task=other.id)


def change(batch: Batch, wanted: TaskChange) -> None:
    """Add the statements. The first one must match."""
    params = None if wanted.params is None else to_json(wanted.params.stored())
    details = None if wanted.details is None else to_json(wanted.details.stored())
    CHANGE.into(batch, vars(wanted.task), params=params, details=details)
    _save(batch, wanted.task, wanted.moves)


def save_moves(conn: Connection, task: Task, moves: Sequence[Move]) -> bool:
    """False: the task has ended, or another reconciler leads."""
    if not CHANGE.run(conn, vars(task), params=None, details=None).rowcount:
        return False
    batch = Batch(conn)
    _save(batch, task, moves)
    batch.send()
    return True


def set_reason(conn: Connection, task: Task, reason: str) -> bool:
    """Say what a running task waits for. False: it has ended, or another reconciler leads."""
    return bool(SET_REASON.run(conn, vars(task), reason=reason[:TEXT_MAX]).rowcount)


def patch_params(conn: Connection, task_id: str, patch: Mapping[str, Any]) -> None:
    """Apply a JSON merge patch, so that several writers can share the parameters. The task may have ended."""
    PATCH_PARAMS.run(conn, id=task_id, patch=to_json(patch))


def save_deadline(conn: Connection, task: Task) -> None:
    """Store the deadline together with the parameters, which say how far it has grown."""
    SET_DEADLINE.run(conn, vars(task), params=to_json(task.params))


def renew_deadline(db: Database, task: Task) -> Task:
    """Let the default deadline begin again."""
    renewed = replace(task, deadline_at=task.read_at + DEADLINE_SECONDS * 1_000_000)
    db.unit(lambda conn: save_deadline(conn, renewed))
    return renewed


def take_over(conn: Connection, task_id: str, lease_number: int) -> None:
    TAKE_OVER.run(conn, id=task_id, number=lease_number)


def finish(conn: Connection, task: Task, state: TaskState, reason: str, ended_by: Actor | None = None) -> bool:
    """End a task and its unstarted moves. Without `ended_by` it ends by itself, and its lease number must match."""
    lease_number = task.lease_number if ended_by is None else None
    if not FINISH.run(conn, id=task.id, state=state, reason=reason[:TEXT_MAX], lease_number=lease_number).rowcount:
        return False
    (task,) = _load(conn, GET, id=task.id)
    if task.kind is TaskKind.MAKE_ROOM and not MakeRoomParams.of(task.params).wait_seconds:
        # The instance waited only for the task.
        END_WAIT.run(conn, id=task.id, reason=f"the task that was to make room ended as {state}")
    left = MoveState.FAILED if state is TaskState.FAILED else MoveState.CANCELLED
    moves = [
        replace(move, state=left, why=move.why or "the task ended first") if move.state in UNSTARTED else move
        for move in task.moves
    ]
    batch = Batch(conn)
    _save(batch, task, moves)  # all of them, because retention may delete their operations first
    batch.send()
    level = "warning" if state is TaskState.FAILED else "info"
    progress = replace(task, moves=tuple(moves)).progress
    _record(
        conn, task, "task ended", level, ended_by or task.by, state=str(state), reason=task.reason, progress=progress
    )
    return True


def get(source: Source, task_id: str) -> Task | None:
    return next(iter(_load(source, GET, id=task_id)), None)


def running(source: Source, kind: TaskKind, node: str = "") -> Task | None:
    return next(iter(listing(source, 1, state=TaskState.RUNNING, kind=kind, node=node)), None)


def all_running(source: Source, kind: TaskKind | None = None) -> list[Task]:
    return listing(source, RUNNING_READ_MAX, state=TaskState.RUNNING, kind=kind)


def activity(db: Database) -> list[TaskActivity]:
    return ACTIVITY.load(TaskActivity, db)


def recent_evacuations(db: Database, seconds: int) -> list[TaskTimes]:
    return RECENT_EVACUATIONS.load(TaskTimes, db, age_us=seconds * 1_000_000)


def ended_before_copy(db: Database) -> list[str]:
    """Return the ids of ended tasks with a move that its destination still has to prepare."""
    return [row["id"] for row in ENDED_BEFORE_COPY.all(db)]


def listing(
    source: Source,
    limit: int,
    *,
    state: TaskState | None = None,
    kind: TaskKind | None = None,
    node: str | None = None,
    before: tuple[int, str] | None = None,
) -> list[Task]:
    """Return tasks, newest first. `before` is the `(created_at, id)` of the last one seen."""
    at, task_id = before or (None, None)
    return _load(source, LIST, state=state, kind=kind, node=node, at=at, id=task_id, limit=limit)


def _load(source: Source, statement: Sql, **values: Any) -> list[Task]:
    rows = statement.all(source, **values)
    moves = defaultdict(list)
    for row in MOVES.all(source, ids=[row["id"] for row in rows]) if rows else ():
        moves[row["task_id"]].append(_move(row))
    return [from_row(Task, row, moves=tuple(moves[row["id"]])) for row in rows]


def _move(row: Record) -> Move:
    if row["finished_at"] is None:
        disk_wait = row["error"] if row["waits_for"] else None
        throttle_percent = ProgressReport.parse(row["progress"]).throttle_percent if row["progress"] else 0
        return from_row(Move, row, disk_wait=disk_wait or "", throttle_percent=throttle_percent)
    state = MoveState(row["outcome"])
    why = row["why"] if state is MoveState.DONE else row["error"] or str(state)
    return from_row(Move, row, state=state, why=why)


def _save(batch: Batch, task: Task, moves: Sequence[Move]) -> None:
    for move in moves:
        SAVE_MOVE.into(batch, vars(move), task_id=task.id, why=move.why[:TEXT_MAX], details=to_json(move.details))


def _record(conn: Connection, task: Task, message: str, level: str, by: Actor, **payload: Any) -> None:
    subject = ("node", task.node) if task.node else ("cluster", "cluster")
    events.record(conn, *subject, message, {"task": task.id, "kind": str(task.kind), **payload}, level, by=by)
