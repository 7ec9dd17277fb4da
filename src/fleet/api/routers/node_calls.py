"""`/nodes/{name}/calls`: the calls of a node's daemons. They are internal, so the OpenAPI document omits them."""

from typing import Any, Final

from fastapi import Request, Response
from fastapi.security.utils import get_authorization_scheme_param
from pydantic import ValidationError
from pydantic_core import to_json

from fleet.api.access import needs
from fleet.api.dependencies import client_address
from fleet.api.routing import BareRoute, make_router, parse
from fleet.model.access.permissions import Permission
from fleet.model.errors import Forbidden, NoSuch, Unauthenticated
from fleet.model.input_errors import invalid
from fleet.services.access import node_releases
from fleet.services.access.authentication import NODE_TOKEN_PREFIX
from fleet.services.access.caller import NODES_ONLY
from fleet.services.audit import domain_comparison, grown_disks, safeguard
from fleet.services.base.calls import CALLS, NodeCall, NodeCallLane, NodeScope
from fleet.services.images import copies
from fleet.services.inventory import sample_calls
from fleet.services.operations.boot import missing_cdroms
from fleet.services.operations.engine import backlog, begin, storage_waits
from fleet.services.operations.moves import departures, finish_migration
from fleet.services.operations.node import guests, node_report
from fleet.services.recovery import live_node, sole_writer, unblocking

# Importing a module registers its calls. `begin` imports the modules of all kinds of operations.
MODULES: Final = (
    backlog,
    begin,
    departures,
    finish_migration,
    missing_cdroms,
    storage_waits,
    guests,
    node_report,
    domain_comparison,
    grown_disks,
    safeguard,
    sole_writer,
    unblocking,
    live_node,
    sample_calls,
    copies,
)

router = make_router("nodes", "/nodes")


@needs(Permission.WORK_AS_NODE)
async def run_call(request: Request) -> Response:
    scheme, token = get_authorization_scheme_param(request.headers.get("authorization"))
    if scheme.lower() != "bearer" or not token.startswith(NODE_TOKEN_PREFIX):
        raise Unauthenticated("this path needs a node's token")
    # The release is a part of the path, because an API up to 0.5.0 would ignore a header and run the call.
    call_name, _, release = request.path_params["call_name"].partition("@")
    call = CALLS.get(call_name)
    state = request.app.state
    body = await request.body()

    def run() -> bytes:
        caller = state.node_authenticator.verify(token, client_address(request))
        if caller.node != request.path_params["name"]:
            raise Forbidden(f"this is the token of node {caller.node}; {NODES_ONLY}")
        node_releases.admit_call(state.node_database, caller, call_name, release)
        if call is None:
            raise NoSuch("call")
        scope = NodeScope(state.node_database, state.context, caller.node, caller.node_id)
        return to_json(call.run(scope, **_arguments(call, body)))

    lane = NodeCallLane.NORMAL if call is None else call.lane
    return Response(await state.lane_threads.run(lane, run), media_type="application/json")


router.add_api_route(
    "/{name}/calls/{call_name}",
    run_call,
    methods=["POST"],
    include_in_schema=False,
    openapi_extra={"requestBody": {"required": True}},
    route_class_override=BareRoute,
)


def _arguments(call: NodeCall[..., Any], body: bytes) -> dict[str, Any]:
    try:
        return dict(call.arguments.model_validate(parse(body)))
    except ValidationError as error:
        first = error.errors()[0]
        raise invalid(".".join(map(str, first["loc"])) or "body", first["msg"]) from None
    except ValueError:
        raise invalid("body", "is not valid JSON") from None
