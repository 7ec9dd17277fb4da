"""`/healthz` and `/readyz`, which need no login, and `/metrics`."""

from fastapi import Request
from prometheus_client.exposition import CONTENT_TYPE_PLAIN_0_0_4
from pydantic import BaseModel
from starlette.responses import PlainTextResponse, Response

from fleet.api.access import needs
from fleet.api.dependencies import ContextDep
from fleet.api.metrics import exposition
from fleet.api.routing import make_router
from fleet.api.schemas import response_in_parts
from fleet.ledger.records.control_plane import cluster_config
from fleet.model.access.permissions import Permission
from fleet.services.base.configuration import strategy_problem

router = make_router("health")


class HealthAnswer(BaseModel, extra="allow"):
    status: str


@router.head("/healthz", include_in_schema=False)
@router.get("/healthz", operation_id="healthz")
@needs(Permission.PUBLIC)
async def healthz(ctx: ContextDep) -> HealthAnswer:
    """Check that the process serves. Its dependencies are not checked. HEAD works too."""
    return HealthAnswer(status="ok", version=ctx.version)


@router.head("/readyz", include_in_schema=False)
@router.get("/readyz", operation_id="readyz")
@needs(Permission.PUBLIC)
def readyz(ctx: ContextDep) -> HealthAnswer:
    """Check that the database answers, and that no write has just failed for its full disk. HEAD works too.

    Redis is not checked: an outage only delays work. `placement_strategy` says whether the cluster's strategy is
    installed here. If not, this process places only requests that name another strategy.
    """
    # Bypass the cache: a readiness probe must not keep an old configuration alive for later requests.
    problem = strategy_problem(cluster_config.load(ctx.database))
    ctx.database.require_room()
    return HealthAnswer(status="ok", database="ok", placement_strategy=problem or "ok")


@router.get("/metrics", operation_id="metrics", response_class=PlainTextResponse)
@needs(Permission.READ_METRICS)
def metrics(request: Request) -> Response:
    """Return the Prometheus metrics. For the admin, or with `METRICS_TOKEN` as the bearer token."""
    state = request.app.state
    parts = exposition(state.gauges, state.replication, state.certificate_expiry())
    return response_in_parts(parts, CONTENT_TYPE_PLAIN_0_0_4)
