"""Files on shared storage whose own node is dead or removed. Another node of that storage looks after them."""

from collections.abc import Collection
from dataclasses import replace

from fleet.ledger.checks import observed_domains
from fleet.ledger.db.database import Database
from fleet.ledger.nodes import abilities
from fleet.ledger.plan import Plan, ReleaseCharges
from fleet.ledger.records import instances
from fleet.ledger.records.instances import InstanceView
from fleet.ledger.records.operations import NewOperation, NewParams
from fleet.ledger.records.queue import migration
from fleet.model.access.actor import FLEET
from fleet.model.disks import pools_with_files
from fleet.model.lifecycle import InstanceState, OperationKind, Origin
from fleet.model.nodes.node import NodeAbilities, NodeState
from fleet.model.operations.operation import OperationView
from fleet.model.operations.operation_params import CleanParams
from fleet.placement.moves.receivers import mounts_of
from fleet.services.base.context import NodeAccess
from fleet.services.operations.engine.submit import submit
from fleet.services.operations.moves import displaced_disks


def remove_after(ctx: NodeAccess, applied: Plan) -> None:
    """If the plan has deleted an instance without its node, remove its shared folders.

    Its node may be gone from the ledger, so each storage that is mounted under the name of one of its pools is cleaned.
    """
    if not isinstance(applied.charge, ReleaseCharges):
        return
    instance = instances.get(ctx.database, applied.charge.instance_uuid)
    if instance is None or instance.state is not InstanceState.DELETED:
        return
    if instance.external or instance.origin is Origin.ADOPTED:
        return
    pools = pools_with_files(instance.disks)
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
                params=CleanParams(pools=sorted(pool for pool, _ in mounts)).stored(),
                by=FLEET,
            )
            submit(ctx, Plan(operation=clean_up))
            cleaned |= mounts


def note_mounts(ctx: NodeAccess, node_id: int, instance_uuid: str) -> None:
    """Store in a node's put-backs which storages they need, because the ledger forgets that with the node."""
    for put_back in displaced_disks.open_clean_ups(ctx.database, instance_uuid):
        params = CleanParams.of(put_back.params)
        if put_back.node_id != node_id or params.mounts is not None:
            continue
        displacement = displaced_disks.recorded_in(put_back)
        storages = migration.storages_of(ctx.database, node_id)
        mounts = {disk.pool: storages.get(disk.pool, "") for disk in (*displacement.set_aside, *displacement.added)}
        submit(ctx, Plan(changes=(NewParams(put_back.uuid, replace(params, mounts=mounts).stored()),)))


def stand_in(db: Database, put_back: OperationView, instance: InstanceView) -> int | None:
    """Return the id of a node that can take over the put-back of a removed node."""
    nodes = abilities.listing(db)
    mounts = CleanParams.of(put_back.params).mounts
    assert mounts is not None
    for node in _working(db, nodes, without=put_back.node_id):
        if mounts.items() <= migration.storages_of(db, node.node_id).items():
            return node.node_id
    # A source that is registered again becomes active only after the put-back.
    return next((node.node_id for node in nodes if node.node_id == instance.node_id), None)


def _working(db: Database, nodes: Collection[NodeAbilities], *, without: int | None) -> list[NodeAbilities]:
    active = {node.node_id for node in observed_domains.nodes(db) if node.state == NodeState.ACTIVE} - {without}
    return [node for node in nodes if node.node_id in active and (node.has_worker or node.is_simulated)]
