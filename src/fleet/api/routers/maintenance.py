"""`/maintenance`: emptying nodes in waves, for an operator's tool. Admin only."""

import re
from typing import Final

from pydantic import BaseModel, Field, field_validator
from starlette.responses import Response

from fleet.api.access import needs
from fleet.api.dependencies import CallerDep, ContextDep
from fleet.api.dry_run import takes_dry_run
from fleet.api.expected_body import NOTHING_EXPECTED, ExpectedBody
from fleet.api.problems import errors
from fleet.api.routing import make_router
from fleet.api.schemas import NullIfEmpty, ResponseModel, Timestamp
from fleet.model.access.permissions import Permission
from fleet.model.body_problems import StrictModel
from fleet.model.request import Name, ShutdownSeconds
from fleet.model.scheduling.labels import parse_labels
from fleet.model.tasks.maintenance import (
    SETTLE_SECONDS_DEFAULT,
    SETTLE_SECONDS_MAX,
    Maintenance,
    MaintenanceState,
    Options,
)
from fleet.model.tasks.task import TaskState
from fleet.services.tasks import maintenance

router = make_router("tasks", "/maintenance")


class MaintenanceBody(StrictModel):
    labels: dict[str, str] = Field({}, description="Take only the nodes with all these labels")
    exclude: list[Name] = Field([], description="Do not take these nodes")
    nodes_at_once: int | str = Field(1, description="The largest wave: a number, or a percentage such as `10%`")
    ignore_pins: bool = Field(False, description="Move pinned instances away and back")
    stop_unmovable: bool = Field(False, description="Stop the guests that cannot move, and start them again")
    shutdown_seconds: ShutdownSeconds | None = Field(None, description="Overrides the timeouts of the stopped guests")
    settle_seconds: int = Field(
        SETTLE_SECONDS_DEFAULT,
        ge=0,
        le=SETTLE_SECONDS_MAX,
        description="How long a restarted guest runs before a sibling is stopped",
    )
    ignore_reserve: bool = Field(False, description="Go below the failure reserve of SURVIVE=node")
    ignore_down_siblings: bool = Field(False, description="Stop a guest even if a sibling is down for another cause")
    pause_after_wave: bool = Field(False, description="Wait for `resume` after each wave, as for a health check")
    dry_run: bool = Field(False, description="Only return the plan")

    @field_validator("nodes_at_once", mode="before")
    @classmethod
    def _number_or_percentage(cls, value: object) -> int | str:
        text = str(value)
        if not re.fullmatch(r"[1-9][0-9]{0,5}|[1-9][0-9]?%|100%", text):
            raise ValueError("must be a number from 1 to 999999, or a whole percentage from 1% to 100%")
        return text if text.endswith("%") else int(text)


class UnmovableAnswer(BaseModel):
    uuid: str
    name: str
    namespace: str
    why: str
    is_off: bool = Field(description="it is stopped already, and does not keep its node out")


class MaintenanceNodeAnswer(ResponseModel):
    node: str
    state: MaintenanceState
    wave: int | None
    why: NullIfEmpty = Field(description="what it waits for, or why it was left out or skipped")
    drain_id: str | None = Field(description="the task that empties it")
    unmovable: list[UnmovableAnswer] = Field(description="its guests that could not move at the start")


class MaintenanceAnswer(ResponseModel):
    id: NullIfEmpty = Field(description="of its task; null in a preview")
    state: TaskState
    reason: NullIfEmpty
    by: NullIfEmpty
    created_at: Timestamp | None
    finished_at: Timestamp | None
    nodes_at_once: int
    ignore_pins: bool
    stop_unmovable: bool
    shutdown_seconds: int | None = Field(None, description="null: each guest has its own timeout")
    settle_seconds: int
    ignore_reserve: bool
    ignore_down_siblings: bool
    pause_after_wave: bool
    paused: bool = Field(description="a wave has finished and settled, and `resume` is awaited")
    expected_moves: int | None = Field(description="only in a preview")
    nodes: list[MaintenanceNodeAnswer]
    warnings: list[str] = Field(
        description="names each panicked guest whose stop cut the power; `proceed` adds its effect"
    )
    idle_seconds: int = Field(description="since its last progress, less the settle time")


DEFAULTS: Final = MaintenanceBody()


def _answer(found: Maintenance) -> MaintenanceAnswer:
    nodes = [MaintenanceNodeAnswer.of(member) for member in found.members]
    return MaintenanceAnswer.of(
        found.task,
        nodes=nodes,
        paused=found.is_paused,
        idle_seconds=found.idle_seconds,
        expected_moves=found.expected_moves,
        warnings=list(found.warnings),
        **Options.of(found.task.details).by_name(),
    )


@router.post(
    "",
    operation_id="maintenance_start",
    status_code=202,
    responses={200: {"model": MaintenanceAnswer, "description": "A preview"}, **errors(404, 409)},
)
@needs(Permission.MANAGE_CLUSTER, has_preview=True)
def start_maintenance(
    ctx: ContextDep, caller: CallerDep, response: Response, body: MaintenanceBody = DEFAULTS
) -> MaintenanceAnswer:
    """Empty the hypervisors in waves. Only one maintenance is allowed at a time."""
    options = body.model_dump() | {"labels": parse_labels(body.labels)}
    response.status_code = 200 if body.dry_run else 202
    return _answer(maintenance.start(ctx, **options, by=caller.by))


@router.get("", operation_id="maintenance_show", responses=errors(404))
@needs(Permission.READ_CLUSTER)
def show_maintenance(ctx: ContextDep) -> MaintenanceAnswer:
    """Show the latest maintenance, even if it has ended."""
    return _answer(maintenance.latest(ctx))


@router.post("/cancel", operation_id="maintenance_cancel", responses=errors(404, 409))
@needs(Permission.MANAGE_CLUSTER)
@takes_dry_run
def cancel_maintenance(ctx: ContextDep, caller: CallerDep, body: ExpectedBody = NOTHING_EXPECTED) -> MaintenanceAnswer:
    """End the maintenance and its drains. Ready nodes stay cordoned until they are reported as done.

    `expected` may have its `id`.
    """
    maintenance.cancel(ctx, expected=body.expected, by=caller.by)
    return _answer(maintenance.latest(ctx))


@router.post("/nodes/{name}/done", operation_id="maintenance_done", responses=errors(404, 409))
@needs(Permission.MANAGE_CLUSTER)
@takes_dry_run
def report_done(ctx: ContextDep, caller: CallerDep, name: Name) -> MaintenanceAnswer:
    """Report that the work on a ready node has ended. It opens once it answers and its stopped guests run."""
    maintenance.done(ctx, name, by=caller.by)
    return _answer(maintenance.latest(ctx))


@router.post("/nodes/{name}/skip", operation_id="maintenance_skip", responses=errors(404, 409))
@needs(Permission.MANAGE_CLUSTER)
@takes_dry_run
def skip_node(ctx: ContextDep, caller: CallerDep, name: Name) -> MaintenanceAnswer:
    """Go on without a node. One that has been ready stays cordoned."""
    maintenance.skip(ctx, name, by=caller.by)
    return _answer(maintenance.latest(ctx))


@router.post("/nodes/{name}/proceed", operation_id="maintenance_proceed", responses=errors(404, 409))
@needs(Permission.MANAGE_CLUSTER)
@takes_dry_run
def proceed_with_node(ctx: ContextDep, caller: CallerDep, name: Name) -> MaintenanceAnswer:
    """Let a node go on without the siblings or the stopped guests that it waits for now."""
    effect = maintenance.proceed(ctx, name, by=caller.by)
    answer = _answer(maintenance.latest(ctx))
    answer.warnings.append(effect)
    return answer


@router.post("/resume", operation_id="maintenance_resume", responses=errors(404))
@needs(Permission.MANAGE_CLUSTER)
@takes_dry_run
def resume_maintenance(ctx: ContextDep, caller: CallerDep) -> MaintenanceAnswer:
    """End the pause after a wave. This is safe to repeat."""
    maintenance.resume(ctx, by=caller.by)
    return _answer(maintenance.latest(ctx))
