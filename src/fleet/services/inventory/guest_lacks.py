"""Which of its pools and networks a guest has lost with its node, by the node's last sample."""

from collections.abc import Collection, Sequence

from fleet.ledger.db.database import Database
from fleet.ledger.nodes import broken_hosts, node_registry
from fleet.ledger.nodes.node_registry import NodeView
from fleet.ledger.records.instances import InstanceView
from fleet.model.lifecycle import InstanceState
from fleet.model.networks.network_access import reported_network
from fleet.model.nodes.node import Offer
from fleet.model.tasks.broken_host import Lack


def of_instances(db: Database, guests: Sequence[InstanceView]) -> dict[str, list[Lack]]:
    """Return them by uuid. While the nodes are healthy, this is one read."""
    names = sorted({guest.node for guest in guests if guest.node})
    by_node = broken_hosts.lacks(db, names) if names else {}
    nodes = {node.name: node for node in node_registry.named(db, sorted(by_node))} if by_node else {}
    return {
        guest.uuid: lacks_among(guest, nodes[guest.node], by_node[guest.node])
        for guest in guests
        if guest.node in nodes
    }


def lacks_among(guest: InstanceView, node: NodeView, lacks: Collection[Lack]) -> list[Lack]:
    """Return those of its node's `lacks` that the guest uses."""
    if guest.external or guest.state is InstanceState.DELETED:
        return []
    default_network = Offer.reported(node.worker or {}).default_network
    networks = guest.request.get("networks") or [reported_network(guest.guest) or default_network]
    used = {Lack("pool", disk.pool) for disk in guest.disks if disk.size_gb}
    used.update(Lack("network", name) for name in networks)
    return sorted(used.intersection(lacks))
