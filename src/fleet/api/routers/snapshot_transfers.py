"""The files of disk snapshots, for the node that holds an operation's lease. The OpenAPI document omits them."""

from typing import Annotated, Final

from anyio import CapacityLimiter
from anyio.to_thread import run_sync
from fastapi import Depends, Query
from starlette.requests import ClientDisconnect, Request
from starlette.responses import Response

from fleet.api.dependencies import NODES_ONLY, CallerOrNodeDep, ContextDep
from fleet.api.protocol import UPLOAD
from fleet.api.routers.disk_snapshots import streamed
from fleet.api.routing import make_router
from fleet.model.disk_snapshot import Part
from fleet.model.errors import Forbidden
from fleet.model.input_errors import invalid
from fleet.services.base.calls import NodeScope
from fleet.services.operations.held_operation import Lease
from fleet.services.operations.snapshot_transfers import PIECE_BYTES, LeasedUpload, open_download

router = make_router("nodes", "/nodes/{name}/operations/{uuid}/snapshot")
_threads: Final = CapacityLimiter(4)  # neither requests nor tenants' exports use them


async def _node_scope(ctx: ContextDep, caller: CallerOrNodeDep, name: str) -> NodeScope:
    if caller.node != name:
        raise Forbidden(NODES_ONLY if caller.node else "this path needs a node's token")
    return NodeScope(ctx.database, ctx, caller.node, caller.node_id)


ScopeDep = Annotated[NodeScope, Depends(_node_scope)]
LeaseNumber = Annotated[int, Query(ge=0, le=2**62)]


@router.put("/{part}", include_in_schema=False, openapi_extra={"requestBody": {"required": True}})
async def upload_part(request: Request, scope: ScopeDep, uuid: str, part: Part, lease: LeaseNumber) -> Response:
    upload = await run_sync(LeasedUpload, scope, Lease(uuid, lease), part, limiter=_threads)
    request.scope[UPLOAD] = True
    buffer = bytearray()
    try:
        async for chunk in Request(request.scope, request.receive).stream():  # without the size limit of JSON
            buffer += chunk
            if len(buffer) >= PIECE_BYTES or not chunk:
                await run_sync(upload.write, bytes(buffer), limiter=_threads)
                buffer.clear()
        await run_sync(upload.finish, limiter=_threads)
    except ClientDisconnect:
        raise invalid("body", "ended early") from None
    finally:
        await run_sync(upload.close, limiter=_threads)
    return Response(status_code=204)


@router.get("/{part}", include_in_schema=False)
async def download_part(scope: ScopeDep, uuid: str, part: Part, lease: LeaseNumber) -> Response:
    return streamed(await run_sync(open_download, scope, Lease(uuid, lease), part, limiter=_threads), _threads)
