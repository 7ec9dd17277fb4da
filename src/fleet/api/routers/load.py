"""The load history of nodes. Admin only."""

from typing import Annotated, Final

from fastapi import Query
from pydantic import Field

from fleet.api.dependencies import AdminDep, ContextDep
from fleet.api.paging import Page, Paging
from fleet.api.problems import errors
from fleet.api.read_only import reads_only
from fleet.api.routing import make_router
from fleet.api.schemas import ResponseModel, Timestamp
from fleet.ledger.nodes import load_history
from fleet.ledger.nodes.load_history import BUCKET_SECONDS, KEPT_SECONDS
from fleet.model.request import Name
from fleet.services.inventory import nodes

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


class LoadSearch(Paging):
    limit: int = Field(100, ge=1, le=NODES_MAX, description="maximum number of items")
    seconds: Seconds = KEPT_SECONDS
    node: list[Name] = Field([], max_length=NODES_MAX, description="only this node; repeatable")


@router.get("/nodes/{name}/load", operation_id="node_load", responses=errors(404))
@reads_only
def node_load(ctx: ContextDep, caller: AdminDep, name: Name, seconds: Seconds = KEPT_SECONDS) -> LoadAnswer:
    """Show a node's CPU and memory load over the last day."""
    found = load_history.listing(ctx.database, seconds, 1, names=[name])
    if not found:
        raise nodes.no_such(ctx.database, name)
    return LoadAnswer.of(found[0])


@router.get("/admin/load", operation_id="cluster_load")
@reads_only
def list_load(ctx: ContextDep, caller: AdminDep, query: Annotated[LoadSearch, Query()]) -> Page[LoadAnswer]:
    """List the load history of many nodes, with the order and the cursors of `GET /nodes`."""
    found = load_history.listing(ctx.database, query.seconds, query.limit + 1, query.last_name(), query.node or None)
    return query.page(found, LoadAnswer.of, lambda history: history.node)
