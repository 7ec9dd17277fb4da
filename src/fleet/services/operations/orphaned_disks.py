"""Files on shared storage whose own node is dead or removed. Another node of that storage looks after them."""

from collections.abc import Collection

from fleet.ledger.checks import observed_domains
from fleet.ledger.db.database import Database
from fleet.ledger.nodes import abilities
from fleet.ledger.plan import Plan, ReleaseCharges
from fleet.ledger.records import instances
from fleet.ledger.records.operations import NewOperation
from fleet.model.lifecycle import InstanceState, OperationKind
from fleet.model.node import NodeAbilities, NodeState
from fleet.placement.moves.receivers import mounts_of, reachable_pools
from fleet.services.base.context import NodeAccess
from fleet.services.operations import clean
from fleet.services.operations.submit import submit


def remove_after(ctx: NodeAccess, applied: Plan) -> None:
    """If the plan has deleted an instance with data disks without its node, remove its shared folders.

    Its node may be gone from the ledger, so each storage that is mounted under the name of one of its pools is cleaned.
    """
    if not isinstance(applied.charge, ReleaseCharges):
        return
    instance = instances.get(ctx.database, applied.charge.instance_uuid)
    if instance is None or instance.state is not InstanceState.DELETED or not instance.data_disks:
        return
    pools = {disk.pool for disk in instance.disks}
    cleaned: set[tuple[str, str]] = set()
    for node in _working(ctx.database, abilities.listing(ctx.database), without=instance.node_id):
        mounts = {(pool, storage) for pool, storage in mounts_of(node) if pool in pools} - cleaned
        if mounts:
            clean_up = NewOperation(
                uuid=ctx.new_uuid(),
                kind=OperationKind.CLEAN,
                instance_uuid=instance.uuid,
                namespace=instance.namespace,
                node_id=node.node_id,
                params={clean.POOLS: sorted(pool for pool, _ in mounts)},
            )
            submit(ctx, Plan(operation=clean_up))
            cleaned |= mounts


def stand_in(db: Database, node_id: int, pools: Collection[str]) -> int | None:
    """Return the id of a working node that sees the files in these pools of another."""
    nodes = {node.node_id: node for node in abilities.listing(db)}
    if node_id not in nodes:
        return None
    others = _working(db, nodes.values(), without=node_id)
    return next((node.node_id for node in others if reachable_pools(nodes[node_id], node).issuperset(pools)), None)


def _working(db: Database, nodes: Collection[NodeAbilities], *, without: int | None) -> list[NodeAbilities]:
    active = {node.node_id for node in observed_domains.nodes(db) if node.state == NodeState.ACTIVE} - {without}
    return [node for node in nodes if node.node_id in active and (node.has_worker or node.is_simulated)]
