"""`/decisions`: stored placement decisions."""

from typing import Literal

from anyio.to_thread import run_sync
from fastapi import Request
from pydantic import Field
from starlette.responses import Response

from fleet.api.access import needs
from fleet.api.dependencies import CallerDep, ContextDep, InstanceQuery
from fleet.api.id_paths import IdPath, resolve_id
from fleet.api.paging import Page, PagingQuery
from fleet.api.problems import errors
from fleet.api.routers.events import RenderedEvent
from fleet.api.routers.placements import DecisionAnswer
from fleet.api.routing import make_router
from fleet.api.schemas import Anything, ResponseModel, Timestamp, json_response
from fleet.api.throttles import CpuThrottle
from fleet.ledger.records.history.decisions import DecisionRow, listing
from fleet.model.access.permissions import Permission
from fleet.services.access.authentication import Caller
from fleet.services.base.context import Context
from fleet.services.explaining import decisions, timeline

router = make_router("decisions", "/decisions")
Outcome = Literal["placed", "refused"]


class DecisionLine(ResponseModel):
    id: str
    instance_uuid: str | None
    instance_name: str | None = Field(description="Its current name, or else the one in the request")
    namespace: str
    reason: str
    outcome: Outcome
    code: str
    node: str | None
    summary: str
    created_at: Timestamp


def _visible(ctx: Context, caller: Caller, uuid: IdPath) -> DecisionRow:
    return decisions.get(ctx, resolve_id(ctx, "decision", uuid, caller.reach), caller.scope)


@router.get("", operation_id="decision_list")
@needs(Permission.READ_NAMESPACE)
def list_decisions(
    ctx: ContextDep, caller: CallerDep, paging: PagingQuery, instance: InstanceQuery, outcome: Outcome | None = None
) -> Page[DecisionLine]:
    """List decisions, newest first."""
    limit = paging.limit + 1
    cursor = paging.position()
    rows = listing(ctx.database, limit=limit, namespace=caller.scope, instance=instance, outcome=outcome, cursor=cursor)
    names = decisions.instance_names(ctx.database, rows)
    return paging.page(
        rows,
        lambda row: DecisionLine.of(row, instance_name=names.get(row.id)),
        lambda row: f"{row.created_at}.{row.id}",
    )


@router.get("/{uuid}", operation_id="decision_show", response_model=DecisionAnswer, responses=errors(404))
@needs(Permission.READ_NAMESPACE)
async def show_decision(request: Request, ctx: ContextDep, caller: CallerDep, uuid: IdPath) -> Response:
    """Show a decision: stages, reasons, ranking, seed and admission attempts."""
    row = await run_sync(_visible, ctx, caller, uuid)

    def respond() -> Response:
        details = {"seed": row.seed, "version": row.version, "request": row.request, "walk": row.walk}
        line = DecisionLine.of(row, instance_name=decisions.instance_names(ctx.database, [row]).get(row.id))
        return json_response({**line.model_dump(), **details, "record": decisions.record(ctx, row)})

    config = await run_sync(ctx.configuration)
    if row.outcome == "refused" and config.survive == "node":  # the proofs of its remedies can take seconds
        throttle: CpuThrottle = request.app.state.explain_throttle
        return await throttle.run(caller.namespace, respond)
    return await run_sync(respond)


@router.get("/{uuid}/events", operation_id="decision_events", responses=errors(404))
@needs(Permission.READ_NAMESPACE)
def decision_events(ctx: ContextDep, caller: CallerDep, uuid: IdPath) -> Page[RenderedEvent]:
    """List a decision's schedule events on one page, oldest first."""
    row = _visible(ctx, caller, uuid)
    events = enumerate(timeline.of_decision(ctx, row).events, start=1)
    items = [RenderedEvent.of(event, part=part, at=row.created_at) for part, event in events]
    return Page(items=items, next_cursor=None)


@router.get("/{uuid}/inputs", operation_id="decision_inputs", response_model=Anything, responses=errors(404))
@needs(Permission.READ_CLUSTER)
def decision_inputs(ctx: ContextDep, caller: CallerDep, uuid: IdPath) -> Response:
    """Export a decision's cluster view, request and seed for `fleet decide`. Admin only."""
    return json_response(decisions.saved_inputs(ctx.database, _visible(ctx, caller, uuid)))
