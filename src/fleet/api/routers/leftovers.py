"""`/storage/leftovers`. Admin only."""

from typing import Annotated, Any, Final

from anyio import CapacityLimiter
from anyio.to_thread import run_sync
from fastapi import Path, Query
from pydantic import Field

from fleet.api.access import needs
from fleet.api.dependencies import CallerDep, ContextDep
from fleet.api.dry_run import takes_dry_run
from fleet.api.problems import errors
from fleet.api.routing import make_router
from fleet.api.schemas import ResponseModel, Timestamp
from fleet.ledger.capacity import cluster
from fleet.model.access.permissions import Permission
from fleet.model.request import Name
from fleet.model.storage.leftovers import ID_PATTERN, Leftover, LeftoverOrigin
from fleet.services.leftovers import catalogue

router = make_router("nodes", "/storage/leftovers")
_searches: Final = CapacityLimiter(2)  # separate threads, because a silent node takes seconds
IdPath = Annotated[str, Path(pattern=f"^{ID_PATTERN}$")]


class LeftoverAnswer(ResponseModel):
    id: str = Field(description="changes when the files change")
    origin: LeftoverOrigin
    size_bytes: int = Field(description="the space that the files occupy")
    changed_at: Timestamp = Field(description="when it was set aside or last written")
    age_seconds: int
    path: str
    pool: str | None = Field(description="null for an image or a snapshot on the control host")
    storage: str | None = Field(description="the name of its shared storage")
    nodes: list[str] = Field(description="the nodes that see it")
    instance_uuid: str | None
    instance_name: str | None
    namespace: str | None
    disks: list[str]
    in_use: str | None = Field(description="why it cannot be purged now; a purge checks more")


class LeftoversAnswer(ResponseModel):
    items: list[LeftoverAnswer]
    unanswered: dict[str, str] = Field(description="the pools and stores that could not be read, each with the reason")
    control_host: str | None = Field(description="the host whose images and snapshots were searched; null with `node`")


class PurgeAnswer(LeftoverAnswer):
    finished: bool = Field(description="false: its node is still deleting the files")


def _measures(leftover: Leftover, now_us: int) -> dict[str, Any]:
    footprint = leftover.footprint
    return {
        "size_bytes": footprint.size_bytes,
        "changed_at": footprint.changed_at_us,
        "age_seconds": max(0, now_us - footprint.changed_at_us) // 1_000_000,
    }


@router.get("", operation_id="leftover_list", responses=errors(404))
@needs(Permission.READ_CLUSTER)
async def list_leftovers(
    ctx: ContextDep, node: Annotated[Name | None, Query(description="only its pools")] = None
) -> LeftoversAnswer:
    """List the disks that were set aside and the files without an owner, oldest first. This asks the nodes."""

    def work() -> LeftoversAnswer:
        found = catalogue.search(ctx, node)
        now_us = cluster.now_us(ctx.database)
        items = [LeftoverAnswer.of(leftover, **_measures(leftover, now_us)) for leftover in found.leftovers]
        return LeftoversAnswer(items=items, unanswered=dict(found.unanswered), control_host=found.control_host)

    return await run_sync(work, limiter=_searches)


@router.get("/{leftover_id}", operation_id="leftover_show", responses=errors(404, 409))
@needs(Permission.READ_CLUSTER)
async def show_leftover(ctx: ContextDep, leftover_id: IdPath) -> LeftoverAnswer:
    """Show a leftover."""

    def work() -> LeftoverAnswer:
        _, leftover = catalogue.find(ctx, leftover_id)
        return LeftoverAnswer.of(leftover, **_measures(leftover, cluster.now_us(ctx.database)))

    return await run_sync(work, limiter=_searches)


@router.delete("/{leftover_id}", operation_id="leftover_purge", responses=errors(404, 409))
@needs(Permission.MANAGE_CLUSTER)
@takes_dry_run
async def purge_leftover(ctx: ContextDep, caller: CallerDep, leftover_id: IdPath) -> PurgeAnswer:
    """Destroy a leftover. Refused if a domain or an open operation names it, or a node of its storage is silent."""

    def work() -> PurgeAnswer:
        purged = catalogue.purge(ctx, leftover_id, by=caller.by)
        measures = _measures(purged.leftover, cluster.now_us(ctx.database))
        return PurgeAnswer.of(purged.leftover, finished=purged.finished, **measures)

    return await run_sync(work, limiter=_searches)
