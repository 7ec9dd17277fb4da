"""The networks of a request before its admission: their names, the right to join them, and the room in their ranges.

These checks use the cached records. The transaction compares those with the ledger (`ledger/networks/allocation.py`).
"""

from collections.abc import Collection, Sequence
from typing import TypeVar

from fleet.ledger.networks import allocation, records, unknown_guests
from fleet.ledger.records.instances import InstanceView
from fleet.model.errors import Conflict, FleetError, Forbidden
from fleet.model.input_errors import invalid
from fleet.model.networks.cluster_network import ClusterNetwork, Networks, RangeRoom
from fleet.model.networks.inheritance import outside_warnings
from fleet.model.networks.network_access import Joins, bypasses, drawn_on, may_join, networks_on, not_open, second_name
from fleet.model.nodes.node import Offer
from fleet.model.request import InstanceRequest
from fleet.placement.stages import network_access
from fleet.services.base.context import Context
from fleet.services.operations.moves import moved_networks
from fleet.services.scheduling.decided import Candidate

Request = TypeVar("Request", bound=InstanceRequest)


def resolved(ctx: Context, namespace: str, request: Request) -> Request:
    """Return the request with the names of node networks, or raise Forbidden."""
    networks = ctx.configuration().networks
    if not (request.networks or networks):
        return request
    offers = ctx.views.recent_frame().nodes.offers
    try:
        found = _resolved(ctx, namespace, request, offers)
        if all(name in networks or any(name in offer.networks for offer in offers) for name in found.networks):
            return found
    except Forbidden:
        pass
    ctx.configuration.follow_networks()  # another process may just have created or opened the network
    return _resolved(ctx, namespace, request, offers)


def _resolved(ctx: Context, namespace: str, request: Request, offers: Collection[Offer]) -> Request:
    networks = ctx.configuration().networks
    if not request.networks:
        defaults = {offer.default_network for offer in offers}
        if defaults and not request.external and not any(may_join(networks, namespace, name) for name in defaults):
            problem = f"the nodes' first network is not open to namespace {namespace}"
            raise Forbidden(f"{problem}; name another one, which `fleet network list` shows")
        if (
            offers
            and not request.external
            and all(bypasses(networks, namespace, one.default_network, one) for one in offers)
        ):
            raise second_name(" or ".join(sorted(defaults)))
        return request
    aliases = {network.name: name for name, network in networks.items()}
    names = {given: aliases.get(given, given) for given in request.networks}
    if len(set(names.values())) < len(names):
        raise invalid("networks", "names a network twice: by its own name, and by that of its node network")
    for given, name in names.items():
        closed = [name] if any(name in offer.closed_networks for offer in offers) else []
        if not may_join(networks, namespace, name, closed):
            raise not_open(namespace, given)
        having = [offer for offer in offers if name in offer.networks]
        if having and all(bypasses(networks, namespace, name, offer) for offer in having):
            raise second_name(given)
    fixed = {names[given]: addresses for given, addresses in request.fixed_addresses.items()}
    return request.model_copy(update={"networks": list(names.values()), "fixed_addresses": fixed})


def address_warnings(ctx: Context, request: InstanceRequest) -> tuple[str, ...]:
    return outside_warnings(request.fixed_addresses, ctx.configuration().networks)


def joins_on(on: Candidate, request: InstanceRequest) -> Joins | None:
    """Return what a new instance joins on this node."""
    offer = on.attributes.offer
    names = networks_on(request, offer)
    if not names:
        return None
    frame = on.decided.frame
    query = on.decided.trace.query
    if query.is_fork and offer is not None:  # it has passed no stage
        reason = network_access.why_no_join(query, frame, offer)
        if reason is network_access.CLOSED:
            raise not_open(query.namespace, " or ".join(names))
        if reason is network_access.SECOND_NAME:
            raise second_name(" or ".join(names))
        if reason is not None:
            raise Conflict(f"a fork gets new interfaces on {', '.join(names)}, but {reason.meaning}")
    records = {name: frame.config.networks[name] for name in names if name in frame.config.networks}
    return Joins(
        uuid=on.charge.instance_uuid,
        namespace=query.namespace,
        request=request,
        names=names,
        records=records,
        is_return=request.identity is not None,
    )


def why_closed(ctx: Context, instance: InstanceView) -> str | None:
    """Check a create when its node begins it. It may be a retry, or be older than the node's first report."""
    named = instance.request.get("networks")
    if not (named or ctx.configuration().networks):
        return None
    nodes = ctx.views.recent_frame().nodes
    offer = nodes.attributes[nodes.index[instance.node]].offer if instance.node in nodes.index else None
    offer = offer or moved_networks.offer_of(ctx.database, instance.node)

    def refusal(networks: Networks) -> str | None:
        for name in named or [offer.default_network]:
            if not may_join(networks, instance.namespace, name, offer.closed_networks):
                return not_open(instance.namespace, name).detail
            if bypasses(networks, instance.namespace, name, offer):
                return second_name(name).detail
        return None

    return refusal(ctx.configuration().networks) and refusal(records.load(ctx.database))


def room(ctx: Context, request: InstanceRequest, offer: Offer | None = None) -> RangeRoom | None:
    """Return the fullest range that a resolved request draws on, on a node with this offer."""
    rooms = [
        allocation.room(ctx.database, network, drawn_on(network, request)) for network in _ranges(ctx, request, offer)
    ]
    return min(rooms, key=lambda left: left.free, default=None)


def foreseen_refusal(ctx: Context, namespace: str, request: InstanceRequest, offer: Offer | None) -> FleetError | None:
    for network in _ranges(ctx, request, offer):
        if unknown_guests.nodes_on(ctx.database, network):
            return unknown_guests.refusal(network)
        left = allocation.room(ctx.database, network, drawn_on(network, request))
        if not left.free:
            return allocation.refusal(ctx.database, network, left, namespace)
    return None


def _ranges(ctx: Context, request: InstanceRequest, offer: Offer | None) -> Sequence[ClusterNetwork]:
    networks = ctx.configuration().networks
    recorded = (networks[name] for name in sorted(networks_on(request, offer)) if name in networks)
    return [network for network in recorded if drawn_on(network, request)]
