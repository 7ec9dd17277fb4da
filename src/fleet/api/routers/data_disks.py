"""`/instances/{uuid}/disks`."""

from dataclasses import replace
from typing import Any, Final

from anyio import sleep
from anyio.to_thread import run_sync
from fastapi import Request
from starlette.responses import Response

from fleet.api.access import needs
from fleet.api.dependencies import CallerDep, ContextDep, InstancePath, RetryKeyDep
from fleet.api.disk_schemas import AddDiskBody, DiskChangeAnswer, MoveDiskBody, UpdateDiskBody
from fleet.api.dry_run import takes_dry_run
from fleet.api.expected_body import NOTHING_EXPECTED, ExpectedBody
from fleet.api.problems import errors
from fleet.api.routers.instances import POLL_SECONDS, refusal_response, sees_nodes
from fleet.api.routing import make_router
from fleet.api.schemas import json_response
from fleet.api.throttles import CpuThrottle
from fleet.ledger.records.snapshots import snapshot_policies, unsaved_guests
from fleet.model.access.permissions import Permission
from fleet.model.errors import Forbidden
from fleet.model.snapshots.snapshot_minimum import GuestChoices
from fleet.services.access.authentication import Caller
from fleet.services.base.context import Context
from fleet.services.base.idempotency import RetryKey
from fleet.services.explaining.disk_dry_run import foresee, foresee_move
from fleet.services.operations.disks import disk_move_requests
from fleet.services.operations.disks.disk_requests import (
    AddDisk,
    ChangingDisk,
    DiskRequest,
    RemoveDisk,
    UpdateDisk,
    change_disk,
    finished_add,
)
from fleet.services.operations.engine.submit import own_instance
from fleet.services.scheduling.place import Refusal

router = make_router("instances", "/instances")
PORT_WAIT_SECONDS: Final = 5
ACCEPTED: Final[dict[str, Any]] = {"status_code": 202, "response_model": DiskChangeAnswer}
AT_ONCE: Final[dict[int | str, Any]] = {
    200: {"model": DiskChangeAnswer, "description": "A dry run, or nothing is left to do"}
}


@router.post(
    "/{uuid}/disks", operation_id="instance_disk_add", responses=AT_ONCE | errors(404, 409, 422, 507), **ACCEPTED
)
@needs(Permission.MANAGE_GUESTS, has_preview=True)
async def add_disk(
    request: Request, ctx: ContextDep, caller: CallerDep, uuid: InstancePath, key: RetryKeyDep, body: AddDiskBody
) -> Response:
    """Add an empty data disk on the instance's node. A refusal names the nodes that have room.

    The answer waits up to 5 s, to say whether a running guest has a free port. A sleeping guest is restored first.
    """
    config = await run_sync(ctx.configuration)
    wanted = AddDisk(body.with_pool(config.new_disks_pool).disk)
    if body.dry_run:
        return await _dry_run(request, ctx, caller, uuid, wanted)
    result = await run_sync(_change, ctx, caller, uuid, wanted, key)
    for _ in range(round(PORT_WAIT_SECONDS / POLL_SECONDS)):
        if isinstance(result, Refusal) or result.needs_restart is not None:
            break
        await sleep(POLL_SECONDS)
        result = await run_sync(finished_add, ctx.database, result) or result
    return await run_sync(_response, ctx, result)


@router.patch(
    "/{uuid}/disks/{name}", operation_id="instance_disk_update", responses=AT_ONCE | errors(404, 409, 507), **ACCEPTED
)
@needs(Permission.MANAGE_GUESTS, has_preview=True)
async def update_disk(
    request: Request, ctx: ContextDep, caller: CallerDep, uuid: InstancePath, name: str, body: UpdateDiskBody
) -> Response:
    """Grow a data disk on the instance's node, or change whether snapshots hold it. The latter needs no operation."""
    wanted = UpdateDisk(name, body.size_gb, body.snapshot, body.expected)
    if body.dry_run:
        return await _dry_run(request, ctx, caller, uuid, wanted)
    return await run_sync(lambda: _response(ctx, _change(ctx, caller, uuid, wanted, None)))


@router.post(
    "/{uuid}/disks/{name}/move",
    operation_id="instance_disk_move",
    responses=AT_ONCE | errors(404, 409, 507),
    **ACCEPTED,
)
@needs(Permission.MANAGE_GUESTS, has_preview=True)
async def move_disk(
    request: Request, ctx: ContextDep, caller: CallerDep, uuid: InstancePath, name: str, body: MoveDiskBody
) -> Response:
    """Move a disk to another pool of the instance's node, also while the guest runs. The root disk is `root`.

    Both pools are charged until the move has ended. A sleeping guest is restored first.
    """
    if body.assume_current and not caller.may(Permission.WAIVE_SAFEGUARDS):
        raise Forbidden("only the admin can say which copy of a disk is current")

    def respond() -> Response:
        names_nodes = sees_nodes(ctx, caller)
        if body.dry_run:
            result = foresee_move(
                ctx, uuid, caller.scope, name, body.pool, expected=body.expected, names_nodes=names_nodes
            )
        elif body.assume_current:
            result = disk_move_requests.assume_current(ctx, uuid, name, body.pool, by=caller.by)
        else:
            result = disk_move_requests.move_disk(
                ctx, uuid, caller.scope, name, body.pool, expected=body.expected, names_nodes=names_nodes, by=caller.by
            )
        return _response(ctx, result)

    throttle: CpuThrottle = request.app.state.explain_throttle
    return await (throttle.run(caller.namespace, respond) if body.dry_run else run_sync(respond))


@router.delete("/{uuid}/disks/{name}", operation_id="instance_disk_remove", responses=errors(404, 409, 422), **ACCEPTED)
@needs(Permission.MANAGE_GUESTS)
@takes_dry_run
def remove_disk(
    ctx: ContextDep,
    caller: CallerDep,
    uuid: InstancePath,
    name: str,
    key: RetryKeyDep,
    body: ExpectedBody = NOTHING_EXPECTED,
) -> Response:
    """Remove a data disk and destroy its data. A protected instance is refused.

    If a running guest does not release the disk within 60 s, the operation fails and the disk stays.
    `expected` may have the disk's fields, and as `id` its entry in the instance's `disk_ids`, or null.
    """
    return _response(ctx, _change(ctx, caller, uuid, RemoveDisk(name, body.expected), key))


def _change(
    ctx: Context, caller: Caller, uuid: str, wanted: DiskRequest, key: RetryKey | None
) -> ChangingDisk | Refusal:
    is_exception = _is_exception(ctx, caller, uuid, wanted)
    result = change_disk(
        ctx, uuid, caller.scope, wanted, retry_key=key, names_nodes=sees_nodes(ctx, caller), by=caller.by
    )
    if is_exception and not isinstance(result, Refusal):
        unsaved_guests.waive(ctx.database, [uuid])
    return result


def _is_exception(ctx: Context, caller: Caller, uuid: str, wanted: DiskRequest) -> bool:
    """Whether the admin leaves a disk out that the cluster's snapshot policy covers. Raises Forbidden for a tenant."""
    if isinstance(wanted, RemoveDisk):
        return False
    instance = own_instance(ctx.database, uuid, caller.scope)
    before = GuestChoices.of(instance.request, has_root=instance.disk_gb > 0)
    is_saved = wanted.disk.snapshot if isinstance(wanted, AddDisk) else wanted.snapshot is not False
    if is_saved and before.has_root:
        return False
    after = replace(before, left_out=before.left_out | {wanted.name})
    may_waive = caller.may(Permission.WAIVE_SAFEGUARDS)
    return snapshot_policies.require_minimum(ctx.database, instance.namespace, before, after, may_waive=may_waive)


async def _dry_run(request: Request, ctx: Context, caller: Caller, uuid: str, wanted: DiskRequest) -> Response:
    def preview() -> Response:
        _is_exception(ctx, caller, uuid, wanted)
        return _response(ctx, foresee(ctx, uuid, caller.scope, wanted, names_nodes=sees_nodes(ctx, caller)))

    throttle: CpuThrottle = request.app.state.explain_throttle
    return await throttle.run(caller.namespace, preview)


def _response(ctx: Context, result: ChangingDisk | Refusal) -> Response:
    if isinstance(result, Refusal):
        return refusal_response(ctx, result)
    content = DiskChangeAnswer.of(result).model_dump(exclude=None if result.warnings else {"warnings"})
    if result.operation_id is None:
        return json_response(content)
    return json_response(content, 202, {"Location": f"/operations/{result.operation_id}"})
