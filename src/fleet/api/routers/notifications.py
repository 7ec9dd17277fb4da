"""`/notifications`. Admin only."""

from fastapi import Request
from pydantic import Field

from fleet.api.access import needs
from fleet.api.dependencies import CallerDep, ContextDep
from fleet.api.dry_run import takes_dry_run
from fleet.api.problems import errors
from fleet.api.routing import make_router
from fleet.api.schemas import ResponseModel, Timestamp
from fleet.model.access.permissions import Permission
from fleet.model.body_problems import StrictModel
from fleet.model.conditions.condition import MUTE_SECONDS_MAX
from fleet.model.expected_values import Expected
from fleet.services.conditions import listing
from fleet.services.monitoring import expiring
from fleet.services.notifications import target_tests

router = make_router("nodes", "/notifications")


class MuteBody(StrictModel):
    condition: str = Field(min_length=1, max_length=255, description="Its id, as in `GET /attention`")
    seconds: int = Field(ge=0, le=MUTE_SECONDS_MAX, description="0 ends the mute")
    expected: Expected = Field(default_factory=dict)


class MuteAnswer(ResponseModel):
    condition: str
    muted_until: Timestamp | None


class TargetResultAnswer(ResponseModel):
    host: str
    target: str | None = Field(
        description="Such as `json-1` or `mailto-1/2`; null if the error concerns the host or its file"
    )
    error: str | None = Field(description="Null: the target has accepted the message")


class NotificationTestAnswer(ResponseModel):
    id: str
    waiting_for: list[str] = Field(description="The hosts that may still answer; empty after a minute at most")
    results: list[TargetResultAnswer]


@router.post("/tests", operation_id="notification_test_start", status_code=202, responses=errors(409))
@needs(Permission.MANAGE_CLUSTER)
def start_test(ctx: ContextDep, caller: CallerDep) -> NotificationTestAnswer:
    """Let each control host send a message to each of its targets."""
    return NotificationTestAnswer.of(target_tests.start(ctx.database, ctx.new_uuid(), by=caller.by))


@router.get("/tests/{test_id}", operation_id="notification_test_show", responses=errors(404))
@needs(Permission.MANAGE_CLUSTER)
def show_test(ctx: ContextDep, test_id: str) -> NotificationTestAnswer:
    """Show what the targets have answered so far."""
    return NotificationTestAnswer.of(target_tests.read(ctx.database, test_id))


@router.post("/mute", operation_id="notification_mute", responses=errors(404, 409))
@needs(Permission.MANAGE_CLUSTER)
@takes_dry_run
def mute_condition(request: Request, ctx: ContextDep, caller: CallerDep, body: MuteBody) -> MuteAnswer:
    """Send no message about a condition for a while. It stays listed. `expected` may have its `muted_until`."""
    served = expiring.of_api(ctx.settings.node_name, request.app.state.certificate_expiry())
    muted_until = listing.mute(ctx.database, body.condition, body.seconds, caller.by, served, expected=body.expected)
    return MuteAnswer.of(body, muted_until=muted_until)
