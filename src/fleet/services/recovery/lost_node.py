"""Giving up a dead node: its operations end, its charges are released, and its instances become lost.

Each instance is one plan, and the node is removed last, so an interrupted call can be repeated.
"""

from dataclasses import replace
from typing import Final

from fleet.ledger.checks import observed_domains
from fleet.ledger.nodes import blocks
from fleet.ledger.nodes.node_registry import NodeView
from fleet.ledger.plan import Plan, ReleaseCharges
from fleet.ledger.records import instances, operations
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.ledger.records.queue import migration
from fleet.model.access.actor import Actor
from fleet.model.errors import Conflict
from fleet.model.lifecycle import InstanceState, OperationKind
from fleet.model.nodes.node import Scheduling
from fleet.model.operations.operation import OperationView
from fleet.model.operations.operation_params import CleanParams
from fleet.services.access.caller import Caller
from fleet.services.base.context import Context
from fleet.services.inventory import nodes
from fleet.services.operations.deletion import orphaned_disks
from fleet.services.operations.engine.submit import submit
from fleet.services.recovery import loss
from fleet.services.recovery.lost_moves import end_at_giving_up, endings_of
from fleet.services.recovery.moves_in_doubt import leave_source
from fleet.services.recovery.removed_node import leaving, remove

ROUNDS_MAX: Final = 6


def give_up(ctx: Context, name: str, caller: Caller) -> None:
    for uuid in observed_domains.involved(ctx.database, nodes.get(ctx.database, name).node_id):
        _require_no_evacuation(ctx, name, instances.get(ctx.database, uuid))
    node = nodes.schedule(ctx.database, name, Scheduling.CORDONED, caller)
    for _ in range(ROUNDS_MAX):
        blocks.request(ctx.database, name, ctx.new_uuid(), caller.by)  # anew, because a sample counts as a return
        left = observed_domains.involved(ctx.database, node.node_id, ignored_param=CleanParams.key("mounts"))
        if not left:
            remove(ctx, name, caller)
            return
        for uuid in left:
            leave_source(ctx, uuid, node.node_id)
            orphaned_disks.note_mounts(ctx, node.node_id, uuid)
            plan = _next_plan(ctx, node, uuid, caller.by)
            submit(ctx, plan)
            orphaned_disks.remove_after(ctx, plan)
    raise Conflict(f"the instances of node {name} keep changing; stop its worker and try again")


def _require_no_evacuation(ctx: Context, name: str, instance: InstanceView | None) -> None:
    """Releasing its charges would leave the guest running on its destination without one."""
    if instance is None or instance.state is not InstanceState.LOST or instance.node != name:
        return
    reservation = migration.reservation(ctx.database, instance.uuid)
    if reservation is not None and reservation.holder is not None:
        raise Conflict(
            f"instance {instance.name} is being evacuated from node {name}; wait for that, or cancel the evacuation",
            operation=reservation.holder,
        )


def _next_plan(ctx: Context, node: NodeView, uuid: str, by: Actor) -> Plan:
    db = ctx.database
    why = f"node {node.name} was given up as lost"
    instance = instances.get(db, uuid)
    # A put-back outlasts its node, and `removed_node.py` passes it on.
    unfinished = [
        operation for operation in operations.all_open(db, uuid) if CleanParams.of(operation.params).mounts is None
    ]
    here = [operation for operation in unfinished if operation.node_id == node.node_id]
    reservation = migration.reservation(db, uuid)
    if instance and reservation and node.node_id in {reservation.source, reservation.destination}:
        _require_no_evacuation(ctx, node.name, instance)
        move = next((operation for operation in unfinished if operation.uuid == reservation.holder), None)
        return end_at_giving_up(ctx, node, instance, reservation, move, why)
    if instance is None or instance.state in {InstanceState.DELETED, InstanceState.LOST}:
        is_charged_here = operations.charged_node(db, uuid) == node.node_id
        if not is_charged_here:
            return Plan(changes=endings_of(here, why))
        return Plan(charge=ReleaseCharges(uuid, {}, by=by), changes=(*_back_to_source(here), *endings_of(here, why)))

    as_read = InstanceChange(uuid=uuid, states={instance.state}, as_of_us=instance.updated_at_us)
    if instance.node_id is not None and instance.node_id != node.node_id:
        return Plan(changes=(as_read, *(leaving(operation, instance, why) for operation in here)))
    pointless = [
        operation for operation in unfinished if operation in here or operation.kind is not OperationKind.CLEAN
    ]
    queue = [operation for operation in unfinished if operation.kind is not OperationKind.CLEAN]
    if instance.state is InstanceState.DELETING:
        ended = replace(as_read, to_state=InstanceState.DELETED, error=why, guest={})
    else:
        ended = loss.loss_of(instance, queue, why)
    return Plan(
        charge=ReleaseCharges(uuid, {"lost": True}, by=by),
        changes=(ended, *endings_of(pointless, why)),
        disk_snapshot=loss.rotation_after_loss(uuid, queue),
        events=(Event("instance", uuid, "instance lost with its node", {"node": node.name}, "error", by=by),),
    )


def _back_to_source(here: list[OperationView]) -> tuple[InstanceChange, ...]:
    """Take back `_leave_to_destination` if that node is given up too: only the source certainly has a whole disk."""
    return tuple(
        InstanceChange(
            uuid=operation.instance_uuid,
            states={InstanceState.LOST},
            node_id=CleanParams.of(operation.params).other_node_id,
        )
        for operation in here
        if CleanParams.of(operation.params).assumed_node_id == operation.node_id
    )
