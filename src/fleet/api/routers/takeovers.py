"""The routes with which `fleet instance import` turns an adopted guest into a full instance."""

from anyio.to_thread import run_sync
from fastapi import Request
from pydantic import Field
from starlette.responses import Response

from fleet.api.access import needs
from fleet.api.dependencies import CallerDep, ContextDep, InstancePath, RetryKeyDep
from fleet.api.instance_schemas import CreatedAnswer
from fleet.api.problems import errors
from fleet.api.routers.instances import refusal_response
from fleet.api.routers.placements import NODES_SHOWN_MAX, DecisionAnswer
from fleet.api.routing import make_router
from fleet.api.schemas import ResponseModel, json_response
from fleet.api.throttles import CpuThrottle
from fleet.ledger import takeovers
from fleet.ledger.plan import Takeover
from fleet.ledger.records.events import Event
from fleet.ledger.records.history import repeated_events
from fleet.model.access.permissions import Permission
from fleet.model.body_problems import StrictModel
from fleet.model.request import InstanceRequest
from fleet.placement.explain.brief import brief_of
from fleet.services.explaining.explain import explain
from fleet.services.operations.creation.takeover import adopted_definition, checked, take_over
from fleet.services.scheduling.place import Refusal

router = make_router("instances", "/instances")


class DefinitionAnswer(ResponseModel):
    xml: str = Field(description="The domain as libvirt would start it next, without passwords")
    host_boot_id: str = Field(description="The `boot_id` of the kernel on whose host the XML's paths are valid")
    last_start: int = Field(description="For the takeover; read it before the disks")


class TakeoverBody(StrictModel):
    instance: InstanceRequest = Field(description="As for a create, usually from a snapshot of the guest's disks")
    last_start: int = Field(ge=0, lt=2**63, description="From the definition. A later start refuses the takeover")
    dry_run: bool = Field(default=False, description="Only check the takeover, and say where the instance would go")


class TakeoverPreview(ResponseModel):
    adopted_name: str = Field(description="The name that the adopted instance would get")
    placement: DecisionAnswer = Field(description="As from `POST /placements/explain`; it may be a refusal")


@router.get("/{uuid}/definition", operation_id="instance_definition", responses=errors(404, 409))
@needs(Permission.MANAGE_CLUSTER)
def show_definition(ctx: ContextDep, caller: CallerDep, uuid: InstancePath) -> DefinitionAnswer:
    """Ask the node for the libvirt definition of an adopted guest."""
    definition = adopted_definition(ctx, uuid)
    repeated_events.record(ctx.database, [Event("instance", uuid, "definition read", {}, by=caller.by)])
    return DefinitionAnswer.of(definition)


@router.post(
    "/{uuid}/takeover",
    operation_id="instance_takeover",
    status_code=201,
    response_model=CreatedAnswer,
    responses={200: {"model": TakeoverPreview, "description": "A dry run"}, **errors(404, 409, 422, 507)},
)
@needs(Permission.MANAGE_CLUSTER, has_preview=True)
async def take_over_instance(
    request: Request, ctx: ContextDep, caller: CallerDep, key: RetryKeyDep, uuid: InstancePath, body: TakeoverBody
) -> Response:
    """Create the instance that replaces a stopped, adopted guest. It may have that guest's name and addresses.

    The adopted instance is renamed, keeps its disks, and cannot start while the new instance exists.
    """
    takeover = Takeover(uuid=uuid, last_start=body.last_start, by=caller.by)

    def preview() -> Response:
        adopted, successor = checked(ctx, takeover, body.instance)
        explanation = explain(ctx, adopted.namespace, successor, is_name_checked=True)
        placement = explanation.as_dict(NODES_SHOWN_MAX)
        if brief := brief_of(explanation.decision):
            placement["brief"] = brief._asdict()
        adopted_name = takeovers.name_aside(ctx.database, adopted, successor.name)
        return json_response({"adopted_name": adopted_name, "placement": placement})

    def place() -> Response:
        created = take_over(ctx, takeover, body.instance, key)
        if isinstance(created, Refusal):
            return refusal_response(ctx, created)
        content = created.kept()
        if created.warnings:
            content["warnings"] = list(created.warnings)
        return json_response(content, 201, {"Location": f"/instances/{created.uuid}"})

    if not body.dry_run:
        return await run_sync(place)
    throttle: CpuThrottle = request.app.state.explain_throttle
    return await throttle.run(caller.namespace, preview)
