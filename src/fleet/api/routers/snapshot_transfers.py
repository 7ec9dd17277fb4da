"""The files of disk snapshots, for the node that holds an operation's lease. The OpenAPI document omits them."""

from functools import partial
from typing import Annotated, Final

from anyio import CapacityLimiter
from anyio.to_thread import run_sync
from fastapi import Path, Query
from starlette.requests import Request
from starlette.responses import Response

from fleet.api.dependencies import ContextDep, NodeOrAdminDep
from fleet.api.routing import make_router
from fleet.api.snapshot_streams import BINARY, FileId, RangeCount, RangeOffset, receive, streamed
from fleet.model.data_disks import NAME_PATTERN
from fleet.model.errors import Forbidden
from fleet.services.access import node_releases
from fleet.services.access.authentication import Caller
from fleet.services.base.calls import NodeScope
from fleet.services.base.context import Context
from fleet.services.operations.engine.held_operation import Lease
from fleet.services.operations.snapshots.snapshot_transfers import LeasedUpload, open_download, read_range

router = make_router("nodes", "/nodes/{name}/operations/{uuid}/snapshot")
_threads: Final = CapacityLimiter(4)  # neither requests nor tenants' exports use them


def node_scope(ctx: Context, caller: Caller) -> NodeScope:
    if not caller.node:  # a scope without a node would allow everything
        raise Forbidden("this path needs a node's token")
    node_releases.require_own(caller)
    return NodeScope(ctx.database, ctx, caller.node, caller.node_id)


Part = Annotated[str, Path(pattern="^[a-z0-9-]{1,32}$")]
LeaseNumber = Annotated[int, Query(ge=0, le=2**62)]


@router.put("/{part}", include_in_schema=False, openapi_extra={"requestBody": {"required": True}})
async def upload_part(
    request: Request, ctx: ContextDep, caller: NodeOrAdminDep, uuid: str, part: Part, lease: LeaseNumber
) -> Response:
    upload = await run_sync(LeasedUpload, node_scope(ctx, caller), Lease(uuid, lease), part, limiter=_threads)
    await receive(request, upload, _threads)
    return Response(status_code=204)


@router.get("/{part}", include_in_schema=False)
async def download_part(ctx: ContextDep, caller: NodeOrAdminDep, uuid: str, part: Part, lease: LeaseNumber) -> Response:
    download = await run_sync(open_download, node_scope(ctx, caller), Lease(uuid, lease), part, limiter=_threads)
    return streamed(download, _threads)


@router.get("/disks/{disk}/files/{file}", include_in_schema=False)
async def download_range(
    *,
    ctx: ContextDep,
    caller: NodeOrAdminDep,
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
