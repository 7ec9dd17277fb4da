"""The ASGI application."""

import asyncio
import threading
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Final
from uuid import uuid4

import anyio.to_thread
from fastapi import FastAPI
from fastapi.exceptions import RequestValidationError
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import JSONResponse
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from fleet.api import allocator, openapi, problems
from fleet.api.access import public_route, require_declared
from fleet.api.batcher import Batcher
from fleet.api.certificate import ServedCertificate
from fleet.api.lane_threads import LaneThreads
from fleet.api.metrics import PROBLEMS, current_conditions, observe_decision, request_seconds
from fleet.api.overload import OverloadGuard
from fleet.api.routers import (
    admin,
    attach,
    attention,
    backtests,
    blocks,
    cdroms,
    ceilings,
    claims,
    client_settings,
    data_disks,
    decisions,
    disk_snapshots,
    fencings,
    grants,
    guest_load,
    health,
    identity_provider,
    images,
    instance_groups,
    instances,
    leftovers,
    load,
    loss_report,
    maintenance,
    namespaces,
    networks,
    node_calls,
    nodes,
    notifications,
    operations,
    page,
    placements,
    quotas,
    rebalance,
    recreate,
    rescue,
    rules,
    screenshots,
    sign_in,
    snapshot_imports,
    snapshot_pieces,
    snapshot_policies,
    snapshot_transfers,
    spawns,
    status,
    storage_pools,
    takeovers,
    tasks,
)
from fleet.api.shakenfist import entry as shakenfist
from fleet.api.shakenfist.errors import ShakenFistErrors
from fleet.api.tenant_view import TenantView
from fleet.api.throttles import AttachedConsoles, ConsoleThreads, CpuThrottle, OpeningPace, ScreenRequests
from fleet.api.token_checks import TokenChecks
from fleet.ledger.db.database import Database
from fleet.model.errors import FleetError
from fleet.queue.pace import ScreenRates
from fleet.services.access.authentication import Authenticator
from fleet.services.base.context import Context
from fleet.services.disk_snapshots.verifier import Verifier
from fleet.services.images.mirror import Mirror
from fleet.services.monitoring.metrics import Gauges
from fleet.services.monitoring.replication_metrics import ReplicationGauges
from fleet.services.monitoring.status.guest_backups import GuestBackupsReader
from fleet.services.monitoring.status.report import StatusReader
from fleet.services.operations.node.attach import SCREENS_WITH_REPLACED_MAX
from fleet.telemetry import get_logger

THREADS: Final = 8
"""One per database connection, so that a request waits for a thread and a thread never waits for a connection."""
# Routes are matched in order, so the busiest come first.
_ROUTERS: Final = (
    node_calls,
    instances,
    instance_groups,
    data_disks,
    cdroms,
    rescue,
    screenshots,
    placements,
    nodes,
    namespaces,
    sign_in,
    ceilings,
    claims,
    quotas,
    grants,
    identity_provider,
    decisions,
    networks,
    operations,
    rebalance,
    maintenance,
    images,
    disk_snapshots,
    recreate,
    takeovers,
    snapshot_imports,
    snapshot_pieces,
    snapshot_policies,
    snapshot_transfers,
    guest_load,
    load,
    rules,
    attention,
    client_settings,
    loss_report,
    tasks,
    fencings,
    blocks,
    admin,
    backtests,
    spawns,
    status,
    notifications,
    storage_pools,
    leftovers,
    attach,
    health,
    page,
)
_log = get_logger(__name__)


def create_app(
    context: Context,
    authenticator: Authenticator,
    node_database: Database | None = None,
    certificate: ServedCertificate | None = None,
) -> FastAPI:
    """`node_database` has connections that only the calls of nodes use."""
    app = application(context.version)
    app.state.context = context = replace(context, decided=observe_decision)
    app.state.authenticator = authenticator
    app.state.token_checks = TokenChecks()
    app.state.node_database = node_database or context.database
    app.state.node_authenticator = replace(authenticator, database=app.state.node_database)
    app.state.lane_threads = LaneThreads()
    app.state.verifier = Verifier(context)
    app.state.batcher = Batcher(context)
    replication = ReplicationGauges(context.database)
    app.state.replication = replication
    app.state.certificate_expiry = certificate.expiry if certificate else lambda: None
    app.state.gauges = Gauges(
        context.database,
        context.settings.metrics_guests_max,
        find_unstored=lambda: current_conditions(context, replication, app.state.certificate_expiry()),
    )
    app.state.status_reader = StatusReader(context, app.state.certificate_expiry)
    app.state.guest_backups_reader = GuestBackupsReader(context)
    app.state.explain_throttle = CpuThrottle()
    app.state.whole_list_throttle = CpuThrottle("whole lists")
    app.state.group_throttle = CpuThrottle("groups that were refused", threads=2, counts_only_refusals=True)
    app.state.console_threads = ConsoleThreads()
    app.state.attached_consoles = AttachedConsoles()
    app.state.open_screens = AttachedConsoles("screens open or opening", SCREENS_WITH_REPLACED_MAX)
    app.state.opening_pace = OpeningPace()
    app.state.screen_input_rates = ScreenRates()  # apart, so that a busy picture does not delay the keys
    app.state.screen_output_rates = ScreenRates()
    app.state.screenshots = ScreenRequests("requests for screenshots")
    app.state.typings = ScreenRequests("requests to type")
    return app


def application(version: str) -> FastAPI:
    """Return the routes without services, which is enough for the OpenAPI document."""
    app = _Application(
        title="fleet",
        version=version,
        description="Chooses a node for an instance, reserves its capacity and explains the choice. "
        "Errors are RFC 9457 problem documents with a stable `code`.",
        lifespan=_lifespan,
        openapi_url=None,
        docs_url=None,
        redoc_url=None,
        redirect_slashes=False,
        telemetry={"tracing": False, "metrics": False, "logs": False},  # else each request looks for OpenTelemetry
    )
    app.exception_handler(FleetError)(problems.on_fleet_error)
    app.exception_handler(RequestValidationError)(problems.on_validation_error)
    app.exception_handler(HTTPException)(problems.on_http_error)
    app.add_middleware(TenantView)
    app.add_middleware(OverloadGuard, is_behind=partial(_is_behind, app))
    app.add_middleware(_Instrumentation)
    app.add_middleware(ShakenFistErrors)
    app.routes.append(public_route("/openapi.json", partial(_serve_document, app, anyio.CapacityLimiter(1))))
    # include_router() would build every route again, in each worker process.
    app.routes.extend(route for module in _ROUTERS for route in module.router.routes)
    app.routes.extend(shakenfist.ROUTES)
    require_declared(app.routes)
    return app


async def _serve_document(app: FastAPI, one_thread: anyio.CapacityLimiter, _request: Request) -> JSONResponse:
    """FastAPI's own route builds the document on the event loop, which stalls all other requests for seconds."""
    return JSONResponse(await anyio.to_thread.run_sync(app.openapi, limiter=one_thread))


def _is_behind(app: FastAPI) -> bool:
    """Whether a pool of threads has more work waiting than it runs at once."""
    lane_threads: LaneThreads = app.state.lane_threads
    common = anyio.to_thread.current_default_thread_limiter()
    if not common.available_tokens and common.statistics().tasks_waiting > common.total_tokens:
        return True
    return lane_threads.is_behind()


@asynccontextmanager
async def _lifespan(app: FastAPI) -> AsyncIterator[None]:
    anyio.to_thread.current_default_thread_limiter().total_tokens = THREADS
    cleaner = asyncio.create_task(images.clean_periodically(app.state.context))
    tidier = asyncio.create_task(disk_snapshots.tidy_periodically(app.state.context))
    trimmer = asyncio.create_task(allocator.trim_periodically())
    mirror = Mirror(app.state.context, app.state.authenticator.secret)
    threading.Thread(target=mirror.run, name="image-mirror", daemon=True).start()
    threading.Thread(target=app.state.verifier.run, name="snapshot-verifier", daemon=True).start()
    yield
    app.state.verifier.stop()
    mirror.stop.set()
    trimmer.cancel()
    tidier.cancel()
    cleaner.cancel()


class _Application(FastAPI):
    def openapi(self) -> dict[str, Any]:
        if self.openapi_schema is None:
            openapi.complete(super().openapi(), self.routes)
        return super().openapi()


@dataclass
class _Instrumentation:
    """Times each request, and turns an unhandled exception into a problem document and one log line."""

    app: ASGIApp

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            await self.app(scope, receive, send)
            return
        began = time.perf_counter()
        status = 0

        async def recording_send(message: Message) -> None:
            nonlocal status
            if message["type"] == "http.response.start":
                status = message["status"]
            await send(message)

        try:
            await self.app(scope, receive, recording_send)
        except Exception as error:
            incident = str(uuid4())
            _log.error("api.failed", incident=incident, path=scope["path"], method=scope["method"], exc_info=error)
            if status:
                raise
            # Clients show only the detail, so it repeats the id.
            detail = f"internal error; search the log of sf-api for the incident {incident}"
            await problems.problem("internal_error", detail, incident=incident)(scope, receive, recording_send)
        finally:
            route = getattr(scope.get("route"), "path", "unknown")
            request_seconds(scope["method"], route, status).observe(time.perf_counter() - began)
            if code := scope.get(problems.CODE_IN_SCOPE):
                PROBLEMS.labels(code).inc()
