"""A snapshot in pieces, from the node that holds its operation's lease. The OpenAPI document omits these routes."""

import json
from collections.abc import AsyncIterator
from contextlib import closing
from dataclasses import asdict
from typing import Annotated, Final

from anyio import CapacityLimiter
from anyio.to_thread import run_sync
from fastapi import Path, Query
from starlette.requests import ClientDisconnect, Request
from starlette.responses import Response, StreamingResponse

from fleet.api.access import needs
from fleet.api.dependencies import CallerDep, ContextDep
from fleet.api.protocol import UPLOAD
from fleet.api.routers.snapshot_transfers import LeaseNumber, node_scope
from fleet.api.routing import make_router
from fleet.model.access.permissions import Permission
from fleet.model.errors import FleetError
from fleet.model.input_errors import invalid
from fleet.services.disk_snapshots.pieces import PIECE_BYTES_MAX, Sent
from fleet.services.operations.engine.held_operation import Lease
from fleet.services.operations.snapshots import snapshot_pieces
from fleet.services.operations.snapshots.snapshot_pieces import PartUpload

router = make_router("nodes", "/nodes/{name}/operations/{uuid}/snapshot")
_threads: Final = CapacityLimiter(4)  # restores do not use them
_pieces_in_memory: Final = CapacityLimiter(16)

Part = Annotated[str, Path(pattern=r"^[a-z0-9-]{1,32}(\.sums)?$")]
Bytes = Annotated[int, Query(ge=0, le=2**62)]


@router.put("/{part}/pieces", include_in_schema=False, openapi_extra={"requestBody": {"required": True}})
@needs(Permission.WORK_AS_NODE)
async def upload_piece(
    request: Request,
    ctx: ContextDep,
    caller: CallerDep,
    uuid: str,
    part: Part,
    *,
    lease: LeaseNumber,
    offset: Bytes,
    second: bool = False,
) -> Response:
    scope = node_scope(ctx, caller)
    upload = PartUpload(Lease(uuid, lease), part, second)
    request.scope[UPLOAD] = True
    async with _pieces_in_memory:
        piece = bytearray()
        try:
            async for chunk in Request(request.scope, request.receive).stream():  # without the size limit of JSON
                piece += chunk
                if len(piece) > PIECE_BYTES_MAX:
                    raise invalid("body", f"is larger than {PIECE_BYTES_MAX} bytes")
        except ClientDisconnect:
            raise invalid("body", "ended early") from None
        await run_sync(snapshot_pieces.write_piece, scope, upload, offset, piece, limiter=_threads)
    return Response(status_code=204)


@router.post("/{part}/read-back", include_in_schema=False)
@needs(Permission.WORK_AS_NODE)
async def read_back(
    ctx: ContextDep,
    caller: CallerDep,
    uuid: str,
    part: Part,
    *,
    lease: LeaseNumber,
    size: Bytes,
    blake3: Annotated[str, Query(pattern="^[0-9a-f]{64}$")],
    second: bool = False,
) -> Response:
    """Answer with a line of JSON for each step, so that hours of reading never look like a silent API.

    The last line has the `sha256`, or the `code` and `detail` of an error.
    """
    upload = PartUpload(Lease(uuid, lease), part, second)
    steps = snapshot_pieces.read_back(node_scope(ctx, caller), upload, Sent(size, blake3))

    async def lines() -> AsyncIterator[str]:
        with closing(steps):
            try:
                while step := await run_sync(next, steps, None, limiter=_threads):
                    yield json.dumps(asdict(step)) + "\n"
            except FleetError as error:
                yield json.dumps({"code": error.code, "detail": error.public_message}) + "\n"

    return StreamingResponse(lines(), media_type="application/x-ndjson")
