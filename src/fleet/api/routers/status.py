"""`/status`. Admin only."""

from dataclasses import replace
from typing import Final

from anyio import CapacityLimiter
from anyio.to_thread import run_sync
from fastapi import Request
from pydantic import Field

from fleet.api.access import needs
from fleet.api.dependencies import ContextDep
from fleet.api.routers.attention import ConditionAnswer
from fleet.api.routing import make_router
from fleet.api.schemas import ResponseModel, Timestamp
from fleet.model.access.permissions import Permission
from fleet.services.base.context import Context
from fleet.services.conditions import beside_checks
from fleet.services.monitoring import attention, expiring
from fleet.services.monitoring.status.check import Subject
from fleet.services.monitoring.status.guest_backups import GuestBackupsReader
from fleet.services.monitoring.status.report import StatusReader

router = make_router("nodes", "/status")
EXPIRIES_SHOWN_MAX: Final = 3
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


class GuestBackupsAnswer(ResponseModel):
    """The guests with disks, counted as `GET /snapshot-coverage` lists them."""

    summary: str
    uncovered: int
    overdue: int
    weaker: int
    waiting: int
    covered: int


class ExpiryAnswer(ResponseModel):
    kind: expiring.Kind = Field(description="`api_certificate`: the one that the answering API has loaded")
    host: str | None = Field(description="null for an authority")
    expires_at: Timestamp
    command: str = Field(description="Renews it, if the playbooks manage it")


class Expiries(ResponseModel):
    items: list[ExpiryAnswer]
    total: int


class StatusAnswer(ResponseModel):
    conditions: list[ConditionAnswer] = Field(description="As in `GET /attention`; they do not change the answer")
    unknown: list[attention.Unknown] = Field(description="The subjects of which there may be more conditions")
    can_lose_host: bool = Field(description="Whether all checks are `ok`")
    checks: list[StatusCheckAnswer]
    guests: GuestBackupsAnswer = Field(description="Their snapshots; this does not change the answer")
    expiring: Expiries = Field(description="Certificates and node tokens with under 30 days left")


@router.get("", operation_id="status_show")
@needs(Permission.READ_CLUSTER)
async def show_status(request: Request, ctx: ContextDep) -> StatusAnswer:
    """Show the conditions, and whether the fleet would recover by itself from the loss of any one host."""
    state = request.app.state
    return await run_sync(_answer, ctx, state.status_reader, state.guest_backups_reader, limiter=_reports)


def _answer(ctx: Context, reader: StatusReader, guest_backups: GuestBackupsReader) -> StatusAnswer:
    status = reader.read()
    expiries = status.troubles.expiring
    conditions = beside_checks.current(ctx, status)
    return StatusAnswer.of(
        status,
        conditions=conditions,
        unknown=status.troubles.unknown,
        expiring=replace(expiries, items=expiries.items[:EXPIRIES_SHOWN_MAX]),
        guests=guest_backups.read(beside_checks.of_guest_backups(conditions)),
    )
