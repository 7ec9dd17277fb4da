"""The instances that were given up with their node (`lost_node.py`), when the operator evacuates them after all.

The node comes back as `missing`, with its last sample, and its instances are charged there again. From then on this is
an ordinary evacuation, so the same blocks and locks keep a second writer from the disks.
"""

from fleet.ledger.checks import observed_domains
from fleet.ledger.db.database import Database
from fleet.ledger.nodes import last_samples, node_registry, returning
from fleet.ledger.nodes.last_samples import LastSample
from fleet.ledger.nodes.node_registry import NodeView
from fleet.ledger.plan import AddCharge, Plan
from fleet.ledger.records import instances
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.model.access.actor import Actor
from fleet.model.errors import Conflict
from fleet.model.lifecycle import InstanceState, Origin
from fleet.model.nodes.node import NodeAbilities, NodeState, Scheduling
from fleet.model.request import PlacementRequest
from fleet.model.storage.storage_pools import pools_in
from fleet.services.base.context import Context


def node_with_instances(db: Database, name: str) -> NodeView | None:
    """None: the node is registered or unknown, or it was removed and has left nothing to evacuate."""
    node = node_registry.get(db, name, deleted=True)
    return node if node and node.state is NodeState.DELETED and instances_of(db, node) else None


def instances_of(db: Database, node: NodeView) -> list[InstanceView]:
    """Return those that an evacuation could bring back, the largest first."""
    found = filter(None, (instances.get(db, uuid) for uuid in returning.unaccounted(db, node.node_id)))
    with_guest = [instance for instance in found if instance.lost_from != InstanceState.ERROR]
    return [instance for instance in with_guest if instance.origin is not Origin.ADOPTED]


def awaiting_take_back(db: Database, node: NodeView) -> list[InstanceView]:
    """Return the instances of a removed node, or those that an interrupted `take_back` has not charged yet."""
    may_be_reinstated = node.state is NodeState.MISSING and node.scheduling is Scheduling.CORDONED
    return instances_of(db, node) if node.state is NodeState.DELETED or may_be_reinstated else []


def abilities_of(db: Database, node: NodeView) -> NodeAbilities:
    """Return a removed node as the source of an evacuation."""
    metrics = _last_sample(db, node).sample.metrics
    return NodeAbilities(
        node_id=node.node_id,
        name=node.name,
        is_simulated=node.backend == "simulated" and node.worker is None,
        has_worker=node.worker is not None,
        storage=metrics["storage"],
        endpoint=None,
        shared_pools=frozenset((name, pool.counter) for name, pool in pools_in(metrics).items() if pool.counter),
    )


def take_back(ctx: Context, name: str, by: Actor) -> None:
    """This is safe to repeat, and changes nothing for a node whose instances have their charges."""
    db = ctx.database
    removed = node_with_instances(db, name)
    if removed is not None:
        node_registry.reinstate(db, _last_sample(db, removed), ctx.configuration(), by=by)
    node = node_registry.get(db, name)
    if node is None or node.state is not NodeState.MISSING:
        return
    for instance in instances_of(db, node):
        as_read = InstanceChange(uuid=instance.uuid, states={InstanceState.LOST}, as_of_us=instance.updated_at_us)
        observed_domains.record(db, _charge_of(ctx, instance, node), Plan(changes=(as_read,)))


def _last_sample(db: Database, node: NodeView) -> LastSample:
    last = last_samples.read(db, node.name)
    if last is None:
        problem = f"an earlier release has removed node {node.name}, and has not kept which storages it had"
        raise Conflict(f"{problem}; create its instances anew from their snapshots, or register the node if it works")
    return last


def _charge_of(ctx: Context, instance: InstanceView, node: NodeView) -> AddCharge:
    request = PlacementRequest.model_validate({**instance.request, **instance.size._asdict()})
    return AddCharge(
        instance_uuid=instance.uuid,
        namespace=instance.namespace,
        node_id=node.node_id,
        amounts=request.amounts(ctx.configuration().instance_overhead_mb),
        gpus=request.gpu_request,
        resources=request.resource_needs,
        sleepy=request.is_sleepy,
    )
