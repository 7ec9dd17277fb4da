"""Giving up a dead node: its operations end, its charges are released, and its instances become lost.

Each instance is one plan, and the node is removed last, so an interrupted call can be repeated.
"""

from dataclasses import replace
from typing import Final

from fleet.ledger.capacity import charges
from fleet.ledger.checks import observed_domains
from fleet.ledger.nodes.node_registry import NodeView
from fleet.ledger.plan import AbortMove, Plan, ReleaseCharges, SettleMove
from fleet.ledger.records import evacuation, instances, migration, operations
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceChange
from fleet.ledger.records.operations import Ending, NewOperation
from fleet.model.errors import Conflict
from fleet.model.lifecycle import InstanceState, OperationKind, OperationState
from fleet.model.node import Scheduling
from fleet.model.operation import FORCED, MigrationStep, OperationView
from fleet.services.access.authentication import Caller
from fleet.services.base.context import Context
from fleet.services.inventory import nodes
from fleet.services.operations.submit import submit

ROUNDS_MAX: Final = 6
OPERATIONS_MAX: Final = 1000


def give_up(ctx: Context, name: str, caller: Caller) -> None:
    node = nodes.schedule(ctx.database, name, Scheduling.CORDONED, caller)
    for _ in range(ROUNDS_MAX):
        left = observed_domains.involved(ctx.database, node.node_id)
        if not left:
            nodes.remove(ctx.database, name, caller)
            return
        for uuid in left:
            submit(ctx, _plan(ctx, node, uuid, caller.by))
    raise Conflict(f"the instances of node {name} keep changing; stop its worker and try again")


def _plan(ctx: Context, node: NodeView, uuid: str, by: str) -> Plan:
    db, why = ctx.database, f"node {node.name} was given up as lost"
    instance = instances.get(db, uuid)
    listed = operations.listing(db, OPERATIONS_MAX, instance=uuid)
    unfinished = [one for one in listed if one.state in {OperationState.PENDING, OperationState.RUNNING}]
    here = [one for one in unfinished if one.node_id == node.node_id]
    held = {charge.node_id for charge in charges.of_instance(db, uuid)}
    if instance and instance.state is InstanceState.LOST and node.node_id in held - {instance.node_id}:
        # It was being evacuated to this node.
        return Plan(charge=AbortMove(uuid, why), changes=(*evacuation.stale_memory(instance, here), *_ended(here, why)))
    if instance is None or instance.state in {InstanceState.DELETED, InstanceState.LOST}:
        return Plan(charge=ReleaseCharges(uuid, {}) if node.node_id in held else None, changes=_ended(here, why))
    as_read = InstanceChange(uuid=uuid, states={instance.state}, as_of_us=instance.updated_at_us)
    ends = migration.ends(db, uuid) if node.node_id in held else None
    moving = [one for one in unfinished if ends and one.kind is OperationKind.MIGRATE]
    has_arrived = any(one.step == MigrationStep.SETTLE for one in moving)
    home = ends.destination if ends and has_arrived else instance.node_id
    if home is not None and home != node.node_id:
        if ends is None:
            # Repeat a delete that waited on the lost node; otherwise the instance would stay `deleting`.
            old = next((one for one in here if one.kind is OperationKind.DELETE), None)
            delete = NewOperation(ctx.new_uuid(), old.kind, uuid, instance.namespace, home, old.step) if old else None
            return Plan(changes=(as_read, *_ended(here, why)), operation=delete)
        moving = [one for one in moving if not (has_arrived and one.resizes)]  # a resize continues on its new node
        # The guest survives at the other end of its move. The next round ends its other operations on this node.
        plan = Plan(
            charge=AbortMove(uuid, why), changes=(replace(as_read, node_id=home, as_of_us=None), *_ended(moving, why))
        )
        if has_arrived and instance.state is InstanceState.STOPPED:  # it arrives paused
            stop = NewOperation(ctx.new_uuid(), OperationKind.STOP, uuid, instance.namespace, home, FORCED)
            plan = replace(plan, operation=stop)
        return replace(plan, charge=SettleMove(uuid)) if has_arrived else plan
    state = InstanceState.DELETED if instance.state is InstanceState.DELETING else InstanceState.LOST
    pointless = [one for one in unfinished if one in here or one.kind is not OperationKind.CLEAN]
    # Once the copy has begun, the other node may hold all that is left of the guest, so it is not cleaned.
    preparing = next((one for one in moving if one.step == MigrationStep.PREPARE), None)
    return Plan(
        charge=ReleaseCharges(uuid, {"lost": True}),
        changes=(replace(as_read, to_state=state, error=why, guest={}), *_ended(pointless, why)),
        operation=migration.cleaning(ctx.new_uuid(), preparing, preparing.node_id) if preparing else None,
        events=(Event("instance", uuid, "instance lost with its node", {"node": node.name}, "error", by),),
    )


def _ended(unfinished: list[OperationView], why: str) -> tuple[Ending, ...]:
    return tuple(Ending(one.uuid, why, overtakes=True, on_node=one.node_id) for one in unfinished)
