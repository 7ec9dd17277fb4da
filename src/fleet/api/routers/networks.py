"""`/networks`: cluster networks. The admin changes them, and a tenant sees those that it may join."""

from typing import Annotated

from fastapi import Query
from pydantic import Field
from starlette.responses import Response

from fleet.api.access import needs
from fleet.api.dependencies import CallerDep, ContextDep, RetryKeyDep
from fleet.api.dry_run import takes_dry_run
from fleet.api.expected_body import NOTHING_EXPECTED, ExpectedBody
from fleet.api.paging import Page, Paging, PagingQuery
from fleet.api.problems import errors
from fleet.api.routing import make_router
from fleet.api.schemas import ResponseModel, ShownState, Timestamp, source
from fleet.model.access.permissions import Permission
from fleet.model.body_problems import StrictModel
from fleet.model.expected_values import Expected
from fleet.model.networks.cluster_network import ClusterNetwork, DnsServers, Exclusions, Namespaces, Prefix, Range
from fleet.model.networks.fixed_addresses import HostAddress
from fleet.services.access import networks

router = make_router("networks", "/networks")


class NetworkFields(StrictModel):
    """Changes to a network. A field that is left out keeps its value; null or an empty list clears it."""

    subnet: Prefix | None = None
    gateway: HostAddress | None = None
    dns: DnsServers = Field(default_factory=list)
    range: Range | None = None
    second_subnet: Prefix | None = None
    second_gateway: HostAddress | None = None
    second_range: Range | None = None
    exclude: Exclusions = Field(default_factory=list)
    namespaces: Namespaces = Field(default_factory=list, description="empty: all may join")
    filter: bool = Field(default_factory=bool)  # a factory keeps the placeholder out of the OpenAPI document
    expected: Expected = Field(default_factory=dict)


class NetworkAnswer(ResponseModel):
    name: str = source("network.name")
    node_network: str = source("network.node_network", description="instances show this name")
    subnet: str | None = source("network.subnet")
    gateway: str | None = source("network.gateway")
    dns: list[str] = source("network.dns")
    range: str | None = source("network.range")
    second_subnet: str | None = source("network.second_subnet", description="of the other IP version")
    second_gateway: str | None = source("network.second_gateway")
    second_range: str | None = source("network.second_range")
    exclude: list[str] = source("network.exclude", description="addresses and ranges that fleet does not hand out")
    namespaces: list[str] = Field(description="empty: all may join; a tenant sees only its own")
    filter: bool = source("network.filter", description="with a range the address filter, else the basic one")
    addresses_total: int | None = source(
        "room.total", None, "of the range with fewer free ones, without servers and exclusions; null without a range"
    )
    addresses_used: int | None = source("room.used", None, "of `addresses_total`, so without a guest that is a server")
    addresses_free: int | None = source("room.free", None)
    created_at: Timestamp
    warnings: list[str]


class NetworkInterfaceAnswer(ResponseModel):
    instance_uuid: str
    name: str
    namespace: str
    state: ShownState = Field(description="`deleted` while its guest may still run on a lost node")
    addresses: list[str] = Field(description="automatic or named; if unfiltered, also those that it reports")
    automatic: bool = source("interface.automatic")
    filtered: bool = source("interface.filtered", description="by the address filter")
    basic_filter: bool = source("interface.basic_filter")


class InterfaceQuery(Paging):
    filtered: bool | None = Field(None, description="only the filtered interfaces, or only the others")


@router.get("", operation_id="network_list")
@needs(Permission.READ_NAMESPACE)
def list_networks(ctx: ContextDep, caller: CallerDep, paging: PagingQuery) -> Page[NetworkAnswer]:
    """List the cluster networks by name."""
    found = networks.listing(ctx, caller, paging.limit + 1, paging.last_name())
    return paging.page(found, NetworkAnswer.of, lambda view: view.network.name)


@router.post("", operation_id="network_create", status_code=201, responses=errors(409, 422))
@needs(Permission.MANAGE_CLUSTER)
@takes_dry_run
def create_network(
    ctx: ContextDep, caller: CallerDep, body: ClusterNetwork, retry_key: RetryKeyDep, response: Response
) -> NetworkAnswer:
    """Define a cluster network on a node network. Existing interfaces stay as they are."""
    response.headers["Location"] = f"/networks/{body.name}"
    return NetworkAnswer.of(networks.create(ctx, caller, body, retry_key))


@router.get("/{name}", operation_id="network_show", responses=errors(404))
@needs(Permission.READ_NAMESPACE)
def show_network(ctx: ContextDep, caller: CallerDep, name: str) -> NetworkAnswer:
    """Show a cluster network."""
    return NetworkAnswer.of(networks.get(ctx, caller, name))


@router.patch("/{name}", operation_id="network_update", responses=errors(404, 409))
@needs(Permission.MANAGE_CLUSTER)
@takes_dry_run
def update_network(ctx: ContextDep, caller: CallerDep, name: str, body: NetworkFields) -> NetworkAnswer:
    """Change a cluster network for new interfaces. Its range must keep the addresses in use."""
    fields = body.model_dump(exclude_unset=True, exclude={"expected"})
    return NetworkAnswer.of(networks.update(ctx, caller, name, fields, expected=body.expected))


@router.delete("/{name}", operation_id="network_delete", status_code=204, responses=errors(404, 409))
@needs(Permission.MANAGE_CLUSTER)
@takes_dry_run
def delete_network(ctx: ContextDep, caller: CallerDep, name: str, body: ExpectedBody = NOTHING_EXPECTED) -> Response:
    """Delete a cluster network that has no addresses in use. Its node network stays."""
    networks.delete(ctx, caller, name, expected=body.expected)
    return Response(status_code=204)


@router.get("/{name}/interfaces", operation_id="network_interfaces", responses=errors(404))
@needs(Permission.READ_NAMESPACE)
def list_interfaces(
    ctx: ContextDep, caller: CallerDep, name: str, query: Annotated[InterfaceQuery, Query()]
) -> Page[NetworkInterfaceAnswer]:
    """List the interfaces on a cluster network. A tenant sees its own."""
    cursor = query.match(r"[0-9a-f-]{36}")
    after = cursor[0] if cursor else ""
    found = networks.interfaces(ctx.database, caller, name, query.limit + 1, after, filtered=query.filtered)
    return query.page(found, NetworkInterfaceAnswer.of, lambda member: member.instance_uuid)
