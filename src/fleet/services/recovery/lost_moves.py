"""Ending a move whose source or destination is dead, so that one charge stays, on the node that has the guest.

A fence may postpone this until the other node has answered. Giving a node up may not, because the node is removed next.

| step    | dead node   | the other node        | after a fence                        | when the node is given up     |
|---------|-------------|-----------------------|--------------------------------------|-------------------------------|
| prepare | either      |                       | abort                                | abort                         |
| copy    | source      | has the whole guest   | the destination settles              | the destination settles       |
| copy    | source      | has no running guest  | abort                                | abort, and keep the copy      |
| copy    | source      | is silent             | wait, or see `moves_in_doubt.py`     | lost on the destination       |
| copy    | destination | has no guest any more | the source's worker goes on          | as at the step `settle`       |
| copy    | destination | has it, or is silent  | the source's worker goes on          | abort                         |
| settle  | destination |                       | arrive, and keep the source's disk   | the same                      |
| settle  | source      |                       | the destination's worker goes on     | arrive                        |
"""

from dataclasses import replace
from functools import partial
from typing import Final

from fleet.ledger.checks import observed_domains
from fleet.ledger.nodes import blocks
from fleet.ledger.nodes.node_registry import NodeView
from fleet.ledger.plan import Plan, SettleMove
from fleet.ledger.records import operations
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceView
from fleet.ledger.records.operations import Ending, Handover, NewOperation
from fleet.ledger.records.queue.migration import Reservation
from fleet.ledger.records.task_state import tasks
from fleet.model.access.actor import RECOVERY
from fleet.model.lifecycle import InstanceState, OperationKind
from fleet.model.nodes.node import NodeState
from fleet.model.operations.operation import AFTER_RESTART, CREATING_STEP, FORCED, MigrationStep, OperationView
from fleet.model.tasks.task import TaskKind
from fleet.model.tasks.task_params import EvacuationDetails
from fleet.services.base.context import Context
from fleet.services.operations.deletion import clean
from fleet.services.operations.engine.undo import Leftovers, abort_move, leftovers_of
from fleet.services.operations.moves import migrate
from fleet.services.operations.node.node_queries import Copy, copy_on
from fleet.services.operations.power import power
from fleet.services.recovery import loss, moves_in_doubt

FENCED: Final = "its node was fenced"
MOVE_FENCED: Final = "a node of the move was fenced"


def end_at_fence(
    ctx: Context,
    node: NodeView,
    instance: InstanceView,
    reservation: Reservation,
    move: OperationView,
    options: EvacuationDetails,
) -> Plan | None:
    """End a move from or to the fenced node. None: the other node must first report where the guest is."""
    if move.node_id != node.node_id and move.step != MigrationStep.PREPARE:
        return None
    # The lease number detects a worker that has advanced the move since it was read.
    ending = replace(fenced_ending(move), lease_number=move.lease_number)
    if move.step == MigrationStep.SETTLE:
        # The guest has run on the fenced node. The source's older disk may be the only one that survives.
        clean_up = clean.keeping_older_disk(ctx.new_uuid(), reservation, move)
        arrived = migrate.arrival(instance, move, reservation)
        return Plan(charge=SettleMove(instance.uuid), changes=(arrived, ending), operation=clean_up)
    leftovers = leftovers_of(move) if move.kind is OperationKind.EVACUATE else Leftovers.DELETED
    if move.step == CREATING_STEP:
        leftovers = Leftovers.DISK_KEPT  # the evacuation may have booted the guest, and no other node has its writes
    if move.node_id == reservation.source:
        copy = copy_on(ctx, reservation.destination, reservation.instance_uuid)
        if copy is Copy.COMPLETE:
            handover = Handover.of(move, reservation.destination, MigrationStep.SETTLE)
            return Plan(changes=(handover, migrate.unconfirmed(move)))
        if copy is Copy.UNKNOWN:  # either node may have the guest, and with it the newest data of a local disk
            has_one_set_of_disks = reservation.shares_all and not options.blocked_only
            may_go_on = has_one_set_of_disks or options.may_replace_disks_of(instance.uuid)
            if not (may_go_on and _is_fenced(ctx, reservation.destination)):
                return None
            clean_up = clean.in_doubt(ctx.new_uuid(), reservation, assumed=reservation.source)
            why = MOVE_FENCED
            if not reservation.shares_all:
                why = f"{why}; removing its destination has a risk: {moves_in_doubt.OLDER_DISK}"
            return replace(abort_move(reservation, why, Leftovers.UNTOUCHED, ending), operation=clean_up)
        if copy is Copy.PAUSED:
            leftovers = Leftovers.DISK_KEPT
    return abort_move(reservation, MOVE_FENCED, leftovers, *loss.stale_memory(instance, move), ending)


def _is_fenced(ctx: Context, node_id: int) -> bool:
    (node,) = observed_domains.nodes(ctx.database, [node_id])
    task = tasks.running(ctx.database, TaskKind.EVACUATE, node.name)
    if task is None or task.is_blocked_only or task.is_of_broken_host:
        return False
    return node.state == NodeState.MISSING


def fenced_ending(operation: OperationView) -> Ending:
    return Ending(operation.uuid, FENCED, overtakes=True, on_node=operation.node_id)


def end_at_giving_up(
    ctx: Context, node: NodeView, instance: InstanceView, reservation: Reservation, move: OperationView | None, why: str
) -> Plan:
    """Leave the instance with one charge, on the node that has its guest. Unlike a fence, this never postpones."""
    if reservation.holder is None:
        return abort_move(reservation, why, Leftovers.UNTOUCHED)
    if move is None:  # it began between the reads, and the next round sees it
        return Plan()
    # The lease number detects a worker that has advanced the move since it was read.
    ending = Ending(move.uuid, why, overtakes=True, on_node=move.node_id, lease_number=move.lease_number)
    lost_source = node.node_id == reservation.source
    has_left = move.step == MigrationStep.SETTLE
    if not lost_source and move.node_id == reservation.source:  # the source may not have reported it yet
        has_left = copy_on(ctx, reservation.source, instance.uuid) is Copy.ABSENT

    if has_left:
        arrived = migrate.arrival(instance, move, reservation)
        if not lost_source:  # the source's older disk may be the only one that survives
            clean_up = clean.keeping_older_disk(ctx.new_uuid(), reservation, move)
            return Plan(charge=SettleMove(instance.uuid), changes=(arrived, ending), operation=clean_up)
        on_destination = partial(
            NewOperation,
            instance_uuid=instance.uuid,
            namespace=instance.namespace,
            node_id=reservation.destination,
            by=RECOVERY,
        )
        power_change = None
        overtaken: tuple[Ending, ...] = ()
        if instance.state is InstanceState.STOPPED:  # it arrives paused
            # The stop joins the end of the queue, so it would undo a start that has reported success.
            queue = operations.unfinished(ctx.database, instance.uuid)
            overtaken = endings_of([waiting for waiting in queue if waiting.kind in power.RESULTS], why)
            power_change = on_destination(uuid=ctx.new_uuid(), kind=OperationKind.STOP, step=FORCED)
        elif _may_stay_held(ctx, node, instance):
            power_change = on_destination(uuid=ctx.new_uuid(), kind=OperationKind.START, step=AFTER_RESTART)
        # A resize continues on its new node.
        rest = Handover.of(move, reservation.destination) if move.resizes else ending
        return Plan(charge=SettleMove(instance.uuid), changes=(arrived, rest, *overtaken), operation=power_change)

    if not lost_source:
        if move.node_id == reservation.source and not reservation.shares_all:
            why = f"{why}; {moves_in_doubt.OLDER_DISK}"  # the reason of the instance's warning
        return abort_move(reservation, why, Leftovers.UNTOUCHED, *loss.stale_memory(instance, move), ending)
    if move.node_id == reservation.destination:  # the copy has not begun
        return abort_move(reservation, why, Leftovers.DELETED, ending)
    copy = copy_on(ctx, reservation.destination, reservation.instance_uuid)
    if copy is Copy.UNKNOWN and instance.state is not InstanceState.DELETING:
        return _leave_to_destination(ctx, instance, reservation, move, ending)
    if copy is Copy.COMPLETE:
        handover = Handover.of(move, reservation.destination, MigrationStep.SETTLE)
        return Plan(changes=(handover, migrate.unconfirmed(move)))
    return abort_move(reservation, why, Leftovers.UNTOUCHED, ending)  # the copy may be all that is left of the guest


def _may_stay_held(ctx: Context, source: NodeView, instance: InstanceView) -> bool:
    """A guest whose disks have no lock arrives paused. The skipped step `settle` would resume it, so a start must."""
    block = blocks.get(ctx.database, source.name)
    if block is None or not any(disk.pool in block.pools for disk in instance.disks):
        return False
    if any(waiting.kind in power.RESULTS for waiting in operations.unfinished(ctx.database, instance.uuid)):
        return False
    return instance.state is InstanceState.RUNNING and not instance.pause_reason


def _leave_to_destination(
    ctx: Context, instance: InstanceView, reservation: Reservation, move: OperationView, ending: Ending
) -> Plan:
    """The silent destination may have all that is left of the guest, so the instance is lost there, with its charge."""
    queue = operations.unfinished(ctx.database, instance.uuid)
    lost = replace(
        migrate.arrival(instance, move, reservation),
        states={instance.state},
        to_state=InstanceState.LOST,
        lost_from=loss.wanted_state(instance, queue),
        error=ending.reason,
    )
    behind = endings_of([operation for operation in queue if operation.uuid != move.uuid], ending.reason)
    return Plan(
        charge=SettleMove(instance.uuid),
        changes=(lost, ending, *behind),
        operation=clean.in_doubt(ctx.new_uuid(), reservation, assumed=reservation.destination),
        events=(
            Event(
                "instance",
                instance.uuid,
                "instance lost with its node",
                {"node": instance.node},
                "error",
                by=RECOVERY,
            ),
        ),
    )


def endings_of(unfinished: list[OperationView], why: str) -> tuple[Ending, ...]:
    return tuple(Ending(operation.uuid, why, overtakes=True, on_node=operation.node_id) for operation in unfinished)
