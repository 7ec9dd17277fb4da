"""`/snapshot-imports`: a snapshot from a client's qcow2 files."""

from functools import partial
from typing import Annotated, Final
from uuid import UUID

from anyio import CapacityLimiter
from anyio.to_thread import run_sync
from fastapi import Path
from pydantic import Field
from starlette.requests import Request
from starlette.responses import Response

from fleet.api.access import needs
from fleet.api.dependencies import CallerDep, ContextDep
from fleet.api.problems import errors
from fleet.api.routers.disk_snapshots import NewName, SnapshotAnswer, answer_of
from fleet.api.routing import make_router
from fleet.api.snapshot_streams import FILE_CONTENT, receive
from fleet.ledger.records import events
from fleet.model.access.permissions import Permission
from fleet.model.base.arch import AMD64, ARM64, effective_arch
from fleet.model.body_problems import StrictModel
from fleet.model.capacity.resources import AMOUNT_MAX
from fleet.model.data_disks import DATA_DISKS_MAX, NAME_PATTERN, DiskName, DiskSize
from fleet.model.disks import ROOT, Disk
from fleet.model.image import Firmware
from fleet.model.input_errors import invalid
from fleet.model.request import CPUS_MAX, Arch, Name
from fleet.model.snapshots.disk_snapshot import Content
from fleet.services.access import namespaces
from fleet.services.access.authentication import Caller
from fleet.services.base.context import Context
from fleet.services.disk_snapshots import audit_entries, imports
from fleet.services.disk_snapshots.checks import VARIABLES_BYTES_MAX

router = make_router("snapshots", "/snapshot-imports")
_threads: Final = CapacityLimiter(4)  # imports must not hold up other requests, or the transfers of nodes

ImportPath = Annotated[UUID, Path(description="the snapshot's uuid")]
DiskPath = Annotated[str, Path(pattern=f"^{NAME_PATTERN}$", description="`root`, or the name of a data disk")]


class ImportSettings(StrictModel):
    name: NewName = Field(description="Unique in the namespace")
    namespace: Name | None = Field(None, description="Default: the caller's")
    cpus: int = Field(1, ge=1, le=CPUS_MAX, description="With `memory_mb`, the size that clients suggest for a create")
    memory_mb: int = Field(2048, ge=1, le=AMOUNT_MAX)
    arch: Arch = AMD64
    firmware: Annotated[Firmware, Field(strict=False)] | None = Field(
        None, description="Default: uefi on arm64, else bios"
    )


class ImportOptions(ImportSettings):
    size_bytes: int = Field(0, ge=0, lt=2**53, description="Of all its files, which must fit into the store")


class ImportFile(StrictModel):
    """A qcow2 file that names no other file."""

    size_gb: DiskSize = Field(description="Of the disk, rounded up")
    size_bytes: int = Field(ge=1, lt=2**53, description="Of the file")
    sha256: str = Field(pattern="^[0-9a-f]{64}$")


class ImportVariables(StrictModel):
    """A raw file with UEFI variables: OVMF's, of the nodes' flash size, or only the store within it."""

    size_bytes: int = Field(ge=1, le=VARIABLES_BYTES_MAX)
    sha256: str = Field(pattern="^[0-9a-f]{64}$")


class ImportBody(ImportSettings):
    root: ImportFile
    data_disks: dict[DiskName, ImportFile] = Field(default_factory=dict, max_length=DATA_DISKS_MAX, fail_fast=True)
    variables: ImportVariables | None = Field(None, description="Default: the guest begins with empty variables")


def _new_import(ctx: Context, caller: Caller, options: ImportSettings) -> imports.NewImport:
    if options.arch == ARM64 and options.firmware is Firmware.BIOS:
        raise invalid("firmware", "arm64 has no BIOS; choose uefi")
    return imports.NewImport(
        name=options.name,
        namespace=namespaces.target(ctx.database, caller, options.namespace),
        cpus=options.cpus,
        memory_mb=options.memory_mb,
        arch=effective_arch(options.arch),
        firmware=options.firmware or (Firmware.UEFI if options.arch == ARM64 else Firmware.BIOS),
    )


@router.post(
    "/check", operation_id="snapshot_import_check", status_code=204, response_class=Response, responses=errors(404, 409)
)
@needs(Permission.MANAGE_SNAPSHOTS)
async def check_import(ctx: ContextDep, caller: CallerDep, body: ImportOptions) -> None:
    """Ask whether an import could begin now, before its files are converted. Nothing is reserved."""
    wanted = await run_sync(_new_import, ctx, caller, body)
    await run_sync(imports.check, ctx, wanted, body.size_bytes, limiter=_threads)


@router.post("", operation_id="snapshot_import", status_code=201, responses=errors(404, 409))
@needs(Permission.MANAGE_SNAPSHOTS)
async def begin_import(ctx: ContextDep, caller: CallerDep, body: ImportBody) -> SnapshotAnswer:
    """Reserve a snapshot's name and space. Upload each disk, and complete it. A repeat returns the same import."""
    wanted = await run_sync(_new_import, ctx, caller, body)
    files = {ROOT: body.root, **body.data_disks}
    disks = [Disk(name, file.size_gb) for name, file in files.items()]
    contents = {name: Content(file.size_bytes, file.sha256) for name, file in files.items()}
    variables = None
    if body.variables is not None:
        if wanted.firmware is not Firmware.UEFI:
            raise invalid("variables", "need the firmware uefi")
        variables = Content(body.variables.size_bytes, body.variables.sha256)
    begin = partial(imports.begin, ctx, wanted, disks, contents, variables, by=caller.by)
    return answer_of(await run_sync(begin, limiter=_threads))


@router.put(
    "/{uuid}/disks/{disk}",
    operation_id="snapshot_import_upload",
    status_code=204,
    response_class=Response,
    responses=errors(404, 409),
    openapi_extra={"requestBody": {"required": True, **FILE_CONTENT}},
)
@needs(Permission.MANAGE_SNAPSHOTS)
async def upload_disk(request: Request, ctx: ContextDep, caller: CallerDep, uuid: ImportPath, disk: DiskPath) -> None:
    """Send one file of an import, with the size and SHA-256 that were announced."""
    await _upload(request, ctx, caller, str(uuid), disk)


async def _upload(request: Request, ctx: Context, caller: Caller, uuid: str, disk: str | None) -> None:
    snapshot = await run_sync(imports.find, ctx.database, uuid, caller.scope)
    upload = await run_sync(imports.ImportUpload, ctx, snapshot, disk, limiter=_threads)
    await receive(request, upload, _threads)  # it keeps its place in the overload guard, which so bounds their number
    event = audit_entries.event_of(snapshot, "snapshot file uploaded", caller.by, disk=disk)
    await run_sync(events.store, ctx.database, event)


@router.put(
    "/{uuid}/variables",
    operation_id="snapshot_import_upload_variables",
    status_code=204,
    response_class=Response,
    responses=errors(404, 409),
    openapi_extra={"requestBody": {"required": True, **FILE_CONTENT}},
)
@needs(Permission.MANAGE_SNAPSHOTS)
async def upload_variables(request: Request, ctx: ContextDep, caller: CallerDep, uuid: ImportPath) -> None:
    """Send the UEFI variables of an import, with the size and SHA-256 that were announced."""
    await _upload(request, ctx, caller, str(uuid), None)


@router.post("/{uuid}/complete", operation_id="snapshot_import_complete", responses=errors(404, 409))
@needs(Permission.MANAGE_SNAPSHOTS)
async def complete_import(ctx: ContextDep, caller: CallerDep, uuid: ImportPath) -> SnapshotAnswer:
    """Check the uploaded files, and make the snapshot ready."""
    snapshot = await run_sync(imports.find, ctx.database, str(uuid), caller.scope)
    return answer_of(await run_sync(partial(imports.complete, ctx, snapshot, by=caller.by), limiter=_threads))
