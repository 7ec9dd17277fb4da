"""`/snapshots`, and the routes that take a snapshot of an instance and restore one."""

import asyncio
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict
from functools import partial
from types import MappingProxyType
from typing import Annotated, Final
from uuid import UUID

from anyio import CapacityLimiter
from anyio.to_thread import run_sync
from fastapi import Path, Query, Request
from pydantic import AfterValidator, Field
from starlette.responses import Response

from fleet.api.access import needs
from fleet.api.dependencies import (
    CallerDep,
    ContextDep,
    InstancePath,
    InstanceReference,
    RetryKeyDep,
    resolve_instance,
)
from fleet.api.dry_run import takes_dry_run
from fleet.api.instance_schemas import AcceptedAnswer
from fleet.api.paging import Page, Paging
from fleet.api.problems import errors
from fleet.api.routers.instances import refusal_response, sees_nodes
from fleet.api.routing import make_router
from fleet.api.schemas import NullIfEmpty, ResponseModel, Timestamp, source
from fleet.api.snapshot_streams import BINARY, FILE_CONTENT, FileId, RangeCount, RangeOffset, streamed
from fleet.api.tag_view import TagView
from fleet.disk_stream import increment_mark
from fleet.ledger.records.instance_queries import identities
from fleet.ledger.records.snapshots import disk_snapshots, snapshot_holds
from fleet.model.access.permissions import Permission
from fleet.model.access.reach import Reach
from fleet.model.body_problems import StrictModel
from fleet.model.data_disks import DATA_DISKS_MAX, NAME_PATTERN
from fleet.model.disks import ROOT
from fleet.model.errors import Conflict, NoSuch
from fleet.model.image import Firmware
from fleet.model.request import Name
from fleet.model.snapshots.disk_snapshot import SUMS_ID, Damage, DiskSnapshot, DiskSnapshotState
from fleet.services.access import namespaces
from fleet.services.access.authentication import Caller
from fleet.services.access.names import matches
from fleet.services.base.context import Context
from fleet.services.disk_snapshots import audit_entries, catalogue, reading, verification
from fleet.services.disk_snapshots.sharing import ANNOUNCE_SECONDS
from fleet.services.disk_snapshots.store import DiskSnapshotStore
from fleet.services.operations.snapshots.restore import restore_instance
from fleet.services.operations.snapshots.snapshot import take_snapshot
from fleet.services.operations.snapshots.snapshot_transfers import Download
from fleet.services.scheduling.place import Refusal
from fleet.telemetry import get_logger, logged_errors

router = make_router("snapshots")
# The store may be a slow network file system, so nothing that touches it uses the threads of the other routes.
_requests: Final = CapacityLimiter(2)
_exports: Final = CapacityLimiter(2)
_log = get_logger(__name__)
# This client refuses a file that names a backing file. It checks the sums of the blocks, and not the file's SHA-256.
_REFUSES_MARKS: Final = "fleet/0.5.0"


def _not_a_uuid(name: str) -> str:
    try:
        UUID(name)
    except ValueError:
        return name
    raise ValueError("must not look like a uuid")


Reference = Annotated[Name, Path(description="the snapshot's uuid or name")]
NewName = Annotated[Name, AfterValidator(_not_a_uuid)]
HeldDiskName = Annotated[str, Query(pattern=f"^{NAME_PATTERN}$", description="`root`, or the name of a data disk")]
InNamespace = Annotated[Name | None, Query(description="for the admin, if several namespaces use the name")]


class SnapshotBody(StrictModel):
    name: NewName | None = Field(None, description="Unique in the namespace; default: the instance's name and the time")


class RestoreBody(StrictModel):
    snapshot: Name = Field(description="The uuid or name of a snapshot in the instance's namespace")
    disks: list[Annotated[str, Field(pattern=f"^{NAME_PATTERN}$")]] | None = Field(
        None,
        min_length=1,
        max_length=DATA_DISKS_MAX + 1,
        description="Only these; the root disk is `root`. A disk that was added anew is overwritten only if named",
    )


class SnapshotSearch(Paging):
    instance: InstanceReference | None = None
    namespace: Name | None = None


class SnapshotAccepted(ResponseModel):
    uuid: str
    name: str
    state: DiskSnapshotState
    instance_uuid: str
    operation_id: str


class SnapshotDisk(ResponseModel):
    name: str
    size_gb: int
    pool: str


class HeldDisk(SnapshotDisk):
    size_bytes: int = Field(description="Of the qcow2 file; 0 until its upload begins")
    sha256: NullIfEmpty


class DamagedFile(ResponseModel):
    snapshot_uuid: str = Field(description="Its own, or that of an earlier snapshot, which may be deleted")
    file: str
    damage: Damage


class SnapshotAnswer(ResponseModel):
    uuid: str
    name: str
    namespace: str
    state: DiskSnapshotState = Field(description="One that fails disappears")
    instance_uuid: str
    instance_name: str = Field(description="This and the next five are those of the instance at that time")
    cpus: int
    memory_mb: int
    disk_gb: int
    image: str
    firmware: Firmware
    size_bytes: int = Field(description="Of the root disk's qcow2 file; 0 until its upload begins")
    sha256: NullIfEmpty
    stored_bytes: int = Field(description="Of its own files: what it has added to the store")
    chain_bytes: int = Field(description="Of all files that it needs, with those of the snapshots that it builds on")
    needed_by_others: bool = Field(description="Later snapshots or an off-site run keep its files after a delete")
    instance_exists: bool = Field(description="Its instance, or a recreated one, is not deleted; so no recreate works")
    living_instance_uuid: str | None = Field(description="That instance")
    spoiled: bool = Field(description="A verification has found damage in a file that it needs")
    damaged_files: list[DamagedFile] = Field(description="Those files; empty in a list")
    verifying: bool = Field(description="A requested verification is waiting or running")
    verified_at: Timestamp | None = Field(description="When its own files were last verified")
    disks: list[HeldDisk] = Field(description="The disks that it holds; the root disk is first")
    left_out: list[SnapshotDisk] = Field(description="The instance's disks that have `snapshot: false`")
    imported: bool = Field(description="Then `instance_uuid` is its own uuid, and it has no instance or operation")
    frozen: bool = Field(description="A guest agent had frozen the file systems")
    freeze_problem: str | None = Field(description="Why the agent did not; null also without a running agent")
    scheduled: bool
    rotating: bool = Field(description="A later scheduled snapshot will replace it")
    required: bool = Field(description="The cluster's policy requires it, so only the admin can delete it")
    expires_at: Timestamp | None = Field(description="Its guest is deleted, and fleet deletes it from then on")
    operation_id: str = source("operation_uuid")
    created_at: Timestamp
    taken_at: Timestamp | None = Field(description="When the copy began")


class StoredFileAnswer(ResponseModel):
    id: str
    size_bytes: int
    sha256: str


class DiskFilesAnswer(ResponseModel):
    chain: list[StoredFileAnswer] = Field(description="qcow2 files: the newest increment first, the full copy last")
    sums: StoredFileAnswer | None = Field(description="The sums of the disk's blocks; an import has none")


def answer_of(
    snapshot: DiskSnapshot,
    damaged: Sequence[verification.DamagedFile] = (),
    *,
    held_uuids: Collection[str] = (),
    living_uuids: Mapping[str, str] = MappingProxyType({}),
) -> SnapshotAnswer:
    contents = snapshot.disk_contents
    disks = [HeldDisk.of(disk, **asdict(contents[disk.name])) for disk in snapshot.disks]
    return SnapshotAnswer.of(
        snapshot,
        disks=disks,
        imported=snapshot.is_imported,
        needed_by_others=snapshot.uuid in held_uuids,
        instance_exists=snapshot.instance_uuid in living_uuids,
        living_instance_uuid=living_uuids.get(snapshot.instance_uuid),
        verifying=snapshot.verify_requested_at_us is not None,
        damaged_files=[DamagedFile.of(file) for file in damaged],
    )


def _describer(ctx: Context, caller: Caller, snapshots: Sequence[DiskSnapshot]) -> partial[SnapshotAnswer]:
    """Return `answer_of` for these snapshots, with what other tables say about them."""
    held_uuids = snapshot_holds.held_among(ctx.database, [snapshot.uuid for snapshot in snapshots])
    living_uuids = identities.living_among(ctx.database, {snapshot.instance_uuid for snapshot in snapshots})
    successors = {living for uuid, living in living_uuids.items() if living != uuid}
    hidden = successors - TagView.of(ctx.database, caller).reached(successors)
    living_uuids = {uuid: living for uuid, living in living_uuids.items() if living not in hidden}
    return partial(answer_of, held_uuids=held_uuids, living_uuids=living_uuids)


UNNAMED: Final = SnapshotBody()


async def tidy_periodically(ctx: Context) -> None:
    while True:
        with logged_errors(
            _log, "snapshots.store_unusable", "snapshots.tidy_broke", folder=ctx.settings.snapshots_path
        ):
            await run_sync(catalogue.tidy, ctx, limiter=_requests)
        await asyncio.sleep(ANNOUNCE_SECONDS)


def find_snapshot(ctx: Context, caller: Caller, reference: str, namespace: str | None) -> DiskSnapshot:
    db = ctx.database
    reach = namespaces.reach_in(db, caller, namespace)
    if reach is None and disk_snapshots.get(db, reference) is None:
        named = matches(
            "snapshot",
            None,
            lambda owner: disk_snapshots.listing(db, owner, catalogue.SAME_NAME_SHOWN_MAX, name=reference),
        )
        if len(named) == 1:
            return named[0]
    return catalogue.find(db, reference, reach)


def _with_predecessors(ctx: Context, uuid: str) -> list[str]:
    return [uuid, *identities.predecessors(ctx.database, uuid)]


def _instances_meant(ctx: Context, caller: Caller, reference: UUID | str, reach: Reach | None) -> list[str]:
    """A name also means the deleted instances that had it: a new one often takes the name of the one it replaces."""
    if isinstance(reference, UUID):
        return _with_predecessors(ctx, resolve_instance(ctx, caller, reference))
    if reach is None:
        with suppress(NoSuch):
            return _instances_meant(ctx, caller, reference, Reach(caller.namespace))
        return [resolve_instance(ctx, caller, reference)]  # its refusal names the tenants that have this name
    deleted = disk_snapshots.deleted_instances(ctx.database, reach, reference)
    try:
        return [*_with_predecessors(ctx, resolve_instance(ctx, caller, reference, reach.namespace)), *deleted]
    except NoSuch:
        if not deleted:
            raise
        return deleted


@router.post(
    "/instances/{uuid}/snapshots", operation_id="snapshot_create", status_code=202, responses=errors(404, 409, 422)
)
@needs(Permission.TAKE_SNAPSHOTS)
@takes_dry_run
async def take(
    ctx: ContextDep,
    caller: CallerDep,
    uuid: InstancePath,
    key: RetryKeyDep,
    response: Response,
    body: SnapshotBody = UNNAMED,
) -> SnapshotAccepted:
    """Copy an instance's disks to the control plane. The guest keeps running. The body is optional."""
    request = partial(take_snapshot, ctx, uuid, caller.home, body.name, key, tag=caller.rights.tag, by=caller.by)
    accepted = await run_sync(request, limiter=_requests)
    response.headers["Location"] = f"/operations/{accepted.operation_id}"
    return SnapshotAccepted.of(accepted)


@router.post(
    "/instances/{uuid}/restore",
    operation_id="instance_restore",
    status_code=202,
    response_model=AcceptedAnswer,
    response_model_exclude_defaults=True,
    responses=errors(404, 409, 507),
)
@needs(Permission.MANAGE_GUESTS)
@takes_dry_run
def restore(
    ctx: ContextDep, caller: CallerDep, uuid: InstancePath, body: RestoreBody, response: Response
) -> AcceptedAnswer | Response:
    """Give a stopped instance the disks of a snapshot, and discard its saved memory. Its other disks stay."""
    accepted = restore_instance(
        ctx, uuid, caller.scope, body.snapshot, disks=body.disks, names_nodes=sees_nodes(ctx, caller), by=caller.by
    )
    if isinstance(accepted, Refusal):
        return refusal_response(ctx, accepted)
    response.headers["Location"] = f"/operations/{accepted.operation_id}"
    return AcceptedAnswer.of(accepted)


@router.get("/snapshots", operation_id="snapshot_list")
@needs(Permission.READ_GUESTS)
def list_snapshots(
    ctx: ContextDep, caller: CallerDep, query: Annotated[SnapshotSearch, Query()]
) -> Page[SnapshotAnswer]:
    """List snapshots, newest first.

    A recreated `instance` has those of its predecessors too. A name also selects the deleted instances that had it.
    """
    db = ctx.database
    reach = namespaces.reach_in(db, caller, query.namespace)
    instances = None if query.instance is None else _instances_meant(ctx, caller, query.instance, reach)
    found = disk_snapshots.listing(db, reach, query.limit + 1, instances=instances, before=query.position())
    return query.page(
        found, _describer(ctx, caller, found), lambda snapshot: f"{snapshot.created_at_us}.{snapshot.uuid}"
    )


@router.get("/snapshots/{snapshot}", operation_id="snapshot_show", responses=errors(404, 409))
@needs(Permission.READ_GUESTS)
def show_snapshot(
    ctx: ContextDep, caller: CallerDep, snapshot: Reference, namespace: InNamespace = None
) -> SnapshotAnswer:
    """Show a snapshot."""
    found = find_snapshot(ctx, caller, snapshot, namespace)
    describe = _describer(ctx, caller, [found])
    return describe(found, verification.damaged_files(ctx.database, found))


@router.post(
    "/snapshots/{snapshot}/verify", operation_id="snapshot_verify", status_code=202, responses=errors(404, 409)
)
@needs(Permission.MANAGE_SNAPSHOTS)
@takes_dry_run
async def verify_snapshot(
    ctx: ContextDep, caller: CallerDep, request: Request, snapshot: Reference, namespace: InNamespace = None
) -> SnapshotAnswer:
    """Read and check all files that a snapshot needs. `spoiled` has the result once `verifying` is false again."""
    found = await run_sync(find_snapshot, ctx, caller, snapshot, namespace)
    catalogue.require_ready(found)
    await run_sync(
        partial(verification.request, ctx, found, by=caller.by, is_admin=caller.may(Permission.EXCEED_LIMITS)),
        limiter=_requests,
    )
    request.app.state.verifier.wake()
    return await run_sync(show_snapshot, ctx, caller, found.uuid)


@router.delete(
    "/snapshots/{snapshot}",
    operation_id="snapshot_delete",
    status_code=204,
    response_class=Response,
    responses=errors(404, 409),
)
@needs(Permission.MANAGE_SNAPSHOTS)
@takes_dry_run
async def delete_snapshot(
    ctx: ContextDep, caller: CallerDep, snapshot: Reference, namespace: InNamespace = None
) -> None:
    """Delete a snapshot, or cancel its import. It is refused while a disk is being made from it.

    Only the admin deletes one that is `required`.
    """
    found = await run_sync(find_snapshot, ctx, caller, snapshot, namespace)
    may_waive = caller.may(Permission.WAIVE_SAFEGUARDS)
    await run_sync(partial(catalogue.delete, ctx, found, may_waive=may_waive, by=caller.by), limiter=_requests)


@router.get(
    "/snapshots/{snapshot}/disk",
    operation_id="snapshot_export",
    response_class=Response,
    responses={200: FILE_CONTENT, **errors(404, 409)},
)
@needs(Permission.READ_GUEST_DATA)
async def export_snapshot(
    ctx: ContextDep, caller: CallerDep, snapshot: Reference, namespace: InNamespace = None, disk: HeldDiskName = ROOT
) -> Response:
    """Download one disk of a snapshot as a qcow2 file. Compare it with that disk's `sha256`.

    A disk that is stored as an increment gets a 409. Join its `files` instead, as the clients do.
    """
    found = await run_sync(find_snapshot, ctx, caller, snapshot, namespace)
    catalogue.require_ready(found)
    content = catalogue.content_of(found, disk)
    if found.is_increment(disk):
        problem = f"snapshot {found.name} holds only the changes since an earlier one"
        raise Conflict(f"{problem}, and this download cannot join them; use `fleet snapshot export`", state="increment")
    store = DiskSnapshotStore(ctx.settings)
    await run_sync(audit_entries.record_download, ctx.database, found, disk, caller.by)
    file = await run_sync(reading.open_whole, ctx.database, store, found, disk, limiter=_exports)
    response = streamed(Download(file, content.size_bytes), _exports)
    stem = f"{found.name}-{disk}" if found.holds_data_disks else found.name
    response.headers["Content-Disposition"] = f'attachment; filename="{stem}.qcow2"'
    return response


@router.get("/snapshots/{snapshot}/files", operation_id="snapshot_files", responses=errors(404, 409))
@needs(Permission.READ_GUEST_DATA)
def list_files(
    ctx: ContextDep, caller: CallerDep, snapshot: Reference, namespace: InNamespace = None, disk: HeldDiskName = ROOT
) -> DiskFilesAnswer:
    """List the stored files that make up one disk of a snapshot. The audit log counts this as a new download."""
    found = _find_holding(ctx, caller, snapshot, namespace, disk)
    files = reading.files_of(ctx.database, found, disk)
    audit_entries.record_download(ctx.database, found, disk, caller.by)
    chain = [StoredFileAnswer.of(file) for file in files.chain]
    return DiskFilesAnswer(chain=chain, sums=files.sums and StoredFileAnswer.of(files.sums))


@router.get(
    "/snapshots/{snapshot}/files/{file}",
    operation_id="snapshot_read_file",
    response_class=Response,
    responses={200: FILE_CONTENT, **errors(404, 409)},
)
@needs(Permission.READ_GUEST_DATA)
async def read_file(
    *,
    ctx: ContextDep,
    caller: CallerDep,
    request: Request,
    snapshot: Reference,
    file: FileId,
    offset: RangeOffset,
    count: RangeCount,
    namespace: InNamespace = None,
    disk: HeldDiskName = ROOT,
) -> Response:
    """Download a range of one of these files."""
    found = await run_sync(_find_holding, ctx, caller, snapshot, namespace, disk)
    store = DiskSnapshotStore(ctx.settings)
    span = range(offset, offset + count)
    read = partial(reading.read_range, ctx.database, store, found, disk_name=disk, file_id=file, span=span)
    content = await run_sync(read, limiter=_exports)
    await run_sync(audit_entries.record_range, ctx.database, found, disk, caller.by)
    if file != SUMS_ID and request.headers.get("user-agent", "").startswith(_REFUSES_MARKS):
        content = increment_mark.unmarked(content, offset)
    return Response(content, media_type=BINARY)


def _find_holding(ctx: Context, caller: Caller, reference: str, namespace: str | None, disk: str) -> DiskSnapshot:
    found = find_snapshot(ctx, caller, reference, namespace)
    catalogue.require_ready(found)
    catalogue.content_of(found, disk)  # refuses a disk that it lacks
    return found
