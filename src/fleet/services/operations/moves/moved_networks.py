"""Keeps a guest that names no network on its present one, if the next node has it or a cluster network demands it.

The stage `network_access` has chosen a suitable node, but on cached records, and perhaps long ago.
"""

from dataclasses import replace

from fleet.ledger.db.database import Database
from fleet.ledger.networks import records
from fleet.ledger.nodes import node_registry
from fleet.ledger.records.instances import InstanceView
from fleet.model.domains.domain import MigrationEndpoint
from fleet.model.networks.network_access import may_move_to_default, reported_network
from fleet.model.nodes.node import Offer


def of_new_domain(db: Database, instance: InstanceView, node: str | None) -> tuple[str, ...]:
    """Return the networks for a domain on this node. Empty: its first."""
    present = reported_network(instance.guest)
    if instance.request.get("networks") or not present:
        return tuple(instance.request.get("networks", ()))
    offer = offer_of(db, node)
    if present == offer.default_network:
        return ()
    if present in offer.networks:
        return (present,)
    return () if may_move_to_default(records.load(db), instance.namespace, present, offer) else (present,)


def endpoint_for(
    db: Database, instance: InstanceView, endpoint: MigrationEndpoint, destination: Offer
) -> MigrationEndpoint:
    """The source puts the guest on the first of the endpoint's networks, if its own is not among them."""
    if instance.request.get("networks") or not endpoint.networks:
        return endpoint
    present = reported_network(instance.guest) or offer_of(db, instance.node).default_network
    default = destination.default_network
    offered = endpoint.networks
    if default in offered and may_move_to_default(records.load(db), instance.namespace, present, destination):
        return replace(endpoint, networks={default: offered[default], **offered})  # the ledger stores them sorted
    return replace(endpoint, networks={present: offered[present]} if present in offered else {})


def offer_of(db: Database, node: str | None) -> Offer:
    found = node_registry.get(db, node or "")
    return Offer.reported(found.worker) if found and found.worker else Offer()
