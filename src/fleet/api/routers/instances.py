"""`/instances` and `/placements/explain`: what the product is for."""

from __future__ import annotations

from typing import Annotated, Any
from uuid import UUID

from anyio import CapacityLimiter
from anyio.to_thread import run_sync
from fastapi import APIRouter, Query, Request
from starlette.responses import Response

from fleet.api.answers import LIMIT_DEFAULT, answer, iso, page, position
from fleet.api.bodies import StrictRoute
from fleet.api.dependencies import (
    NO_INSTANCE,
    CallerDep,
    CursorQuery,
    InstancePath,
    KeyHeader,
    LimitQuery,
    Services,
    ServicesDep,
    find_instance,
    retry_key,
)
from fleet.api.problems import problem
from fleet.api.routers.events import FilterDep, NewestFirstQuery, timeline_page
from fleet.api.schemas import (
    AcceptedAnswer,
    ConsoleAnswer,
    CreatedAnswer,
    DecisionAnswer,
    ExplainAgainBody,
    ExplainBody,
    InstanceAnswer,
    MigrateBody,
    Page,
    StopBody,
    TimelineAnswer,
    documented,
)
from fleet.ledger.records import instances
from fleet.ledger.records.instances import InstanceView, Position
from fleet.model.errors import Forbidden, NotFound, NotSupported
from fleet.model.lifecycle import InstanceState, OperationKind
from fleet.model.request import InstanceRequest, Name, Reason
from fleet.services.access import namespaces
from fleet.services.access.authentication import Caller
from fleet.services.explaining import remedies
from fleet.services.explaining.explain import explain, explain_again
from fleet.services.explaining.timeline import refused_create
from fleet.services.explaining.why import WhyAnswer, why
from fleet.services.instances import node_queries as console_log
from fleet.services.instances.operation_requests import change_power, delete_instance
from fleet.services.scheduling.create_batch import WaitingCreate
from fleet.services.scheduling.migrate import migrate_instance
from fleet.services.scheduling.place import Refusal
from fleet.services.scheduling.supported import refuse_unsupported

router = APIRouter(route_class=StrictRoute, tags=["instances"])
NODES_SHOWN_MAX = 1000
OFFSET_MAX = 2**53
CHARACTER_BYTES_MAX = 4
POLITELY = StopBody()
ANYWHERE = MigrateBody()
POWERING = {
    200: {"model": AcceptedAnswer, "description": "It is in that state already"},
    **documented(404, 409, success=AcceptedAnswer, status=202, description="Accepted, or under way already"),
}
_consoles = CapacityLimiter(4)


def show(view: InstanceView) -> dict[str, Any]:
    """An instance as it is answered."""
    return {
        "uuid": view.uuid,
        "name": view.name,
        "namespace": view.namespace,
        "state": view.state,
        "node": view.node,
        "cpus": view.cpus,
        "memory_mb": view.memory_mb,
        "disk_gb": view.disk_gb,
        "image": view.image,
        "tags": view.tags,
        "metadata": _metadata(view),
        "gpus": view.request.get("gpus", 0),
        "gpu_kind": view.request.get("gpu_kind", ""),
        "gpu_profile": view.request.get("gpu_profile", ""),
        "gpu_uuids": list(view.gpu_uuids),
        "networks": view.request.get("networks", []),
        "addresses": view.guest.get("addresses", []),
        "ports": view.guest.get("ports", {}),
        "machine": view.guest.get("machine", ""),
        "external": view.external,
        "origin": view.origin,
        "placement_attempts": view.placement_attempts,
        "decision_id": view.decision_id,
        "error": view.error,
        "created_at": iso(view.created_at_us),
        "updated_at": iso(view.updated_at_us),
    }


def _metadata(view: InstanceView) -> dict[str, Any]:
    """The metadata as given; tag affinity stands in it wherever it was given."""
    given = dict(view.request.get("metadata") or {})
    affinity = view.request.get("affinity")
    return given if affinity is None else {**given, "affinity": affinity}


def refused(services: Services, refusal: Refusal) -> Response:
    """A placement's no: its code, its sentence, how many nodes each stage dropped for which reason, what would help."""
    ctx, find = services.context, refusal.remedies
    found = None if find is None else ctx.allowance.spend(ctx.elapsed, find)
    wrong = refusal.code == "invalid_request"
    extra = {
        "errors": [{"field": refusal.stage, "message": refusal.detail}] if wrong else None,
        "stage": refusal.stage or None,
        "transient": refusal.transient,
        "counts": refusal.counts,
        "decision_id": refusal.decision_id,
        **refusal.extra,
        "remedies": None if found is None else remedies.forms(found),
    }
    return problem(refusal.code, refusal.detail, **extra)


def target_namespace(services: Services, caller: Caller, named: str | None) -> str:
    """The namespace a body is for: the own one, or, for the admin, any that exists."""
    if named is None or named == caller.namespace:
        return caller.namespace
    return namespaces.get(services.database, caller, named).name


@router.post(
    "/instances",
    status_code=201,
    responses=documented(404, 409, 422, 507, success=CreatedAnswer, status=201, description="Admitted"),
    response_model=None,
)
async def create(
    *, request: Request, caller: CallerDep, body: InstanceRequest, idempotency_key: KeyHeader = None
) -> Response:
    """Choose a node, charge it, and let its worker make the instance; an external one is its caller's to make."""
    # Called directly: FastAPI would resolve the caller a second time for a nested dependency.
    key = await retry_key(request, caller, idempotency_key)
    services, namespace = request.app.state.services, caller.namespace
    if body.namespace not in {None, namespace}:
        namespace = await run_sync(target_namespace, services, caller, body.namespace)
    refuse_unsupported(body)
    made = await request.app.state.batcher.create(WaitingCreate(namespace, body, key), len(await request.body()))
    if isinstance(made, Refusal):
        return await run_sync(refused, services, made)
    content = {
        "uuid": made.uuid,
        "node": made.node,
        "decision_id": made.decision_id,
        "operation_id": made.operation_id or None,
        "state": made.state,
    }
    return answer(content, 201, {"Location": f"/instances/{made.uuid}"})


@router.get("/instances", responses=documented(success=Page[InstanceAnswer]), response_model=None)
def list_instances(
    *,
    services: ServicesDep,
    caller: CallerDep,
    limit: LimitQuery = LIMIT_DEFAULT,
    cursor: CursorQuery = None,
    state: InstanceState | None = None,
    node: Annotated[Name | None, Query()] = None,
    name: Annotated[Name | None, Query()] = None,
    namespace: Annotated[Name | None, Query()] = None,
) -> Response:
    """Instances, youngest first; deleted ones only with `state=deleted`."""
    scope = caller.scope
    if namespace is not None:
        scope = namespaces.get(services.database, caller, namespace).name
    at = position(cursor)
    found = instances.listing(
        services.database,
        scope,
        limit + 1,
        None if at is None else Position(*at),
        state=state,
        node=node,
        name=name,
    )
    return page(found, limit, show, lambda view: f"{view.created_at_us}.{view.uuid}")


@router.get("/instances/{uuid}", responses=documented(404, success=InstanceAnswer), response_model=None)
def show_instance(*, services: ServicesDep, caller: CallerDep, uuid: InstancePath) -> Response:
    """One instance."""
    return answer(show(_visible(services, caller, uuid)))


@router.delete(
    "/instances/{uuid}",
    status_code=202,
    responses={
        200: {"model": AcceptedAnswer, "description": "It was external or lost and is deleted"},
        **documented(404, 409, success=AcceptedAnswer, status=202, description="Accepted"),
    },
    response_model=None,
)
def delete(
    *,
    services: ServicesDep,
    caller: CallerDep,
    uuid: InstancePath,
    delete_disks: Annotated[bool, Query(description="also delete the disks of an adopted guest")] = False,
) -> Response:
    """Delete an instance: its node's worker does it, then its room is free again. An external one frees it at once."""
    _visible(services, caller, uuid)
    accepted = delete_instance(services.context, str(uuid), caller.scope, delete_disks=delete_disks, by=caller.by)
    return _accepted(accepted.uuid, accepted.state, accepted.operation_id or None)


@router.get("/instances/{uuid}/events", responses=documented(404, success=Page[TimelineAnswer]), response_model=None)
def instance_events(
    *,
    services: ServicesDep,
    caller: CallerDep,
    uuid: InstancePath,
    wanted: FilterDep,
    limit: LimitQuery = LIMIT_DEFAULT,
    cursor: CursorQuery = None,
    newest_first: NewestFirstQuery = True,
) -> Response:
    """What happened to an instance, each stage of its placings included."""
    if refused_create(services.database, str(uuid), caller.scope) is None:
        _visible(services, caller, uuid)
    return timeline_page(services.context, str(uuid), limit, cursor, newest_first=newest_first, wanted=wanted)


@router.get("/instances/{uuid}/why", responses=documented(404, success=WhyAnswer), response_model=None)
def instance_why(
    *,
    services: ServicesDep,
    caller: CallerDep,
    uuid: InstancePath,
    expected: Annotated[Name | None, Query(description="the node that it was expected on")] = None,
) -> Response:
    """Was affinity ignored, or was there no choice? The answer in sentences, and what it is made of."""
    return answer(why(services.context, _visible(services, caller, uuid), expected).as_dict())


@router.post("/instances/{uuid}/start", status_code=202, responses=POWERING, response_model=None)
def start(*, services: ServicesDep, caller: CallerDep, uuid: InstancePath) -> Response:
    """Start an instance. One that runs, or is about to, is left as it is."""
    return _powering(services, caller, uuid, OperationKind.START)


@router.post("/instances/{uuid}/stop", status_code=202, responses=POWERING, response_model=None)
def stop(*, services: ServicesDep, caller: CallerDep, uuid: InstancePath, body: StopBody = POLITELY) -> Response:
    """Ask an instance's guest to power itself off, and switch it off after 60 s. It keeps its room on its node."""
    return _powering(services, caller, uuid, OperationKind.STOP, force=body.force)


@router.post("/instances/{uuid}/reboot", status_code=202, responses=POWERING, response_model=None)
def reboot(*, services: ServicesDep, caller: CallerDep, uuid: InstancePath) -> Response:
    """Restart an instance's guest. One that is stopped is refused: start it."""
    return _powering(services, caller, uuid, OperationKind.REBOOT)


def _powering(services: Services, caller: Caller, uuid: UUID, kind: OperationKind, *, force: bool = False) -> Response:
    accepted = change_power(services.context, str(uuid), caller.scope, kind, force=force, by=caller.by)
    return _accepted(accepted.uuid, accepted.state, accepted.operation_id)


def _accepted(uuid: str, state: str, operation_id: str | None) -> Response:
    """What is under way, or without an operation what is done."""
    content = {"uuid": uuid, "state": state, "operation_id": operation_id}
    if operation_id is None:
        return answer(content)
    return answer(content, 202, {"Location": f"/operations/{operation_id}"})


@router.get("/instances/{uuid}/console", responses=documented(404, 409, success=ConsoleAnswer), response_model=None)
async def console(
    *,
    services: ServicesDep,
    caller: CallerDep,
    uuid: InstancePath,
    offset: Annotated[int, Query(ge=-OFFSET_MAX, le=OFFSET_MAX, description="negative: from the end")] = 0,
    limit: Annotated[int, Query(ge=CHARACTER_BYTES_MAX, le=console_log.LIMIT_MAX)] = console_log.LIMIT_DEFAULT,
) -> Response:
    """What the guest wrote to its console, from `offset` on, in bytes. Its node keeps the last part of it.

    To follow it, ask again from `next_offset` on.
    """

    def read() -> Response:
        view = _visible(services, caller, uuid)
        part = console_log.read_console(services.context, view, offset, limit)
        return answer({"content": part.text, "next_offset": part.next_offset})

    # Threads of their own: a wait for a node's worker delays no create.
    return await run_sync(read, limiter=_consoles)


@router.post(
    "/instances/{uuid}/migrate",
    status_code=202,
    responses=documented(403, 404, 409, 507, success=AcceptedAnswer, status=202, description="Accepted"),
    response_model=None,
)
def migrate(*, services: ServicesDep, caller: CallerDep, uuid: InstancePath, body: MigrateBody = ANYWHERE) -> Response:
    """Move an instance to another node: a running guest runs on meanwhile, a stopped one stays stopped."""
    if body.node is not None and not caller.is_admin:
        raise Forbidden("only the admin chooses the node that an instance moves to")
    accepted = migrate_instance(services.context, _visible(services, caller, uuid), body.node, by=caller.by)
    if isinstance(accepted, Refusal):
        return refused(services, accepted)
    return _accepted(accepted.uuid, accepted.state, accepted.operation_id)


@router.post("/instances/{uuid}/resize", responses=documented(404), response_model=None)
@router.post("/instances/{uuid}/fork", responses=documented(404), response_model=None)
def later(*, services: ServicesDep, caller: CallerDep, uuid: InstancePath) -> Response:
    """Not supported yet."""
    _visible(services, caller, uuid)
    raise NotSupported("resizing and forking are not supported yet")


@router.post(
    "/placements/explain",
    responses=documented(404, 409, success=DecisionAnswer),
    response_model=None,
)
def explain_placement(*, services: ServicesDep, caller: CallerDep, body: ExplainBody) -> Response:
    """Where a new instance, or one that is resized or moved, would go and why; and why not elsewhere.

    Nothing is changed; a refusal is an answer too.
    """
    if isinstance(body, ExplainAgainBody):
        view = _visible(services, caller, find_instance(services.database, caller, body.instance))
        found = explain_again(
            services.context,
            view.uuid,
            Reason(body.reason),
            target=body.target,
            node=body.node,
            destinations=body.destinations,
        )
        return answer(found.as_dict(NODES_SHOWN_MAX))
    namespace = target_namespace(services, caller, body.namespace)
    refuse_unsupported(body)
    return answer(explain(services.context, namespace, body).as_dict(NODES_SHOWN_MAX))


def _visible(services: Services, caller: Caller, uuid: UUID) -> InstanceView:
    found = instances.get(services.database, str(uuid))
    if found is None or not (caller.is_admin or found.namespace == caller.namespace):
        raise NotFound(NO_INSTANCE)
    return found
