"""The load of guests."""

from functools import partial
from typing import Annotated, Final
from uuid import UUID

from anyio.to_thread import run_sync
from fastapi import Query, Request
from pydantic import Field
from starlette.responses import Response

from fleet.api.access import needs
from fleet.api.dependencies import CallerDep, ContextDep, InstancePath
from fleet.api.problems import errors
from fleet.api.routers.instances import sees_nodes, visible_instance
from fleet.api.routing import make_router
from fleet.api.schemas import ResponseModel, Timestamp, json_response
from fleet.api.throttles import ConsoleThreads, CpuThrottle
from fleet.ledger.nodes import loads, node_registry
from fleet.ledger.records.instance_queries.instance_search import UUID_FILTERS_MAX
from fleet.model.access.permissions import Permission
from fleet.model.errors import Forbidden
from fleet.model.request import Name
from fleet.services.inventory import nodes
from fleet.services.monitoring import guest_load, load_history

router = make_router("instances", "")
TOP_MAX: Final = 200


class GuestFigures(ResponseModel):
    cpu_use: float | None = Field(description="in threads; like each figure, null if the host cannot give it")
    cpu_wait: float | None = Field(description="in threads: the time that all its vCPUs wait for the host")
    memory_mb: int | None = Field(description="resident on the host; with QEMU's own, it can exceed the size")
    disk_read_bytes_per_second: int | None
    disk_write_bytes_per_second: int | None
    network_in_bytes_per_second: int | None
    network_out_bytes_per_second: int | None


class GuestPointAnswer(GuestFigures):
    at: Timestamp = Field(description="the start of the period")


class GuestHistoryAnswer(ResponseModel):
    minutes: list[GuestPointAnswer] = Field(description="the last hour, oldest first; gaps are left out")
    ten_minutes: list[GuestPointAnswer] = Field(description="the last day, likewise")
    sample_age_seconds: float | None = Field(description="of the node's last sample; it takes one each minute")


class TopGuestAnswer(GuestFigures):
    uuid: str
    name: str
    namespace: str
    node: str | None = Field(description="null if the cluster hides its nodes from the caller")
    cpus: int
    limits_reached: list[str] = Field(description="the fields of the rate limits of which it uses 80 % or more")


class TopAnswer(ResponseModel):
    busiest: list[TopGuestAnswer] = Field(description="by CPU use")
    most_starved: list[TopGuestAnswer] = Field(description="by the wait of each vCPU; only those with 0.01 or more")
    at_limit: list[TopGuestAnswer] = Field(description="those with `limits_reached`, by namespace and name")
    total: int = Field(description="the running guests that have fresh figures")


@router.get("/instances/{uuid}/load", operation_id="instance_load", responses=errors(404, 409))
@needs(Permission.READ_GUESTS)
async def instance_load(request: Request, ctx: ContextDep, caller: CallerDep, uuid: InstancePath) -> GuestHistoryAnswer:
    """Fetch a guest's load over the last hour and day from its node, and from those that it has migrated from."""
    threads: ConsoleThreads = request.app.state.console_threads
    async with threads.lookups.hold(caller.namespace):
        view = await run_sync(visible_instance, ctx, caller, uuid)
    history = await threads.run(caller.namespace, view.node, partial(load_history.of_guest, ctx, view))
    return GuestHistoryAnswer.of(
        history,
        minutes=[GuestPointAnswer.of(point.load, at=point.at_us) for point in history.minutes],
        ten_minutes=[GuestPointAnswer.of(point.load, at=point.at_us) for point in history.ten_minutes],
    )


@router.get("/top", operation_id="instance_top", response_model=TopAnswer, responses=errors(404))
@needs(Permission.READ_GUESTS)
async def top(
    request: Request,
    ctx: ContextDep,
    caller: CallerDep,
    *,
    node: Name | None = None,
    limit: Annotated[int, Query(ge=1, le=TOP_MAX, description="the length of each list")] = 10,
    uuid: Annotated[
        list[UUID] | None, Query(max_length=UUID_FILTERS_MAX, description="only this instance; repeatable")
    ] = None,
) -> Response:
    """Show the busiest and the most starved guests, and those at a rate limit. A tenant sees its own."""

    def work() -> Response:
        db = ctx.database
        names_nodes = sees_nodes(ctx, caller)
        if node is not None and not names_nodes:
            raise Forbidden("this cluster hides its nodes from tenants; leave the node out")
        if node is not None and caller.may(Permission.SEE_NODES) and node_registry.get(db, node) is None:
            raise nodes.no_such(db, node)
        max_age_seconds = ctx.configuration().node_metrics_max_age_seconds
        uuids = {str(one) for one in uuid or ()}
        guests = loads.of_guests(db, max_age_seconds, node=node, reach=caller.reach, uuids=uuids)
        found = guest_load.top(guests, limit)

        def shown(guest: loads.LoadedGuest) -> TopGuestAnswer:
            figures = guest.load._asdict() | {"limits_reached": guest.load.limits_reached}
            return TopGuestAnswer.of(guest, node=guest.node if names_nodes else None, **figures)

        answer = TopAnswer(
            busiest=list(map(shown, found.busiest)),
            most_starved=list(map(shown, found.most_starved)),
            at_limit=list(map(shown, found.at_limit)),
            total=found.total,
        )
        return json_response(answer.model_dump())

    throttle: CpuThrottle = request.app.state.explain_throttle
    return await throttle.run(caller.namespace, work)
