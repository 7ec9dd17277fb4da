"""Removing a node without charges, and ending the work that still waits for it.

A request can queue an operation while the node is removed, so the reconciler also looks for such work. The put-back
of a lost instance's disks stays open until a node of their storage is active.
"""

from dataclasses import replace
from typing import Final

from fleet.ledger.checks import observed_domains
from fleet.ledger.checks.observed_domains import Stranded
from fleet.ledger.nodes import blocks, node_certificates, node_names
from fleet.ledger.nodes.node_registry import NodeView
from fleet.ledger.plan import Plan, ReleaseCharges
from fleet.ledger.records import instances, operations
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.ledger.records.operations import Ending, Handover
from fleet.model.access.actor import RECOVERY
from fleet.model.errors import Conflict
from fleet.model.lifecycle import InstanceState
from fleet.model.nodes.node import NodeState
from fleet.model.operations.operation import OperationView
from fleet.model.operations.operation_params import CleanParams
from fleet.names import qualified
from fleet.services.access.caller import Caller
from fleet.services.base.context import Context
from fleet.services.base.notices import notify
from fleet.services.inventory import nodes
from fleet.services.operations.deletion import orphaned_disks
from fleet.services.operations.engine.submit import submit
from fleet.services.operations.kinds import KINDS
from fleet.services.recovery import moves_in_doubt

STRANDED_BATCH: Final = 500


def remove(ctx: Context, name: str, caller: Caller) -> None:
    """Raises Conflict if the node still has charges, or may have the newest disk of a guest."""
    node = nodes.get(ctx.database, name)
    _require_no_newest_disk(ctx, node)
    # A restored or rebuilt ledger can lack the charges of the guests that a silent node last reported.
    is_empty = node.row is not None and not node.row.used.instances
    if is_empty and node.state is NodeState.MISSING and node.metrics.get("instances_active"):
        blocks.request(ctx.database, name, ctx.new_uuid(), caller.by)
    nodes.remove(ctx.database, name, caller)
    if node_certificates.of_node(ctx.database, name):
        for node_id in node_names.ids(ctx.database).values():
            notify(ctx, node_id)  # its worker fetches the revoked certificates
    end_stranded(ctx)


def _require_no_newest_disk(ctx: Context, node: NodeView) -> None:
    for uuid in observed_domains.involved(ctx.database, node.node_id):
        instance = instances.get(ctx.database, uuid)
        if instance is not None and moves_in_doubt.may_have_newest_disk(ctx.database, node.node_id, instance):
            guest = qualified(instance.namespace, instance.name)
            raise Conflict(
                f"node {node.name} may have the newest disk of {guest}, which was migrating to it; "
                f"bring it back, or give up what the guest wrote there with `fleet node remove {node.name} --lost`",
                instances=[uuid],
            )


def end_stranded(ctx: Context) -> None:
    for stranded in observed_domains.stranded(ctx.database, STRANDED_BATCH):
        plan = _plan(ctx, stranded)
        submit(ctx, plan)
        orphaned_disks.remove_after(ctx, plan)


def _plan(ctx: Context, stranded: Stranded) -> Plan:
    why = f"node {stranded.node} was removed"
    instance = instances.get(ctx.database, stranded.uuid)
    unfinished = operations.all_open(ctx.database, stranded.uuid)
    left: list[Handover | Ending] = []
    for operation in unfinished:
        if operation.node_id != stranded.node_id:
            continue
        if (
            CleanParams.of(operation.params).mounts is None
            or instance is None
            or instance.state is not InstanceState.LOST
        ):
            left.append(leaving(operation, instance, why))
        elif (stand_in := orphaned_disks.stand_in(ctx.database, operation, instance)) is not None:
            left.append(Handover.of(operation, stand_in))
    if instance is None or (instance.state is InstanceState.LOST and not left):
        return Plan(changes=tuple(left))
    as_read = InstanceChange(uuid=instance.uuid, states={instance.state}, as_of_us=instance.updated_at_us)
    if instance.state is InstanceState.DELETING and instance.node_id == stranded.node_id:
        deleted = replace(as_read, to_state=InstanceState.DELETED)
        return Plan(charge=ReleaseCharges(instance.uuid, {"lost": True}, by=RECOVERY), changes=(deleted, *left))
    return Plan(changes=(as_read, *left))


def leaving(operation: OperationView, instance: InstanceView | None, why: str) -> Handover | Ending:
    """Take an operation off a removed node. A request that waited there behind a migration follows the guest."""
    home = instance.node_id if instance and instance.state is not InstanceState.DELETED else None
    if KINDS[operation.kind].follows_guest and home is not None and home != operation.node_id:
        return Handover.of(operation, home)
    return Ending(operation.uuid, why, overtakes=True, on_node=operation.node_id)
