"""`/rebalance`, and the moves that a refusal suggests. Admin only."""

from typing import Any, Final

from pydantic import Field
from starlette.responses import Response

from fleet.api.access import needs
from fleet.api.dependencies import CallerDep, ContextDep
from fleet.api.routers.tasks import START_RESPONSES, DeadlineSeconds, TaskAnswer, move_answer, start_answer
from fleet.api.routing import make_router
from fleet.ledger.records.task_state import tasks
from fleet.model.access.permissions import Permission
from fleet.model.body_problems import StrictModel
from fleet.model.errors import InvalidRequest
from fleet.model.request import InstanceRequest
from fleet.model.tasks.task import TaskKind
from fleet.model.tasks.task_params import MakeRoomDetails
from fleet.services.base.context import Context
from fleet.services.tasks import make_room, relief, steps
from fleet.services.tasks.rebalance import MOVES_MAX, preview

router = make_router("tasks", "/rebalance")


class RebalanceBody(StrictModel):
    dry_run: bool = Field(False, description="Only return the plan")
    max_moves: int = Field(MOVES_MAX, ge=1, le=MOVES_MAX)
    min_gain: float | None = Field(
        None, ge=0, le=100, description="In percent; 0 is no minimum; default: REBALANCE_MIN_GAIN"
    )
    relieve: bool = Field(False, description="Only move instances away from nodes under pressure")
    deadline_seconds: DeadlineSeconds = None


DEFAULTS: Final = RebalanceBody()


def room_answer(ctx: Context, namespace: str, request: InstanceRequest, *, quick: bool = True) -> dict[str, Any]:
    """Return the field `make_room` of a refusal, if moves can help."""
    if not (task := make_room.preview(ctx, namespace, request, quick=quick)).moves:
        return {}
    moves = [move_answer(move).model_dump(mode="json") for move in task.moves]
    minimal = MakeRoomDetails.of(task.details).minimal
    return {"make_room": {"moves": moves, "expected_seconds": task.expected_seconds, "minimal": minimal}}


@router.post("", operation_id="cluster_rebalance", status_code=202, responses=START_RESPONSES)
@needs(Permission.MANAGE_CLUSTER, has_preview=True)
def rebalance(ctx: ContextDep, caller: CallerDep, response: Response, body: RebalanceBody = DEFAULTS) -> TaskAnswer:
    """Repair broken rules, then move instances from fuller nodes to emptier ones. Only one run is allowed at a time.

    The task adds `imbalance_before`, `cpu_spread_before` and `memory_spread_before` as fractions, and `broken_before`,
    the number of instances with a broken constraint. The same names with `_after` are what the first plan expects.
    It also adds `min_gain`, the number of `plans`, and `left_out`, which counts the instances that must stay by reason.
    At its end, `reached` has the measured `imbalance`, `cpu_spread` and `memory_spread`. A move that `repairs` a
    constraint names the instance that has it, and a move that was added later names its `plan`.

    With `relieve`, the task has no figures of the balance. It adds `relieve`, and `unrelieved`, which has the `node`,
    the `reason` and its `detail` for each node that the plan leaves under pressure.
    """
    if body.relieve and body.min_gain is not None:
        raise InvalidRequest("min_gain does not apply with relieve; leave it out")
    if not body.dry_run:
        tasks.require_none_running(ctx.database, TaskKind.REBALANCE)
    if body.relieve:
        task = relief.preview(ctx, max_moves=body.max_moves, by=caller.by)
    else:
        task = preview(ctx, max_moves=body.max_moves, min_gain=body.min_gain, by=caller.by)
    return start_answer(task if body.dry_run else steps.start(ctx, task, body.deadline_seconds), response)
