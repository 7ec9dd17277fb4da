"""`/tasks`: drains, evacuations and rebalancing runs. Admin only."""

from typing import Annotated, Any, Final

from pydantic import BaseModel, Field
from starlette.responses import Response

from fleet.api.access import needs
from fleet.api.dependencies import CallerDep, ContextDep
from fleet.api.dry_run import takes_dry_run
from fleet.api.id_paths import IdPath, resolve_id
from fleet.api.paging import Page, PagingQuery
from fleet.api.problems import errors
from fleet.api.routing import make_router
from fleet.api.schemas import NullIfEmpty, NullIfRoutine, ResponseModel, Timestamp, source
from fleet.ledger.records.task_state import tasks
from fleet.model.access.permissions import Permission
from fleet.model.request import Name
from fleet.model.tasks.task import DEADLINE_SECONDS_MAX, Move, MoveState, Task, TaskKind, TaskState
from fleet.services.tasks import steps

router = make_router("tasks", "/tasks")
DeadlineSeconds = Annotated[
    int | None,
    Field(
        ge=1,
        le=DEADLINE_SECONDS_MAX,
        description="No move starts after this time. Default: 2 hours, and longer while a copy advances",
    ),
]


class MoveAnswer(ResponseModel, extra="allow", serialize_by_alias=True):
    instance: str = source("instance_uuid")
    name: str
    namespace: str
    origin: str = Field(validation_alias="source", serialization_alias="from")
    to: str | None = source("destination")
    state: MoveState
    why: NullIfEmpty
    operation_id: str | None
    throttle_percent: int = Field(description="By how much its migration slows the guest's vCPUs now")


class Progress(BaseModel):
    total: int
    done: int
    moving: int
    waiting: int
    failed: int = Field(description="includes cancelled moves")
    skipped: int = Field(description="moves that a rebalance has dropped, because the fleet has changed")


class TaskAnswer(ResponseModel, extra="allow"):
    """A task, or a preview of one. Each kind adds its own fields."""

    id: NullIfEmpty = Field(description="null in a preview")
    kind: TaskKind
    node: NullIfEmpty
    state: TaskState
    reason: NullIfEmpty
    by: NullIfRoutine
    created_at: Timestamp | None
    deadline_at: Timestamp | None
    finished_at: Timestamp | None
    expected_seconds: int | None
    progress: Progress
    moves: list[MoveAnswer]


START_RESPONSES: Final[dict[int | str, Any]] = {
    200: {"model": TaskAnswer, "description": "A preview"},
    **errors(404, 409),
}


def move_answer(move: Move) -> MoveAnswer:
    answer = MoveAnswer.of(move, why=move.disk_wait or move.why).model_copy(update=move.details)
    return answer.model_copy(update={"waits_for": move.waits_for}) if move.disk_wait else answer


def task_answer(task: Task) -> TaskAnswer:
    return TaskAnswer.of(task, moves=list(map(move_answer, task.moves))).model_copy(update=task.details)


def start_answer(task: Task, response: Response) -> TaskAnswer:
    """Answer 202 for a started task and 200 for a preview."""
    response.status_code = 202 if task.id else 200
    if task.id:
        response.headers["Location"] = f"/tasks/{task.id}"
    return task_answer(task)


@router.get("", operation_id="task_list")
@needs(Permission.READ_CLUSTER)
def list_tasks(
    ctx: ContextDep,
    paging: PagingQuery,
    state: TaskState | None = None,
    kind: TaskKind | None = None,
    node: Name | None = None,
) -> Page[TaskAnswer]:
    """List tasks, newest first."""
    found = tasks.listing(ctx.database, paging.limit + 1, state=state, kind=kind, node=node, before=paging.position())
    return paging.page(found, task_answer, lambda task: f"{task.created_at}.{task.id}")


@router.get("/{uuid}", operation_id="task_show", responses=errors(404))
@needs(Permission.READ_CLUSTER)
def show_task(ctx: ContextDep, uuid: IdPath) -> TaskAnswer:
    """Show a task with its moves."""
    return task_answer(steps.get(ctx, resolve_id(ctx, "task", uuid)))


@router.post("/{uuid}/cancel", operation_id="task_cancel", responses=errors(404, 409))
@needs(Permission.MANAGE_CLUSTER)
@takes_dry_run
def cancel_task(ctx: ContextDep, caller: CallerDep, uuid: IdPath) -> TaskAnswer:
    """End a task and cancel its migrations. Instances that have moved stay on their new nodes."""
    return task_answer(steps.cancel(ctx, resolve_id(ctx, "task", uuid), by=caller.by))
