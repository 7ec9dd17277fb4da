"""`/instances/{uuid}/rescue`."""

from typing import Annotated

from pydantic import AfterValidator, Field
from starlette.responses import Response

from fleet.api.access import needs
from fleet.api.dependencies import CallerDep, ContextDep, InstancePath
from fleet.api.dry_run import takes_dry_run
from fleet.api.instance_schemas import AcceptedAnswer
from fleet.api.problems import errors
from fleet.api.routers.instances import refusal_response, sees_nodes
from fleet.api.routing import make_router
from fleet.api.schemas import json_response
from fleet.model.access.permissions import Permission
from fleet.model.body_problems import StrictModel
from fleet.model.instances.ssh_key import SSH_KEYS_MAX, parse_ssh_keys
from fleet.model.request import Name
from fleet.services.operations.power.rescue import rescue_instance
from fleet.services.scheduling.place import Refusal

router = make_router("instances", "/instances")


class RescueBody(StrictModel):
    image: Name = Field(description="A registered image; it may be the instance's own")
    ssh_keys: Annotated[list[str], AfterValidator(parse_ssh_keys)] = Field(
        [], max_length=SSH_KEYS_MAX, description="For `root` in the rescue system. Default: the instance's keys"
    )


@router.post(
    "/{uuid}/rescue",
    operation_id="instance_rescue",
    status_code=202,
    response_model=AcceptedAnswer,
    responses=errors(404, 409, 507),
)
@needs(Permission.MANAGE_GUESTS)
@takes_dry_run
def rescue(ctx: ContextDep, caller: CallerDep, uuid: InstancePath, body: RescueBody) -> Response:
    """Boot a stopped guest from a temporary disk, which is charged in the pool of its root disk. A stop ends this.

    The operation is done when the rescue system is up and has the guest's disks, as `/dev/disk/by-id/virtio-NAME`.
    """
    names_nodes = sees_nodes(ctx, caller)
    result = rescue_instance(ctx, uuid, caller.scope, body.image, body.ssh_keys, names_nodes=names_nodes, by=caller.by)
    if isinstance(result, Refusal):
        return refusal_response(ctx, result)
    content = AcceptedAnswer.of(result).model_dump(exclude=None if result.warnings else {"warnings"})
    return json_response(content, 202, {"Location": f"/operations/{result.operation_id}"})
