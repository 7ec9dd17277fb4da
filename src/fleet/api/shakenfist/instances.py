"""`/sf/instances`. The client sends its options as a JSON body, also with GET and DELETE."""

from collections.abc import Iterator, Sequence
from typing import Annotated, Any, Final
from uuid import UUID

from fastapi import Path, Request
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
from fleet.api.routers.instances import refusal_response, require_timeline, sees_nodes, visible_instance, visible_page
from fleet.api.routing import make_router
from fleet.api.schemas import NO_STORE, json_response
from fleet.api.shakenfist import PREFIX, instance_view
from fleet.api.shakenfist.events import NEWEST, EventOptions, events_response
from fleet.api.shakenfist.instance_request import CreateBody
from fleet.api.shakenfist.lists import PAGE, whole_list
from fleet.ledger.records.events import Event
from fleet.ledger.records.history import repeated_events
from fleet.ledger.records.instances import InstanceView
from fleet.ledger.records.queue import copies
from fleet.ledger.records.requests import shakenfist_requests
from fleet.model.access.permissions import Permission
from fleet.model.body_problems import StrictModel
from fleet.model.errors import NoSuch
from fleet.model.instances.guest_warnings import guest_warnings
from fleet.model.lifecycle import InstanceState
from fleet.model.request import Name
from fleet.services.access import namespaces
from fleet.services.access.authentication import Caller
from fleet.services.base.context import Context
from fleet.services.operations.creation.create import create_instance
from fleet.services.operations.creation.new_instance import image_of
from fleet.services.scheduling import misspellings
from fleet.services.scheduling.place import Refusal

router = make_router("shakenfist", PREFIX)
Reference = Annotated[InstanceReference, Path()]


class ListOptions(StrictModel):
    all: bool = False  # also the deleted ones


class Within(StrictModel):
    """Where to look for a name. With a uuid it is a guard: an instance of another namespace is not found."""

    namespace: Name | None = None


LIVE: Final = ListOptions()
ANYWHERE: Final = Within()


def find(ctx: Context, caller: Caller, reference: UUID | str, within: Within) -> InstanceView:
    if within.namespace is not None:
        namespaces.get(ctx.database, caller, within.namespace, deleted=caller.may(Permission.READ_CLUSTER))
    view = visible_instance(ctx, caller, resolve_instance(ctx, caller, reference, within.namespace))
    if within.namespace not in {None, view.namespace}:
        raise NoSuch("instance")
    return view


def _documents(
    ctx: Context, caller: Caller, views: Sequence[InstanceView], *, is_echo: bool = False
) -> list[dict[str, Any]]:
    """`is_echo`: the caller has just sent the user data."""
    uuids = [view.uuid for view in views]
    sent = shakenfist_requests.of_instances(ctx.database, uuids)
    waiting = copies.with_waiting_delete(ctx.database, uuids)
    with_user_data = caller.may(Permission.READ_GUEST_DATA)
    documents = [
        instance_view.document(
            view, sent.get(view.uuid), with_user_data=with_user_data, awaits_delete=view.uuid in waiting
        )
        for view in views
    ]
    read = [view.uuid for view, document in zip(views, documents, strict=True) if document.get("user_data")]
    if not is_echo:
        repeated_events.record(
            ctx.database, [Event("instance", uuid, "user data read", {}, by=caller.by) for uuid in read]
        )
    return documents


def instance_response(
    ctx: Context, caller: Caller, view: InstanceView, *, is_echo: bool = False, **further: Any
) -> Response:
    (document,) = _documents(ctx, caller, [view], is_echo=is_echo)
    return json_response(instance_view.with_defaults(document) | further, headers=NO_STORE)


def pages(
    ctx: Context, caller: Caller, *, namespace: str | None = None, state: str | None = None
) -> Iterator[list[InstanceView]]:
    """The consumer limits their number."""
    views, cursor = visible_page(ctx, caller, PAGE, None, namespace, state=state)
    yield views
    while cursor is not None:
        views, cursor = visible_page(ctx, caller, PAGE, cursor, namespace, state=state)
        yield views


@router.post("/instances")
@needs(Permission.MANAGE_GUESTS)
def create(ctx: ContextDep, caller: CallerDep, body: CreateBody, retry_key: RetryKeyDep) -> Response:
    namespace = namespaces.target(ctx.database, caller, body.namespace)
    bases = {disk.base: image_of(ctx, disk.base) for disk in body.disk if disk.base}
    images = {name: image for name, image in bases.items() if image is not None}
    request = body.request(images)
    created = create_instance(ctx, namespace, request, retry_key, shakenfist_request=body.record(images), by=caller.by)
    if isinstance(created, Refusal):
        nearest = misspellings.of_refusal(
            ctx, created.code, [body.placed_on], request.image, sees_nodes=caller.may(Permission.SEE_NODES)
        )
        return refusal_response(ctx, created, nearest=nearest)
    warnings = [*created.warnings, *guest_warnings(request), *misspellings.tag_warnings(ctx, namespace, request)]
    return instance_response(ctx, caller, visible_instance(ctx, caller, created.uuid), is_echo=True, warnings=warnings)


@router.get("/instances")
@needs(Permission.READ_GUESTS)
async def list_instances(request: Request, ctx: ContextDep, caller: CallerDep, options: ListOptions = LIVE) -> Response:
    def read() -> Iterator[dict[str, Any]]:
        listed: set[str] = set()  # one that is deleted meanwhile is in both lists
        for state in (None, InstanceState.DELETED) if options.all else (None,):
            for views in pages(ctx, caller, state=state):
                yield from _documents(ctx, caller, [view for view in views if view.uuid not in listed])
                listed.update(view.uuid for view in views)

    return await whole_list(request, caller, read, "fleet instance list")


@router.get("/instances/{uuid}")
@needs(Permission.READ_GUESTS)
def show(ctx: ContextDep, caller: CallerDep, uuid: Reference, within: Within = ANYWHERE) -> Response:
    (document,) = _documents(ctx, caller, [find(ctx, caller, uuid, within)])
    shown = instance_view.with_defaults(document)
    if within.namespace is not None:  # not the command line, but perhaps a play that says `video: null`
        shown["video"] = document["video"]
    return json_response(shown, headers=NO_STORE)


@router.get("/instances/{uuid}/interfaces")
@needs(Permission.READ_GUESTS)
def list_interfaces(ctx: ContextDep, caller: CallerDep, uuid: InstancePath) -> Response:
    return json_response(instance_view.interfaces_of(visible_instance(ctx, caller, uuid)))


@router.get("/instances/{uuid}/events")
@needs(Permission.READ_GUESTS)
def list_events(ctx: ContextDep, caller: CallerDep, uuid: InstancePath, options: EventOptions = NEWEST) -> Response:
    require_timeline(ctx, caller, uuid)
    hide_nodes = not sees_nodes(ctx, caller)
    return events_response(
        lambda search: search.instance_timeline(ctx, caller, uuid, stages=True), options, hide_nodes=hide_nodes
    )
