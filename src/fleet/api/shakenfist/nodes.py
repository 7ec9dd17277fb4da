"""`/sf/nodes` and `/sf/admin/resources`. Admin only."""

from collections.abc import Iterator
from typing import Any, Final

from fastapi import Request
from starlette.responses import Response

from fleet.api.access import needs
from fleet.api.dependencies import CallerDep, ContextDep
from fleet.api.routers import admin
from fleet.api.routers.events import EventAnswer
from fleet.api.routing import make_router
from fleet.api.schemas import json_response
from fleet.api.shakenfist import PREFIX
from fleet.api.shakenfist.events import NEWEST, EventOptions, events_response
from fleet.api.shakenfist.lists import PAGE, in_pages, whole_list
from fleet.ledger.nodes import node_registry
from fleet.ledger.nodes.node_registry import NodeView
from fleet.model.access.permissions import Permission
from fleet.model.errors import NoSuch
from fleet.model.nodes.node import NodeState
from fleet.model.request import Name
from fleet.services.inventory import nodes

router = make_router("shakenfist", PREFIX)
STATES: Final = {NodeState.CREATED: "initial", NodeState.ACTIVE: "created"}  # the others have the same name
# Client 0.8.2 needs the last two.
OTHER_ROLES: Final = ("network_node", "database_node", "cluster_maintainer", "etcd_master", "eventlog_node")


def _document(node: NodeView) -> dict[str, Any]:
    return {
        "uuid": node.name,  # instances and `per_node` of the resources refer to it
        "name": node.name,
        "fqdn": node.name,
        "ip": "",
        "state": STATES.get(node.state, node.state),
        "lastseen": (node.sample_at_us or 0) / 1e6,
        "version": (node.worker or {}).get("version", ""),  # of its hypervisor
        "release": "fleet",
        "is_hypervisor": bool(node.metrics.get("is_hypervisor")),
        **{f"is_{role}": False for role in OTHER_ROLES},
        "scheduling": node.scheduling,
        "labels": node.labels,
    }


@router.get("/nodes")
@needs(Permission.READ_CLUSTER)
async def list_nodes(request: Request, ctx: ContextDep, caller: CallerDep) -> Response:
    def read_after(last: NodeView | None) -> list[NodeView]:
        return node_registry.listing(ctx.database, PAGE, last.name if last else "")

    def read() -> Iterator[dict[str, Any]]:
        return map(_document, in_pages(read_after))

    return await whole_list(request, caller, read, "fleet node list")


@router.get("/nodes/{name}")
@needs(Permission.READ_CLUSTER)
def show_node(ctx: ContextDep, name: Name) -> Response:
    return json_response(_document(nodes.get(ctx.database, name)))


@router.get("/nodes/{name}/events")
@needs(Permission.READ_CLUSTER)
def node_events(ctx: ContextDep, name: Name, options: EventOptions = NEWEST) -> Response:
    if node_registry.get(ctx.database, name, deleted=True) is None:
        raise NoSuch("node")
    return events_response(lambda search: search.stored(ctx, EventAnswer, object_type="node", object_id=name), options)


router.add_api_route("/admin/resources", admin.resources)
