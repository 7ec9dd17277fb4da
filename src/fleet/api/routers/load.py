"""The load history of nodes. Admin only."""

from functools import partial
from typing import Annotated, Final

from anyio.to_thread import run_sync
from fastapi import Query, Request
from pydantic import Field

from fleet.api.access import needs
from fleet.api.dependencies import CallerDep, ContextDep
from fleet.api.paging import Page, Paging
from fleet.api.problems import errors
from fleet.api.routing import make_router
from fleet.api.schemas import ResponseModel, Timestamp
from fleet.api.throttles import ConsoleThreads
from fleet.ledger.nodes import load_history, node_registry
from fleet.ledger.nodes.load_history import BUCKET_SECONDS, KEPT_SECONDS
from fleet.model.access.permissions import Permission
from fleet.model.request import Name
from fleet.services.inventory import nodes
from fleet.services.monitoring.load_history import of_node

router = make_router("nodes", "")
NODES_MAX: Final = 200
Seconds = Annotated[int, Field(ge=BUCKET_SECONDS, le=KEPT_SECONDS, description="the length of the history")]


class PointAnswer(ResponseModel):
    """Means over the bucket that began at `at`. A figure that the node did not measure is null."""

    at: Timestamp
    cpu: float | None = Field(description="load average per schedulable thread; can exceed 1")
    memory: float | None = Field(description="the fraction of physical memory in use")


class LoadAnswer(ResponseModel):
    node: str
    bucket_seconds: int = BUCKET_SECONDS
    points: list[PointAnswer] = Field(description="oldest first; a bucket without a sample is left out")


class NodePointAnswer(ResponseModel):
    at: Timestamp = Field(description="the start of the period")
    cpu_capacity: float | None = Field(description="the threads for guests, without dedicated cores; null: unknown")
    cpu_busy: float | None = Field(description="how many of them are in use, by guests or anything else")
    guests_cpu_use: float | None = Field(description="in threads")
    guests_cpu_wait: float | None = Field(description="in threads: the time that vCPUs wait for the host")
    pressure_cpu: float | None = Field(description="the fraction of time in which some task stalled for a CPU")
    pressure_memory: float | None
    pressure_io: float | None
    swap_in_bytes_per_second: int | None
    memory_mb: int | None = Field(description="physical memory")
    memory_used_mb: int | None


class NodeHistoryAnswer(ResponseModel):
    minutes: list[NodePointAnswer] = Field(description="the last hour, oldest first; gaps are left out")
    ten_minutes: list[NodePointAnswer] = Field(description="the last day, likewise")
    sample_age_seconds: float | None = Field(description="of the node's last sample; it takes one each minute")


class LoadSearch(Paging):
    limit: int = Field(100, ge=1, le=NODES_MAX, description="maximum number of items")
    seconds: Seconds = KEPT_SECONDS
    node: list[Name] = Field([], max_length=NODES_MAX, description="only this node; repeatable")


@router.get("/nodes/{name}/load", operation_id="node_load", responses=errors(404))
@needs(Permission.READ_CLUSTER)
def node_load(ctx: ContextDep, name: Name, seconds: Seconds = KEPT_SECONDS) -> LoadAnswer:
    """Show a node's CPU and memory load over the last day."""
    found = load_history.listing(ctx.database, seconds, 1, names=[name])
    if not found:
        raise nodes.no_such(ctx.database, name)
    return LoadAnswer.of(found[0])


@router.get("/nodes/{name}/load-history", operation_id="node_load_history", responses=errors(404, 409))
@needs(Permission.READ_CLUSTER)
async def node_load_history(request: Request, ctx: ContextDep, caller: CallerDep, name: Name) -> NodeHistoryAnswer:
    """Fetch a node's CPU use, memory and pressure over the last hour and day from the node itself."""
    node = await run_sync(node_registry.get, ctx.database, name)
    if node is None:
        raise await run_sync(nodes.no_such, ctx.database, name)
    threads: ConsoleThreads = request.app.state.console_threads
    history = await threads.run(caller.namespace, node.name, partial(of_node, ctx, node))
    return NodeHistoryAnswer.of(
        history,
        minutes=[NodePointAnswer.of(point.load, at=point.at_us) for point in history.minutes],
        ten_minutes=[NodePointAnswer.of(point.load, at=point.at_us) for point in history.ten_minutes],
    )


@router.get("/admin/load", operation_id="cluster_load")
@needs(Permission.READ_CLUSTER)
def list_load(ctx: ContextDep, query: Annotated[LoadSearch, Query()]) -> Page[LoadAnswer]:
    """List the load history of many nodes, with the order and the cursors of `GET /nodes`."""
    found = load_history.listing(ctx.database, query.seconds, query.limit + 1, query.last_name(), query.node or None)
    return query.page(found, LoadAnswer.of, lambda history: history.node)
