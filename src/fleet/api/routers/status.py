"""`/status`. Admin only."""

from typing import Final

from anyio import CapacityLimiter
from anyio.to_thread import run_sync
from fastapi import Request
from pydantic import Field

from fleet.api.dependencies import AdminDep
from fleet.api.read_only import reads_only
from fleet.api.routers.attention import Expiries
from fleet.api.routing import make_router
from fleet.api.schemas import ResponseModel
from fleet.services.monitoring.status.check import Subject

router = make_router("nodes", "/status")
_reports: Final = CapacityLimiter(1)  # a separate thread, because it waits for dead hosts and for this API's /readyz


class StatusProblemAnswer(ResponseModel):
    detail: str
    next_step: str


class StatusCheckAnswer(ResponseModel):
    subject: Subject
    ok: bool
    summary: str
    problems: list[StatusProblemAnswer] = Field(description="Empty if `ok`")
    notes: list[str] = Field(description="What does not change the answer, such as replicas that would wait")


class StatusAnswer(ResponseModel):
    can_lose_host: bool = Field(description="Whether all checks are `ok`")
    checks: list[StatusCheckAnswer]
    expiring: Expiries = Field(description="As in `GET /attention`; it does not change the answer")


@router.get("", operation_id="status_show")
@reads_only
async def show_status(request: Request, caller: AdminDep) -> StatusAnswer:
    """Show whether the fleet would recover by itself from the loss of any one host, and what to do if not."""
    return StatusAnswer.of(await run_sync(request.app.state.status_reader.read, limiter=_reports))
