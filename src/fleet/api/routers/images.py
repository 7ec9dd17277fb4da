"""`/images`. All namespaces can list images, the admin adds and removes them, and nodes download them."""

import asyncio
import re
from collections.abc import AsyncIterator, Sequence
from io import FileIO
from typing import Annotated, Final, Self
from urllib.parse import urlsplit

from anyio import CapacityLimiter
from anyio.to_thread import run_sync
from fastapi import Path
from pydantic import AfterValidator, Base64Bytes, Field, model_validator
from starlette.requests import ClientDisconnect, Request
from starlette.responses import Response, StreamingResponse

from fleet.api.access import needs
from fleet.api.dependencies import (
    AuthenticatorDep,
    CallerDep,
    ContextDep,
    RetryKeyDep,
)
from fleet.api.dry_run import takes_dry_run
from fleet.api.expected_body import NOTHING_EXPECTED, ExpectedBody
from fleet.api.overload import release_place
from fleet.api.paging import Page, PagingQuery
from fleet.api.problems import errors, problem
from fleet.api.protocol import UPLOAD
from fleet.api.routing import make_router
from fleet.api.schemas import NullIfEmpty, ResponseModel, Timestamp, json_response, source
from fleet.ledger.records import events
from fleet.ledger.records import images as ledger
from fleet.ledger.records.events import Event
from fleet.model.access.permissions import Permission
from fleet.model.body_problems import StrictModel
from fleet.model.capacity.resources import AMOUNT_MAX
from fleet.model.errors import Conflict, FleetError, NoSuch
from fleet.model.image import Firmware, Image, ImageFormat, without_queries
from fleet.model.input_errors import invalid
from fleet.model.request import Arch, Name
from fleet.services.access.authentication import Caller
from fleet.services.base.context import Context
from fleet.services.images import boot_check, copies, mirror, registry
from fleet.services.images.image_store import FILE_BYTES_MAX, PIECE_BYTES, ImageStore, PartialFile
from fleet.services.images.registry import Head, NewImage, Source
from fleet.storage.formats.image_file import HEAD_BYTES, BadImage
from fleet.telemetry import get_logger

router = make_router("images", "/images")
CLEAN_SECONDS: Final = 3600
BINARY: Final = "application/octet-stream"
_FILE: Final = {"content": {BINARY: {"schema": {"type": "string", "format": "binary"}}}}
# File transfers can take minutes, so they do not use the threads of the other routes.
_files: Final = CapacityLimiter(4)
_additions: Final = CapacityLimiter(2)
_arriving: Final[set[str]] = set()  # the digests that nodes are sending to this process
_UNREAD: Final = {"Connection": "close"}  # stops a node from sending gigabytes that the API does not read
_log = get_logger(__name__)


def _url(text: str) -> str:
    if text and (not re.fullmatch(r"https?://[!-~]+", text) or "@" in urlsplit(text).netloc):
        raise ValueError("must be an http:// or https:// URL without spaces or a password")
    return text


def _path(text: str) -> str:
    if text and not text.startswith("/"):
        raise ValueError("must be an absolute path on the API host")
    return text


Digest = Annotated[str, Field(pattern=r"^([0-9a-f]{64})?$")]
DigestPath = Annotated[str, Path(pattern=r"^[0-9a-f]{64}$", description="the file's SHA-256, in lower case")]
LocalPath = Annotated[str, Field(max_length=4096), AfterValidator(_path)]
Url = Annotated[str, Field(max_length=2000), AfterValidator(_url)]


class HeadBody(StrictModel):
    """Stands for an upload in a dry run, so that a wrong file is refused before it is sent."""

    content: Base64Bytes = Field(strict=False, description=f"The first {HEAD_BYTES} bytes, or all, in Base64")
    size_bytes: int = Field(ge=0, le=FILE_BYTES_MAX, description="of the whole file")

    @model_validator(mode="after")
    def _is_whole(self) -> Self:
        if len(self.content) != min(self.size_bytes, HEAD_BYTES):
            raise ValueError(f"needs the first {min(self.size_bytes, HEAD_BYTES)} bytes, not {len(self.content)}")
        return self


class ImageBody(StrictModel):
    """Each file is an upload (`sha256` alone), a `path` on the API host or a `url`. Only a kernel has `initrd_*`."""

    name: Name
    sha256: Digest = ""
    path: LocalPath = ""
    url: Url = ""
    sha512: str = Field("", pattern=r"^([0-9a-f]{128})?$", description="Checks the file at `url`; it is not stored")
    head: HeadBody | None = None
    initrd_sha256: Digest = ""
    initrd_path: LocalPath = ""
    initrd_url: Url = ""
    initrd_head: HeadBody | None = None
    file_name: str = Field("", max_length=255, description="Of an upload; it may name the architecture. Not stored")
    arch: Arch = Field("", description="Default: that of the kernel or boot loader, the file names or the API host")
    firmware: Firmware | None = Field(
        None, strict=False, description="Default: uefi on arm64 and if it has no boot loader for BIOS, else bios"
    )
    min_disk_gb: int = Field(0, ge=0, le=AMOUNT_MAX, description="0: what the image itself needs")

    @model_validator(mode="after")
    def _one_source_per_file(self) -> Self:
        if not (self.sha256 or self.path or self.url or self.head):
            raise ValueError("needs sha256 (of an upload), path or url")
        if (self.path and self.url) or (self.initrd_path and self.initrd_url):
            raise ValueError("a file has a path or a url, not both")
        if (self.head and (self.path or self.url)) or (self.initrd_head and (self.initrd_path or self.initrd_url)):
            raise ValueError("a head stands for an upload, not for a path or a url")
        if self.sha512 and not self.url:
            raise ValueError("sha512 checks only a url; give the sha256 of an upload or a path")
        return self


class ImageAnswer(ResponseModel):
    name: str
    format: ImageFormat
    arch: str
    firmware: Firmware
    min_disk_gb: int
    size_bytes: int = source("file.size_bytes")
    sha256: str = source("file.sha256")
    url: NullIfEmpty = source(
        "file.url", description="null for an upload. Tenants and read-only keys do not see its query"
    )
    initrd_size_bytes: int | None = source("initrd.size_bytes", None)
    initrd_sha256: str | None = source("initrd.sha256", None)
    initrd_url: NullIfEmpty = source("initrd.url", None)
    has_copy: bool = Field(description="Whether this control host has its files; if not, nodes may need the URL")
    created_at: Timestamp
    warnings: list[str] = Field(description="Only in the answer to an addition")


class FileAnswer(ResponseModel):
    sha256: str
    size_bytes: int


def _answer(ctx: Context, caller: Caller, image: Image, warnings: Sequence[str] = ()) -> ImageAnswer:
    answer = ImageAnswer.of(image, has_copy=copies.has_copy(ctx, image), warnings=list(warnings))
    if not caller.may(Permission.SEE_SIGNED_URLS):  # the query of a signed URL gives access to the file
        answer.url = answer.url and without_queries(answer.url)
        answer.initrd_url = answer.initrd_url and without_queries(answer.initrd_url)
    return answer


def _head(body: HeadBody | None) -> Head | None:
    return None if body is None else Head(body.content, body.size_bytes)


async def clean_periodically(ctx: Context) -> None:
    """Delete temporary files, and the files of removed images that no instance needs any more."""
    while True:
        await asyncio.sleep(CLEAN_SECONDS)
        try:
            await run_sync(registry.delete_unneeded, ctx, limiter=_additions)
        except (FleetError, OSError) as error:
            _log.warning("images.not_cleaned", reason=str(error))


@router.get("", operation_id="image_list")
@needs(Permission.READ_BASICS)
def list_images(ctx: ContextDep, caller: CallerDep, paging: PagingQuery) -> Page[ImageAnswer]:
    """List images by name."""
    found = ledger.listing(ctx.database, paging.limit + 1, paging.last_name())
    return paging.page(found, lambda image: _answer(ctx, caller, image), lambda image: image.name)


@router.post("", operation_id="image_add", status_code=201, response_model=ImageAnswer, responses=errors(409, 422))
@needs(Permission.MANAGE_CLUSTER)
@takes_dry_run
async def add_image(
    ctx: ContextDep,
    caller: CallerDep,
    auth: AuthenticatorDep,
    body: ImageBody,
    retry_key: RetryKeyDep,
    response: Response,
) -> ImageAnswer | Response:
    """Add an image. In a refusal, `not_uploaded` lists the digests of the files to upload first.

    The API downloads a `url` and keeps a copy. If `sha256` is given, it stops after 15 minutes, without a copy.
    A dry run compares a digest if it can read the file within 10 s, and else warns that it has not.
    """
    if (body.head or body.initrd_head) and not ctx.database.is_dry_run:
        raise invalid("head" if body.head else "initrd_head", "is only for a dry run; upload the file")
    initrd = Source(sha256=body.initrd_sha256, path=body.initrd_path, url=body.initrd_url, head=_head(body.initrd_head))
    wanted = NewImage(
        name=body.name,
        file=Source(sha256=body.sha256, path=body.path, url=body.url, sha512=body.sha512, head=_head(body.head)),
        initrd=initrd if initrd != Source() else None,
        file_name=body.file_name,
        arch=body.arch,
        firmware=body.firmware,
        min_disk_gb=body.min_disk_gb,
    )
    if ctx.database.is_dry_run:
        return json_response({"warnings": await run_sync(registry.foresee, ctx, wanted, limiter=_files)})
    response.headers["Location"] = f"/images/{body.name}"
    image = await run_sync(registry.add, ctx, caller, wanted, retry_key, limiter=_additions)
    mirror.announce(ctx, auth.secret, image.file.sha256)
    warnings = await run_sync(boot_check.warnings_about, ctx, image)
    return await run_sync(_answer, ctx, caller, image, warnings)


@router.get("/{name}", operation_id="image_show", responses=errors(404))
@needs(Permission.READ_BASICS)
def show_image(ctx: ContextDep, caller: CallerDep, name: Name) -> ImageAnswer:
    """Show an image."""
    return _answer(ctx, caller, registry.get(ctx, name))


@router.delete("/{name}", operation_id="image_remove", responses=errors(404, 409))
@needs(Permission.MANAGE_CLUSTER)
@takes_dry_run
def remove_image(
    ctx: ContextDep, caller: CallerDep, auth: AuthenticatorDep, name: Name, body: ExpectedBody = NOTHING_EXPECTED
) -> ImageAnswer:
    """Remove an image. Its name is free at once; its files stay while an instance uses them.

    An ISO is refused while it is in a drive, or on its way there. `expected` may have the image's `sha256`.
    """
    image = registry.remove(ctx, caller, name, expected=body.expected)
    if not ctx.database.is_dry_run:
        mirror.announce(ctx, auth.secret, image.file.sha256)
    return _answer(ctx, caller, image)


@router.put(
    "/files/{sha256}",
    operation_id="image_file_upload",
    responses=errors(409),
    openapi_extra={"requestBody": {"required": True, **_FILE}},
)
@needs(Permission.MANAGE_CLUSTER)
async def upload_file(request: Request, ctx: ContextDep, caller: CallerDep, sha256: DigestPath) -> FileAnswer:
    """Upload a file for `POST /images`. Until then it is a leftover. An upload can be repeated.

    The file of an image that was added by URL becomes the API's copy at once.
    """
    request.scope[UPLOAD] = True
    release_place(request.scope)
    store = ImageStore(ctx.settings.blobs_path)
    if not await run_sync(store.renew, sha256, limiter=_files):
        declared = request.headers.get("content-length", "0")
        await _receive(request, store, sha256, int(declared) if declared.isdecimal() else 0)
        event = Event("cluster", "images", "image file uploaded", {"sha256": sha256}, by=caller.by)
        await run_sync(events.store, ctx.database, event)
    return FileAnswer(sha256=sha256, size_bytes=store.path(sha256).stat().st_size)


@router.put("/copies/{sha256}", include_in_schema=False, openapi_extra={"requestBody": {"required": True}})
@needs(Permission.MANAGE_NODE_WORK)
async def receive_copy(request: Request, ctx: ContextDep, caller: CallerDep, sha256: DigestPath) -> Response:
    """Take the file of an image that was added by URL from a node's cache. Internal, like the node calls."""
    request.scope[UPLOAD] = True
    store = ImageStore(ctx.settings.blobs_path)
    size_bytes = (await run_sync(ledger.url_file_sizes, ctx.database)).get(sha256)
    if size_bytes is None:
        return problem("forbidden", "no image that was added by URL has this file", headers=_UNREAD)
    if request.headers.get("content-length") != str(size_bytes) or "transfer-encoding" in request.headers:
        return problem("invalid_request", f"Content-Length must be {size_bytes}", headers=_UNREAD)
    if sha256 in _arriving or store.path(sha256).exists():  # after an upgrade, all nodes offer the same files
        return problem("conflict", "another node supplies this file", headers=_UNREAD)
    _arriving.add(sha256)
    try:
        await _receive(request, store, sha256, size_bytes)
    except Conflict as full:
        _log.warning("images.not_copied", reason=full.detail)
        return problem(full.code, full.detail, headers=_UNREAD)
    finally:
        _arriving.discard(sha256)
    _log.info("images.copied", sha256=sha256, node=caller.node)
    return Response(status_code=204)


async def _receive(request: Request, store: ImageStore, sha256: str, declared_bytes: int) -> None:
    """Verify the request's body and move it into the store."""
    partial_file = await run_sync(PartialFile, store, declared_bytes, limiter=_files)
    buffer = bytearray()
    try:
        async for chunk in Request(request.scope, request.receive).stream():  # without the size limit of JSON
            buffer += chunk
            if len(buffer) >= PIECE_BYTES or not chunk:
                await run_sync(partial_file.write, bytes(buffer), limiter=_files)
                buffer.clear()
        await run_sync(partial_file.keep, sha256, limiter=_files)
    except (BadImage, ClientDisconnect) as error:
        raise invalid("body", str(error)) from None
    finally:
        await run_sync(partial_file.close, limiter=_files)


@router.head("/files/{sha256}", operation_id="image_file_check", responses=errors(404))
@router.get("/files/{sha256}", operation_id="image_file_download", responses={200: _FILE, 206: _FILE, **errors(404)})
@needs(Permission.MANAGE_NODE_WORK)
async def fetch_file(request: Request, ctx: ContextDep, sha256: DigestPath) -> Response:
    """Download an uploaded file, or a `Range` of it. For the admin and for nodes."""
    return _file_response(request, ctx, sha256)


@router.api_route("/copies/{sha256}", methods=["GET", "HEAD"], include_in_schema=False)
@needs(Permission.MIRROR_IMAGES)
async def send_copy(request: Request, ctx: ContextDep, sha256: DigestPath) -> Response:
    """Give a file to another control host."""
    return _file_response(request, ctx, sha256)


@router.post("/copies/{sha256}", include_in_schema=False)
@needs(Permission.MIRROR_IMAGES)
def wake_mirror(ctx: ContextDep, sha256: DigestPath) -> Response:
    """Learn from a control host that an image with this file was added or removed."""
    ImageStore(ctx.settings.blobs_path).mark_outdated()
    return Response(status_code=204)


def _file_response(request: Request, ctx: Context, sha256: str) -> Response:
    path = ImageStore(ctx.settings.blobs_path).path(sha256)
    try:
        size = path.stat().st_size
    except FileNotFoundError:
        raise NoSuch("file") from None
    headers = {"Accept-Ranges": "bytes"}
    start = 0
    end = size
    status = 200
    if wanted := re.fullmatch(r"bytes=([0-9]{1,18})-([0-9]{0,18})", request.headers.get("range", "")):
        start = int(wanted[1])
        end = min(size, int(wanted[2] or size) + 1)
        if start >= end:
            return Response(status_code=416, headers={"Content-Range": f"bytes */{size}"})
        status = 206
        headers["Content-Range"] = f"bytes {start}-{end - 1}/{size}"
    headers["Content-Length"] = str(end - start)

    async def chunks() -> AsyncIterator[bytes]:
        with await run_sync(FileIO, path, limiter=_files) as file:
            file.seek(start)
            while chunk := await run_sync(file.read, min(PIECE_BYTES, end - file.tell()), limiter=_files):
                yield chunk

    if request.method == "HEAD":
        return Response(None, status, headers, BINARY)
    return StreamingResponse(chunks(), status, headers, BINARY)
