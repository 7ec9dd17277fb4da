"""Deleting instances under `/sf`. `instance_view.py` says which may be deleted, and why."""

from collections.abc import Sequence
from contextlib import suppress
from typing import Final, Literal

from anyio.to_thread import run_sync
from starlette.responses import Response

from fleet.api.access import needs
from fleet.api.dependencies import CallerDep, ContextDep
from fleet.api.routers.instances import visible_instance
from fleet.api.routing import make_router
from fleet.api.schemas import json_response
from fleet.api.shakenfist import PREFIX
from fleet.api.shakenfist.instance_view import why_not_as_sent
from fleet.api.shakenfist.instances import ANYWHERE, Reference, Within, find, instance_response, pages
from fleet.api.shakenfist.waiting import wait_for
from fleet.ledger.records.instances import InstanceView
from fleet.ledger.records.requests import shakenfist_requests
from fleet.model.access.permissions import Permission
from fleet.model.body_problems import StrictModel
from fleet.model.errors import Conflict, NoSuch
from fleet.model.input_errors import invalid
from fleet.model.lifecycle import InstanceState
from fleet.model.request import Name
from fleet.services.access import namespaces
from fleet.services.access.authentication import Caller
from fleet.services.base.context import Context
from fleet.services.operations.deletion.delete import delete_instance, require_deletable
from fleet.services.operations.engine.held_operation import GONE
from fleet.services.operations.engine.submit import AcceptedRequest

router = make_router("shakenfist", PREFIX)
AT_ONCE_MAX: Final = 1000


class Everything(StrictModel):
    confirm: Literal[True]
    namespace: Name | None = None
    clean_wait: bool = False  # an option for networks


def _require_deletable(ctx: Context, views: Sequence[InstanceView]) -> None:
    sent = shakenfist_requests.of_instances(ctx.database, [view.uuid for view in views])
    for view in views:
        require_deletable(ctx.database, view)
        if reason := why_not_as_sent(view, sent.get(view.uuid)):
            remedy = f"if you mean to delete it, run `fleet instance delete {view.uuid}`"
            raise Conflict(f"instance {view.name} {reason}, so /sf deletes nothing; {remedy}")


async def _wait_behind_copies(ctx: Context, deletes: Sequence[AcceptedRequest]) -> None:
    """A delete fails with the copy that it waits for. The client would ask for the state `deleted` in vain."""
    held_up = [accepted.operation_id for accepted in deletes if accepted.operation_id and accepted.state not in GONE]
    await wait_for(ctx.database, held_up)


@router.delete("/instances/{uuid}")
@needs(Permission.MANAGE_GUESTS)
async def delete(ctx: ContextDep, caller: CallerDep, uuid: Reference, within: Within = ANYWHERE) -> Response:
    def request() -> AcceptedRequest:
        view = find(ctx, caller, uuid, within)
        if view.state is InstanceState.DELETED:
            raise NoSuch("instance")
        _require_deletable(ctx, [view])
        return delete_instance(ctx, view.uuid, caller.scope, by=caller.by)

    accepted = await run_sync(request)
    await _wait_behind_copies(ctx, [accepted])
    return await run_sync(lambda: instance_response(ctx, caller, visible_instance(ctx, caller, accepted.uuid)))


def _all_deletable(ctx: Context, caller: Caller, namespace: str | None) -> list[str]:
    if caller.may(Permission.MANAGE_CLUSTER) and namespace is None:
        raise invalid("namespace", "the admin must name the namespace whose instances are deleted")
    uuids: list[str] = []
    for views in pages(ctx, caller, namespace=namespaces.target(ctx.database, caller, namespace)):
        _require_deletable(ctx, views)
        uuids += [view.uuid for view in views]
        if len(uuids) > AT_ONCE_MAX:
            raise Conflict(f"the namespace has more than {AT_ONCE_MAX} instances; delete them one by one")
    return uuids


@router.delete("/instances")
@needs(Permission.MANAGE_GUESTS)
async def delete_all(ctx: ContextDep, caller: CallerDep, body: Everything) -> Response:
    """Delete a namespace's instances, or none if one of them may not be deleted."""
    deletes = []

    def delete_one(uuid: str) -> None:
        with suppress(NoSuch):  # another request has deleted it
            deletes.append(delete_instance(ctx, uuid, caller.scope, by=caller.by))

    uuids = await run_sync(_all_deletable, ctx, caller, body.namespace)
    for uuid in uuids:  # other requests get the thread in between
        await run_sync(delete_one, uuid)
    await _wait_behind_copies(ctx, deletes)
    return json_response(uuids)


@router.delete("/networks")
@router.delete("/artifacts")
@needs(Permission.MANAGE_GUESTS)
async def delete_nothing(body: Everything) -> Response:
    """`namespace clean` sends these after it has deleted the instances."""
    return json_response([])
