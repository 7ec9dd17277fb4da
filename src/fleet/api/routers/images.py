"""`/images`: what instances boot from. Everybody may see them, the admin adds and removes them, nodes fetch them."""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import asynccontextmanager
from io import FileIO
from pathlib import Path as FilePath
from typing import Annotated, Any, Final, Self
from urllib.parse import urlsplit

from anyio import CapacityLimiter
from anyio.to_thread import run_sync
from fastapi import APIRouter, FastAPI, Path
from pydantic import AfterValidator, BaseModel, ConfigDict, Field, StringConstraints, model_validator
from starlette.requests import ClientDisconnect, Request
from starlette.responses import Response, StreamingResponse

from fleet.api.answers import LIMIT_DEFAULT, answer, iso, name_after, page
from fleet.api.bodies import StrictRoute
from fleet.api.dependencies import (
    AdminDep,
    CallerDep,
    CursorQuery,
    LimitQuery,
    NamePath,
    NodeOrAdminDep,
    RetryKeyDep,
    ServicesDep,
)
from fleet.api.schemas import Page, documented
from fleet.hypervisor.image_file import BadImage
from fleet.ledger.records import images as ledger
from fleet.model.errors import FleetError, InvalidRequest, NotFound
from fleet.model.image import Image
from fleet.model.request import AMOUNT_MAX, Arch, Name
from fleet.services.instances import images
from fleet.services.instances.image_store import PIECE_BYTES, Draft, ImageStore
from fleet.services.instances.images import NewImage, Source
from fleet.telemetry import get_logger

CLEAN_SECONDS: Final = 3600


@asynccontextmanager
async def _cleaning(app: FastAPI) -> AsyncGenerator[None]:
    """While the API serves: delete files once the last instance that needed them is deleted."""

    async def clean() -> None:
        while True:
            await asyncio.sleep(CLEAN_SECONDS)
            try:
                await run_sync(images.delete_unneeded, app.state.services.context, limiter=_additions)
            except (FleetError, OSError) as error:
                _log.warning("images.not_cleaned", reason=str(error))

    task = asyncio.create_task(clean())
    yield
    task.cancel()


router = APIRouter(prefix="/images", route_class=StrictRoute, tags=["images"], lifespan=_cleaning)
_log = get_logger(__name__)
SILENCE_SECONDS_MAX: Final = 60
URL_CHARACTERS_MAX: Final = 2000
_RANGE: Final = re.compile(r"bytes=(\d{1,18})-(\d{0,18})", re.ASCII)
_URL: Final = re.compile(r"https?://[!-~]+", re.ASCII)
# Files are read, written and added with threads of their own: that may take minutes, and other routes need theirs.
_files: Final = CapacityLimiter(4)
_additions: Final = CapacityLimiter(2)


def _url(text: str) -> str:
    if text and (not _URL.fullmatch(text) or "@" in urlsplit(text).netloc):
        raise ValueError("must be an address that begins with http:// or https://, without spaces and password")
    return text


def _path(text: str) -> str:
    if text and not text.startswith("/"):
        raise ValueError("must be an absolute path on the API host")
    return text


Digest = Annotated[str, StringConstraints(pattern=r"^([0-9a-f]{64})?$")]
DigestPath = Annotated[str, Path(pattern=r"^[0-9a-f]{64}$", description="the file's SHA-256, in lower case")]
LocalPath = Annotated[str, StringConstraints(max_length=4096), AfterValidator(_path)]
Url = Annotated[str, StringConstraints(max_length=URL_CHARACTERS_MAX), AfterValidator(_url)]


class ImageBody(BaseModel):
    """The body of `POST /images`. A file is uploaded (`sha256` alone), lies on the API host, or is fetched by nodes.

    `initrd_…` belong to a Linux kernel, and only to one.
    """

    model_config = ConfigDict(strict=True, extra="forbid")

    name: Name
    sha256: Digest = ""
    path: LocalPath = ""
    url: Url = ""
    initrd_sha256: Digest = ""
    initrd_path: LocalPath = ""
    initrd_url: Url = ""
    arch: Arch = Field("", description="left out: the kernel's own, what names say, or that of the API host")
    min_disk_gb: Annotated[int, Field(ge=0, le=AMOUNT_MAX)] = Field(0, description="0: what the image itself needs")

    @model_validator(mode="after")
    def _one_place_each(self) -> Self:
        if not (self.sha256 or self.path or self.url):
            raise ValueError("needs sha256 (of an upload), path or url")
        if (self.path and self.url) or (self.initrd_path and self.initrd_url):
            raise ValueError("a file has a path or a url, not both")
        return self


class ImageAnswer(BaseModel):
    """An image. `url` null: nodes fetch it from the API. `initrd_…` null: it is a disk."""

    name: str
    format: str = Field(description="qcow2, raw or kernel")
    arch: str
    min_disk_gb: int
    size_bytes: int
    sha256: str
    url: str | None
    initrd_size_bytes: int | None
    initrd_sha256: str | None
    initrd_url: str | None
    created_at: str


class FileAnswer(BaseModel):
    """An uploaded file."""

    sha256: str
    size_bytes: int


def show(image: Image) -> dict[str, Any]:
    """An image as it is answered."""
    initrd = image.initrd
    return {
        "name": image.name,
        "format": image.format,
        "arch": image.arch,
        "min_disk_gb": image.min_disk_gb,
        "size_bytes": image.file.size_bytes,
        "sha256": image.file.sha256,
        "url": image.file.url or None,
        "initrd_size_bytes": initrd.size_bytes if initrd else None,
        "initrd_sha256": initrd.sha256 if initrd else None,
        "initrd_url": (initrd.url or None) if initrd else None,
        "created_at": iso(image.created_at_us),
    }


@router.get("", responses=documented(success=Page[ImageAnswer]), response_model=None)
def list_images(
    *, services: ServicesDep, caller: CallerDep, limit: LimitQuery = LIMIT_DEFAULT, cursor: CursorQuery = None
) -> Response:
    """All images, by name."""
    found = ledger.listing(services.database, limit + 1, name_after(cursor))
    return page(found, limit, show, lambda image: image.name)


@router.post(
    "",
    status_code=201,
    responses=documented(409, 422, success=ImageAnswer, status=201, description="Added"),
    response_model=None,
)
async def add_image(*, services: ServicesDep, caller: AdminDep, body: ImageBody, retry_key: RetryKeyDep) -> Response:
    """Add an image. A refusal's `not_uploaded` lists the digests of files that have to be uploaded first.

    All of a `url` is read, which takes a while; with its `sha256`, that ends after 15 minutes.
    """
    initrd = Source(sha256=body.initrd_sha256, path=body.initrd_path, url=body.initrd_url)
    wanted = NewImage(
        name=body.name,
        file=Source(sha256=body.sha256, path=body.path, url=body.url),
        initrd=initrd if initrd != Source() else None,
        arch=body.arch,
        min_disk_gb=body.min_disk_gb,
    )
    made = await run_sync(images.add, services.context, caller, wanted, retry_key, limiter=_additions)
    return answer(show(made), 201, {"Location": f"/images/{made.name}"})


@router.get("/{name}", responses=documented(404, success=ImageAnswer), response_model=None)
def show_image(*, services: ServicesDep, caller: CallerDep, name: NamePath) -> Response:
    """One image."""
    return answer(show(images.get(services.context, name)))


@router.delete(
    "/{name}",
    responses=documented(404, success=ImageAnswer, description="Removed: the image as it was"),
    response_model=None,
)
def remove_image(*, services: ServicesDep, caller: AdminDep, name: NamePath) -> Response:
    """Remove an image. Its name is free at once; its files stay for as long as an instance boots from it."""
    return answer(show(images.remove(services.context, caller, name)))


@router.put(
    "/files/{sha256}",
    responses=documented(409, success=FileAnswer, description="The file is there"),
    response_model=None,
    openapi_extra={
        "requestBody": {
            "required": True,
            "content": {"application/octet-stream": {"schema": {"type": "string", "format": "binary"}}},
        }
    },
)
async def upload_file(*, request: Request, services: ServicesDep, caller: AdminDep, sha256: DigestPath) -> Response:
    """Upload a file for `POST /images`, which has to name it within a day. May be repeated."""
    store = ImageStore(services.context.settings.blobs_path)
    if not store.path(sha256).exists():
        stated = request.headers.get("content-length", "0")
        draft = await run_sync(Draft, store, int(stated) if stated.isdecimal() else 0, limiter=_files)
        try:
            await _receive(request, draft)
            await run_sync(draft.keep, sha256, limiter=_files)
        except BadImage as problem:
            raise InvalidRequest(f"body: {problem}", errors=[{"field": "body", "message": str(problem)}]) from None
        except ClientDisconnect:
            # The client has gone.
            return Response(status_code=400)
        finally:
            await run_sync(draft.close, limiter=_files)
    return answer({"sha256": sha256, "size_bytes": store.path(sha256).stat().st_size})


async def _receive(request: Request, draft: Draft) -> None:
    """Write a body of any length into a file, a piece at a time."""
    loop, gathered = asyncio.get_running_loop(), bytearray()
    try:
        async with asyncio.timeout(SILENCE_SECONDS_MAX) as patience:
            # Not the strict request's stream, which ends where a JSON body is too long.
            async for piece in Request(request.scope, request.receive).stream():
                gathered += piece
                if len(gathered) >= PIECE_BYTES or not piece:
                    await run_sync(draft.write, bytes(gathered), limiter=_files)
                    gathered.clear()
                patience.reschedule(loop.time() + SILENCE_SECONDS_MAX)
    except TimeoutError:
        raise BadImage(f"the file did not come on for {SILENCE_SECONDS_MAX} s") from None


@router.head("/files/{sha256}", responses=documented(404), response_model=None)
@router.get(
    "/files/{sha256}",
    responses={
        **documented(404),
        200: {"description": "The file", "content": {"application/octet-stream": {}}},
        206: {"description": "The part that `Range` asks for", "content": {"application/octet-stream": {}}},
    },
    response_model=None,
)
async def fetch_file(
    *, request: Request, services: ServicesDep, caller: NodeOrAdminDep, sha256: DigestPath
) -> Response:
    """An uploaded file, or a part of it. For the admin and for nodes."""
    path = ImageStore(services.context.settings.blobs_path).path(sha256)
    try:
        size = path.stat().st_size
    except FileNotFoundError:
        raise NotFound("no such file") from None
    headers = {"Accept-Ranges": "bytes"}
    start, end, status = 0, size, 200
    if wanted := _RANGE.fullmatch(request.headers.get("range", "")):
        start, end = int(wanted[1]), min(size, int(wanted[2] or size) + 1)
        if start >= end:
            return Response(status_code=416, headers={"Content-Range": f"bytes */{size}"})
        status, headers["Content-Range"] = 206, f"bytes {start}-{end - 1}/{size}"
    headers["Content-Length"] = str(end - start)
    if request.method == "HEAD":
        return Response(status_code=status, headers=headers, media_type="application/octet-stream")
    return StreamingResponse(_pieces(path, start, end), status, headers, "application/octet-stream")


async def _pieces(path: FilePath, start: int, end: int) -> AsyncIterator[bytes]:
    file = await run_sync(FileIO, path, limiter=_files)
    try:
        file.seek(start)
        while start < end and (piece := await run_sync(file.read, min(PIECE_BYTES, end - start), limiter=_files)):
            start += len(piece)
            yield piece
    finally:
        file.close()
