"""`/instances/recreate`."""

from anyio.to_thread import run_sync
from fastapi import Request
from pydantic import Field
from starlette.responses import Response

from fleet.api.access import needs
from fleet.api.dependencies import CallerDep, ContextDep, RetryKeyDep
from fleet.api.instance_schemas import CreatedAnswer
from fleet.api.problems import errors
from fleet.api.routers.disk_snapshots import find_snapshot
from fleet.api.routers.instances import refusal_response, sees_nodes
from fleet.api.routers.placements import NODES_SHOWN_MAX, DecisionAnswer
from fleet.api.routing import make_router
from fleet.api.schemas import ResponseModel, json_response
from fleet.api.throttles import CpuThrottle
from fleet.model.access.permissions import Permission
from fleet.model.body_problems import StrictModel
from fleet.model.request import Name
from fleet.placement.explain.brief import brief_of
from fleet.services.explaining.explain import explain_request
from fleet.services.operations.creation.recreate import prepared, recreate
from fleet.services.scheduling import redaction
from fleet.services.scheduling.place import Refusal

router = make_router("instances", "/instances")


class RecreateBody(StrictModel):
    snapshot: Name = Field(description="Its uuid or name")
    namespace: Name | None = Field(None, description="Of the snapshot; for the admin, if several use the name")
    name: Name | None = Field(None, description="Default: the name that the instance had")
    dry_run: bool = Field(default=False, description="Only say what would come back, and where")


class RecreatedAnswer(CreatedAnswer):
    name: str
    not_restored: list[str] = Field(description="What the guest does not get back, and why")


class RecreatePreview(ResponseModel):
    name: str
    not_restored: list[str] = Field(description="What the guest would not get back, and why")
    placement: DecisionAnswer = Field(description="As from `POST /placements/explain`; it may be a refusal")


@router.post(
    "/recreate",
    operation_id="instance_recreate",
    status_code=201,
    response_model=RecreatedAnswer,
    responses={200: {"model": RecreatePreview, "description": "A dry run"}, **errors(404, 409, 422, 507)},
)
@needs(Permission.MANAGE_GUESTS, has_preview=True)
async def recreate_instance(
    request: Request, ctx: ContextDep, caller: CallerDep, key: RetryKeyDep, body: RecreateBody
) -> Response:
    """Bring a deleted guest back from a snapshot, with its settings and addresses. It gets a new uuid.

    It is refused while the guest exists or may still run.
    """
    may_name_addresses = caller.may(Permission.CHOOSE_ADDRESSES)

    def preview() -> Response:
        snapshot = find_snapshot(ctx, caller, body.snapshot, body.namespace)
        recreation = prepared(ctx, snapshot, name=body.name, may_name_addresses=may_name_addresses, by=caller.by)
        wanted = recreation.new.applicant.request
        explanation = explain_request(ctx, wanted, None)
        placement = explanation.as_dict(NODES_SHOWN_MAX)
        if brief := brief_of(explanation.decision):
            placement["brief"] = brief._asdict()
        if not sees_nodes(ctx, caller):
            placement = redaction.decision(placement)
        return json_response({"name": wanted.name, "not_restored": recreation.not_restored, "placement": placement})

    def place() -> Response:
        snapshot = find_snapshot(ctx, caller, body.snapshot, body.namespace)
        result = recreate(
            ctx, snapshot, name=body.name, may_name_addresses=may_name_addresses, retry_key=key, by=caller.by
        )
        if isinstance(result, Refusal):
            return refusal_response(ctx, result)
        created = result.created
        content = created.kept() | {"name": result.name, "not_restored": result.not_restored}
        if created.warnings:
            content["warnings"] = list(created.warnings)
        return json_response(content, 201, {"Location": f"/instances/{created.uuid}"})

    if not body.dry_run:
        return await run_sync(place)
    throttle: CpuThrottle = request.app.state.explain_throttle
    return await throttle.run(caller.namespace, preview)
