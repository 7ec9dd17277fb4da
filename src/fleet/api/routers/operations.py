"""`/operations`: work that the nodes carry out."""

from typing import Final

from pydantic import Field

from fleet.api.access import needs
from fleet.api.dependencies import CallerDep, ContextDep, InstanceQuery
from fleet.api.dry_run import takes_dry_run
from fleet.api.id_paths import IdPath, resolve_id
from fleet.api.paging import Page, PagingQuery
from fleet.api.problems import errors
from fleet.api.routing import make_router
from fleet.api.schemas import NullIfEmpty, ResponseModel, Timestamp
from fleet.api.tag_view import TagView
from fleet.ledger.records import instances, operations
from fleet.model.access.permissions import Permission
from fleet.model.body_problems import StrictModel
from fleet.model.errors import Forbidden, NoSuch
from fleet.model.lifecycle import OperationKind, OperationState
from fleet.model.operations.migration import PAUSE_SECONDS_MAX
from fleet.model.operations.operation import OperationView
from fleet.model.request import Name
from fleet.services.access.authentication import Caller
from fleet.services.access.caller import NODES_ONLY
from fleet.services.base.context import Context
from fleet.services.operations.engine import cancel, retry
from fleet.services.operations.moves import finish_migration

router = make_router("operations", "/operations")


class OperationAnswer(ResponseModel):
    uuid: str
    kind: OperationKind
    requested_kind: OperationKind = Field(description="Like `kind`, but `resize` for a resize that moves its guest")
    state: OperationState
    instance_uuid: str
    instance_name: str | None = Field(None, description="Its current name; null once its record is removed")
    namespace: str
    node: str | None
    step: str
    attempts: int
    attempts_max: int
    error: str | None
    requested_by: NullIfEmpty = Field(description="A key, a person, or a part of fleet; null: unknown")
    created_at: Timestamp
    updated_at: Timestamp
    finished_at: Timestamp | None
    deadline_at: Timestamp | None = Field(
        description="It fails if it is not done by then. A copy that advances renews a default deadline; null: none"
    )
    cancel_requested_at: Timestamp | None
    progress: str = Field(description="Progress of the current attempt, for people; may be empty")
    progress_percent: int | None = Field(description="How much of the activity in `progress` is done; null: unknown")
    throttle_percent: int = Field(description="By how much a migration slows the guest's vCPUs now")
    max_pause_seconds: int | None = Field(description="Set once a migration has been told to finish")
    shutdown_seconds: int = Field(description="How long a graceful stop or reboot waits for the guest; otherwise 0")
    power_cut: bool = Field(description="A panicked guest, or one that a recovery stopped, lost its power")
    warnings: list[str] = Field(description="About its result, for people")


class FinishBody(StrictModel):
    max_pause_seconds: int = Field(
        PAUSE_SECONDS_MAX, ge=1, le=PAUSE_SECONDS_MAX, description="Pause the guest once the rest should take no longer"
    )


AT_ONCE: Final = FinishBody()


def _answer(ctx: Context, operation: OperationView) -> OperationAnswer:
    names = instances.names_by_uuid(ctx.database, [operation.instance_uuid])
    return OperationAnswer.of(operation, instance_name=names.get(operation.instance_uuid))


def _visible(ctx: Context, caller: Caller, uuid: IdPath) -> OperationView:
    db = ctx.database
    found = operations.get(db, resolve_id(ctx, "operation", uuid, caller.reach))
    if found is None:
        raise NoSuch("operation")
    is_visible = found.node == caller.node if caller.node else caller.sees(found.namespace)
    tag_view = TagView.of(db, caller)
    if not is_visible or not tag_view.reached([found.uuid]):
        raise NoSuch("operation")
    return tag_view.operation(found)


@router.get("", operation_id="operation_list")
@needs(Permission.READ_OPERATIONS)
def list_operations(
    ctx: ContextDep,
    caller: CallerDep,
    paging: PagingQuery,
    instance: InstanceQuery,
    state: OperationState | None = None,
    node: Name | None = None,
) -> Page[OperationAnswer]:
    """List operations, newest first. A node's token lists those of that node."""
    if caller.node and node not in {None, caller.node}:
        raise Forbidden(NODES_ONLY)
    found = operations.listing(
        ctx.database,
        paging.limit + 1,
        reach=None if caller.node else caller.reach,
        state=state,
        instance=instance,
        node=caller.node or node,
        before=paging.position(),
    )
    names = instances.names_by_uuid(ctx.database, {view.instance_uuid for view in found})
    return paging.page(
        list(map(TagView.of(ctx.database, caller).operation, found)),
        lambda view: OperationAnswer.of(view, instance_name=names.get(view.instance_uuid)),
        lambda view: f"{view.created_at}.{view.uuid}",
    )


@router.get("/{uuid}", operation_id="operation_show", responses=errors(404))
@needs(Permission.READ_OPERATIONS)
def show_operation(ctx: ContextDep, caller: CallerDep, uuid: IdPath) -> OperationAnswer:
    """Show an operation."""
    return _answer(ctx, _visible(ctx, caller, uuid))


@router.post("/{uuid}/retry", operation_id="operation_retry", responses=errors(404, 409))
@needs(Permission.MANAGE_NODE_WORK)
@takes_dry_run
def retry_operation(ctx: ContextDep, caller: CallerDep, uuid: IdPath) -> OperationAnswer:
    """Retry a failed operation from its first attempt, behind the instance's other ones. For the admin or its node.

    A failed resize, fork, migration or evacuation has released its reservation, so request it again instead.
    """
    operation = _visible(ctx, caller, uuid)
    return _answer(ctx, retry.retry(ctx, operation, by=caller.by, node_id=caller.node_id))


@router.post("/{uuid}/cancel", operation_id="operation_cancel", responses=errors(404, 409))
@needs(Permission.MANAGE_NODE_WORK)
@takes_dry_run
def cancel_operation(ctx: ContextDep, caller: CallerDep, uuid: IdPath) -> OperationAnswer:
    """Cancel an operation. For the admin or its node.

    If a worker holds it, that worker undoes it, unless it ends first. A delete, a running start, and a
    migration whose guest has left cannot be cancelled.
    """
    operation = _visible(ctx, caller, uuid)
    return _answer(ctx, cancel.cancel(ctx, operation, by=caller.by, node_id=caller.node_id))


@router.post("/{uuid}/finish", operation_id="operation_finish", responses=errors(404, 409))
@needs(Permission.MANAGE_CLUSTER)
@takes_dry_run
def finish_operation(ctx: ContextDep, caller: CallerDep, uuid: IdPath, body: FinishBody = AT_ONCE) -> OperationAnswer:
    """Tell a migration to finish now. Once the disks are copied, the guest pauses until its memory has arrived."""
    operation = _visible(ctx, caller, uuid)
    return _answer(ctx, finish_migration.finish(ctx, operation, body.max_pause_seconds, by=caller.by))
