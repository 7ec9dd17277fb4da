"""`/admin/backtests`: the cluster's past requests under other settings or nodes. Admin only."""

from typing import Any

from pydantic import BaseModel, Field
from starlette.responses import Response

from fleet.api.access import needs
from fleet.api.dependencies import CallerDep, ContextDep
from fleet.api.dry_run import takes_dry_run
from fleet.api.id_paths import IdPath, resolve_id
from fleet.api.problems import errors
from fleet.api.routing import make_router
from fleet.api.schemas import ResponseModel, Timestamp
from fleet.ledger.records.history import backtests
from fleet.ledger.records.history.backtests import BacktestState
from fleet.model.access.permissions import Permission
from fleet.model.scheduling.backtest import BacktestRequest
from fleet.services.backtest import jobs

router = make_router("backtests", "/admin/backtests")


class BacktestOutcomes(BaseModel):
    placed: int
    refused: int
    refused_percent: float
    refused_by_code: dict[str, int]


class BacktestVariant(BacktestOutcomes):
    name: str
    strategy: str
    nodes: int
    difference_points: float = Field(description="`refused_percent` minus that of the current settings")
    newly_placed: int = Field(description="requests that the current settings refuse")
    newly_refused: int = Field(description="requests that the current settings place")
    existing_without_node: int = Field(description="older instances whose node is gone, and that fit on no other")
    mean_use_percent: dict[str, float | None] = Field(description="of the limits; null if there is none")
    peak_use_percent: dict[str, float | None]
    peak_nodes_in_use: int


class IgnoredFeature(BaseModel):
    feature: str
    count: int
    effect: str


class BacktestReport(BaseModel):
    starts_at: Timestamp = Field(description="the time of the first request")
    ends_at: Timestamp
    requests: int
    existing_instances: int = Field(description="instances from before the window, and adopted ones")
    recorded: BacktestOutcomes = Field(description="what the cluster really answered")
    variants: list[BacktestVariant] = Field(description="the first has the current settings")
    ignored: list[IgnoredFeature]
    notes: list[str]


class BacktestAnswer(ResponseModel):
    id: str
    state: BacktestState
    progress_percent: int
    started_by: str
    created_at: Timestamp
    request: dict[str, Any]
    error: str | None
    report: BacktestReport | None


class BacktestList(BaseModel):
    items: list[BacktestAnswer]


@router.post("", operation_id="backtest_start", status_code=202, response_model=BacktestAnswer, responses=errors(409))
@needs(Permission.MANAGE_CLUSTER)
@takes_dry_run
def start_backtest(
    ctx: ContextDep, caller: CallerDep, body: BacktestRequest, response: Response
) -> BacktestAnswer | Response:
    """Start to place the past requests again in a model. Poll until `state` is not `running`. One runs at a time."""
    if ctx.database.is_dry_run:
        jobs.admit(ctx, caller, body)
        return Response()
    backtest = jobs.start(ctx, caller, body)
    response.headers["Location"] = f"/admin/backtests/{backtest.id}"
    return BacktestAnswer.of(backtest)


@router.get("", operation_id="backtest_list")
@needs(Permission.READ_CLUSTER)
def list_backtests(ctx: ContextDep) -> BacktestList:
    """List the back-tests, newest first. The last 20 are kept."""
    return BacktestList(items=[BacktestAnswer.of(backtest) for backtest in backtests.newest(ctx.database)])


@router.get("/{uuid}", operation_id="backtest_show", responses=errors(404))
@needs(Permission.READ_CLUSTER)
def show_backtest(ctx: ContextDep, uuid: IdPath) -> BacktestAnswer:
    """Show the progress of a back-test, or its report."""
    return BacktestAnswer.of(jobs.get(ctx.database, resolve_id(ctx, "backtest", uuid)))


@router.post("/{uuid}/cancel", operation_id="backtest_cancel", responses=errors(404))
@needs(Permission.MANAGE_CLUSTER)
def cancel_backtest(ctx: ContextDep, caller: CallerDep, uuid: IdPath) -> BacktestAnswer:
    """End a running back-test. One that has ended stays as it is."""
    return BacktestAnswer.of(jobs.cancel(ctx.database, caller, resolve_id(ctx, "backtest", uuid)))
