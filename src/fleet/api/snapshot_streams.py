"""The files of disk snapshots as bodies of requests and responses."""

import time
from collections.abc import AsyncIterator
from contextlib import closing
from typing import Annotated, Final

from anyio import CapacityLimiter
from anyio.to_thread import run_sync
from fastapi import Path, Query
from starlette.requests import ClientDisconnect, Request
from starlette.responses import Response, StreamingResponse

from fleet.api.protocol import UPLOAD
from fleet.disk_stream.stored_file import RANGE_BYTES_MAX
from fleet.model.input_errors import invalid
from fleet.services.disk_snapshots.store import Upload
from fleet.services.operations.snapshots.snapshot_transfers import CHECK_SECONDS, PIECE_BYTES, Download

BINARY: Final = "application/octet-stream"
FILE_CONTENT: Final = {"content": {BINARY: {"schema": {"type": "string", "format": "binary"}}}}

FileId = Annotated[str, Path(pattern="^[a-z0-9-]{1,36}$", description="the `id` of the file")]
RangeOffset = Annotated[int, Query(ge=0, le=2**62, description="the first byte")]
RangeCount = Annotated[int, Query(ge=1, le=RANGE_BYTES_MAX, description="the answer has fewer only at the file's end")]


async def receive(request: Request, upload: Upload, threads: CapacityLimiter) -> None:
    request.scope[UPLOAD] = True
    buffer = bytearray()
    written_at = time.monotonic()
    try:
        async for chunk in Request(request.scope, request.receive).stream():  # without the size limit of JSON
            buffer += chunk
            is_due = time.monotonic() - written_at >= CHECK_SECONDS  # only a write notices that the upload must end
            if len(buffer) >= PIECE_BYTES or is_due or not chunk:
                await run_sync(upload.write, bytes(buffer), limiter=threads)
                buffer.clear()
                written_at = time.monotonic()
        await run_sync(upload.finish, limiter=threads)
    except ClientDisconnect:
        raise invalid("body", "ended early") from None
    finally:
        await run_sync(upload.close, limiter=threads)


def streamed(download: Download, threads: CapacityLimiter) -> Response:
    async def pieces() -> AsyncIterator[bytes]:
        with closing(download):
            while piece := await run_sync(download.read, limiter=threads):
                yield piece

    return StreamingResponse(pieces(), headers={"Content-Length": str(download.size_bytes)}, media_type=BINARY)
