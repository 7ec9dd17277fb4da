"""`/sf/instances/{uuid}/metadata`. Its keys `tags` and `affinity` are those that placement reads."""

from typing import Any

from starlette.responses import Response

from fleet.api.access import needs
from fleet.api.dependencies import CallerDep, ContextDep, InstancePath
from fleet.api.routers.instances import refusal_response, visible_instance
from fleet.api.routing import make_router
from fleet.api.schemas import json_response
from fleet.api.shakenfist import PREFIX
from fleet.api.shakenfist.instance_request import tags_of
from fleet.api.shakenfist.instance_view import metadata_of
from fleet.ledger.records.requests import shakenfist_requests
from fleet.model.access.permissions import Permission
from fleet.model.body_problems import StrictModel
from fleet.model.input_errors import invalid
from fleet.model.instances.stored_request import StoredRequest
from fleet.model.instances.update import InstanceUpdate
from fleet.services.access.authentication import Caller
from fleet.services.base.context import Context
from fleet.services.operations.changes.update import update_instance
from fleet.services.scheduling.place import Refusal

router = make_router("shakenfist", PREFIX + "/instances/{uuid}/metadata")


class ValueBody(StrictModel):
    value: Any


class _NewTags(InstanceUpdate):
    """Replaces all tags under the locks of the update. Removing those of an earlier read would race with others."""

    def applied_to(self, stored: StoredRequest, reset_id: str = "") -> StoredRequest:
        return super().applied_to({**stored, "tags": {}}, reset_id)


def _change(ctx: Context, caller: Caller, uuid: str, key: str, value: Any) -> Response:
    """None removes the key."""
    if not key or not key.isprintable():
        raise invalid("key", "must be printable, and not empty")
    wanted = _NewTags(tags=tags_of(value)) if key == "tags" else InstanceUpdate(metadata={key: value})
    result = update_instance(ctx, uuid, caller.scope, wanted, by=caller.by)
    return refusal_response(ctx, result) if isinstance(result, Refusal) else json_response(None)


@router.get("")
@needs(Permission.READ_GUESTS)
def show_metadata(ctx: ContextDep, caller: CallerDep, uuid: InstancePath) -> Response:
    view = visible_instance(ctx, caller, uuid)
    return json_response(metadata_of(view, shakenfist_requests.of_instances(ctx.database, [uuid]).get(uuid)))


@router.put("/{key:path}")
@needs(Permission.MANAGE_GUESTS)
def set_metadata(ctx: ContextDep, caller: CallerDep, uuid: InstancePath, key: str, body: ValueBody) -> Response:
    if body.value is None:
        raise invalid("value", "must not be null; delete the key instead")
    return _change(ctx, caller, uuid, key, body.value)


@router.delete("/{key:path}")
@needs(Permission.MANAGE_GUESTS)
def delete_metadata(ctx: ContextDep, caller: CallerDep, uuid: InstancePath, key: str) -> Response:
    return _change(ctx, caller, uuid, key, None)
