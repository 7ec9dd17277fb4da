"""Giving up a dead node: its operations end, its charges are released, and its instances become lost.

Each instance is one plan, and the node is removed last, so an interrupted call can be repeated.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from fleet.ledger.apply import apply
from fleet.ledger.capacity import charges
from fleet.ledger.checks import observed_domains
from fleet.ledger.nodes.node_registry import NodeView
from fleet.ledger.plan import AbortMove, Outdated, Plan, ReleaseCharges, SettleMove
from fleet.ledger.records import instances, migration, operations
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.ledger.records.migration import Step
from fleet.ledger.records.operations import Ending, NewOperation, OperationView
from fleet.model.errors import Conflict
from fleet.model.lifecycle import InstanceState, OperationKind, OperationState
from fleet.model.node import Scheduling
from fleet.queue.jobs import WakeUp
from fleet.services.access.authentication import Caller
from fleet.services.context import Context
from fleet.services.inventory import nodes

ROUNDS_MAX: Final = 6
OPERATIONS_MAX: Final = 1000
LOST: Final = "instance lost with its node"


def give_up(ctx: Context, name: str, caller: Caller) -> None:
    """Remove a node whatever it holds.

    Raises:
        NotFound: there is no such node.
        Conflict: its instances keep changing.
    """
    node = nodes.schedule(ctx.database, name, Scheduling.CORDONED, caller)
    for _ in range(ROUNDS_MAX):
        left = observed_domains.involved(ctx.database, node.node_id)
        if not left:
            nodes.remove(ctx.database, name, caller)
            return
        for uuid in left:
            plan = _plan(ctx, node, uuid, caller.by)
            (outcome,) = apply(ctx.database, [plan])
            if plan.operation is not None and not isinstance(outcome, Outdated):
                ctx.wake(WakeUp(plan.operation.uuid, plan.operation.node_id))
    raise Conflict(f"the instances of node {name} keep changing; stop its worker and try again")


def _plan(ctx: Context, node: NodeView, uuid: str, by: str) -> Plan:
    db, why = ctx.database, f"node {node.name} was given up as lost"
    instance = instances.get(db, uuid)
    listed = operations.listing(db, OPERATIONS_MAX, instance=uuid)
    unfinished = [one for one in listed if one.state in {OperationState.PENDING, OperationState.RUNNING}]
    here = [one for one in unfinished if one.node_id == node.node_id]
    held = {charge.node_id for charge in charges.of_instance(db, uuid)}
    if instance is None or instance.state in {InstanceState.DELETED, InstanceState.LOST}:
        return Plan(charge=ReleaseCharges(uuid, {}) if node.node_id in held else None, changes=_ended(here, why))
    as_read = InstanceChange(uuid=uuid, states={instance.state}, as_of_us=instance.updated_at_us)
    ends = migration.ends(db, uuid) if node.node_id in held else None
    moving = [one for one in unfinished if ends and one.kind is OperationKind.MIGRATE]
    has_arrived = any(one.step == Step.SETTLE for one in moving)
    home = ends.destination if ends and has_arrived else instance.node_id
    if home is not None and home != node.node_id:
        if ends is None:
            return Plan(changes=(as_read, *_ended(here, why)), operation=_delete_again(ctx, instance, here, home))
        # The guest survives at the other end of its move. The next round ends its other operations on this node.
        plan = Plan(
            charge=AbortMove(uuid, why), changes=(replace(as_read, node_id=home, as_of_us=None), *_ended(moving, why))
        )
        if has_arrived and instance.state is InstanceState.STOPPED:  # it arrives paused
            stop = NewOperation(ctx.new_uuid(), OperationKind.STOP, uuid, instance.namespace, home, operations.FORCED)
            plan = replace(plan, operation=stop)
        return replace(plan, charge=SettleMove(uuid)) if has_arrived else plan
    state = InstanceState.DELETED if instance.state is InstanceState.DELETING else InstanceState.LOST
    pointless = [one for one in unfinished if one in here or one.kind is not OperationKind.CLEAN]
    # Once the copy has begun, the other node may hold all that is left of the guest, so it is not cleaned.
    preparing = next((one for one in moving if one.step == Step.PREPARE), None)
    return Plan(
        charge=ReleaseCharges(uuid, {"lost": True}),
        changes=(replace(as_read, to_state=state, error=why, guest={}), *_ended(pointless, why)),
        operation=migration.cleaning(ctx.new_uuid(), preparing, preparing.node_id) if preparing else None,
        events=(Event("instance", uuid, LOST, {"node": node.name}, "error", by),),
    )


def _ended(unfinished: list[OperationView], why: str) -> tuple[Ending, ...]:
    return tuple(Ending(one.uuid, why, overtakes=True, on_node=one.node_id) for one in unfinished)


def _delete_again(ctx: Context, instance: InstanceView, ended: list[OperationView], home: int) -> NewOperation | None:
    """Return the delete that replaces one which waited on the lost node; else the instance would stay `deleting`."""
    for one in ended:
        if one.kind is OperationKind.DELETE:
            return NewOperation(ctx.new_uuid(), one.kind, instance.uuid, instance.namespace, home, one.step)
    return None
