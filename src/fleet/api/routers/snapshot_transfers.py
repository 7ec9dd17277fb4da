"""The files of disk snapshots, for the node that holds an operation's lease. The OpenAPI document omits them."""

from functools import partial
from typing import Annotated, Final

from anyio import CapacityLimiter
from anyio.to_thread import run_sync
from fastapi import Path, Query
from starlette.responses import Response

from fleet.api.access import needs
from fleet.api.dependencies import CallerDep, ContextDep
from fleet.api.routing import make_router
from fleet.api.snapshot_streams import BINARY, FileId, RangeCount, RangeOffset, streamed
from fleet.model.access.permissions import Permission
from fleet.model.data_disks import NAME_PATTERN
from fleet.services.access import node_releases
from fleet.services.access.authentication import Caller
from fleet.services.base.calls import NodeScope
from fleet.services.base.context import Context
from fleet.services.operations.engine.held_operation import Lease
from fleet.services.operations.snapshots.snapshot_transfers import open_variables, read_range

router = make_router("nodes", "/nodes/{name}/operations/{uuid}/snapshot")
_threads: Final = CapacityLimiter(4)  # neither requests nor tenants' exports use them


def node_scope(ctx: Context, caller: Caller) -> NodeScope:
    assert caller.node  # a scope without a node would allow everything
    node_releases.require_own(caller)
    return NodeScope(ctx.database, ctx, caller.node, caller.node_id)


LeaseNumber = Annotated[int, Query(ge=0, le=2**62)]


@router.get("/variables", include_in_schema=False)
@needs(Permission.WORK_AS_NODE)
async def download_variables(ctx: ContextDep, caller: CallerDep, uuid: str, lease: LeaseNumber) -> Response:
    download = await run_sync(open_variables, node_scope(ctx, caller), Lease(uuid, lease), limiter=_threads)
    return streamed(download, _threads)


@router.get("/disks/{disk}/files/{file}", include_in_schema=False)
@needs(Permission.WORK_AS_NODE)
async def download_range(
    *,
    ctx: ContextDep,
    caller: CallerDep,
    uuid: str,
    disk: Annotated[str, Path(pattern=f"^{NAME_PATTERN}$")],
    file: FileId,
    lease: LeaseNumber,
    offset: RangeOffset,
    count: RangeCount,
) -> Response:
    span = range(offset, offset + count)
    read = partial(read_range, node_scope(ctx, caller), Lease(uuid, lease), disk_name=disk, file_id=file, span=span)
    return Response(await run_sync(read, limiter=_threads), media_type=BINARY)
