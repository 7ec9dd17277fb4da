"""Giving up a dead node: its operations end, its charges are released, and its instances become lost.

Each instance is one plan, and the node is removed last, so an interrupted call can be repeated.
"""

from dataclasses import replace
from functools import partial
from typing import Final

from fleet.ledger.capacity import rescues
from fleet.ledger.checks import observed_domains
from fleet.ledger.nodes import blocks
from fleet.ledger.nodes.node_registry import NodeView
from fleet.ledger.plan import Plan, ReleaseCharges, SettleMove
from fleet.ledger.records import instances, migration, operations
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.ledger.records.migration import Reservation
from fleet.ledger.records.operations import Ending, Handover, NewOperation
from fleet.model.errors import Conflict
from fleet.model.lifecycle import InstanceState, OperationKind
from fleet.model.node import Scheduling
from fleet.model.operation import AFTER_RESTART, FORCED, MigrationStep, OperationView
from fleet.services.access.authentication import Caller
from fleet.services.base.context import Context
from fleet.services.inventory import nodes
from fleet.services.operations import clean, migrate, orphaned_disks, power, resize
from fleet.services.operations.displaced_disks import MOUNTS
from fleet.services.operations.node_queries import Copy, copy_on
from fleet.services.operations.submit import submit
from fleet.services.operations.undo import Leftovers, abort_move
from fleet.services.recovery import fencing
from fleet.services.recovery.moves_in_doubt import OLDER_DISK, leave_source
from fleet.services.recovery.removed_node import leaving, remove

ROUNDS_MAX: Final = 6


def give_up(ctx: Context, name: str, caller: Caller) -> None:
    for uuid in observed_domains.involved(ctx.database, nodes.get(ctx.database, name).node_id):
        _require_no_evacuation(ctx, name, instances.get(ctx.database, uuid))
    node = nodes.schedule(ctx.database, name, Scheduling.CORDONED, caller)
    for _ in range(ROUNDS_MAX):
        blocks.request(ctx.database, name, ctx.new_uuid(), caller.by)  # anew, because a sample counts as a return
        left = observed_domains.involved(ctx.database, node.node_id, ignored_param=MOUNTS)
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


def _next_plan(ctx: Context, node: NodeView, uuid: str, by: str) -> Plan:
    db = ctx.database
    why = f"node {node.name} was given up as lost"
    instance = instances.get(db, uuid)
    # A put-back outlasts its node, and `removed_node.py` passes it on.
    unfinished = [operation for operation in operations.all_open(db, uuid) if MOUNTS not in operation.params]
    here = [operation for operation in unfinished if operation.node_id == node.node_id]
    reservation = migration.reservation(db, uuid)
    if instance and reservation and node.node_id in {reservation.source, reservation.destination}:
        _require_no_evacuation(ctx, node.name, instance)
        move = next((operation for operation in unfinished if operation.uuid == reservation.holder), None)
        return _end_move(ctx, node, instance, reservation, move, why)
    if instance is None or instance.state in {InstanceState.DELETED, InstanceState.LOST}:
        is_charged_here = operations.charged_node(db, uuid) == node.node_id
        if not is_charged_here:
            return Plan(changes=_ended(here, why))
        return Plan(charge=ReleaseCharges(uuid, {}), changes=(*_back_to_source(here), *_ended(here, why)))

    as_read = InstanceChange(uuid=uuid, states={instance.state}, as_of_us=instance.updated_at_us)
    if instance.node_id is not None and instance.node_id != node.node_id:
        return Plan(changes=(as_read, *(leaving(operation, instance, why) for operation in here)))
    state = InstanceState.DELETED if instance.state is InstanceState.DELETING else InstanceState.LOST
    pointless = [
        operation for operation in unfinished if operation in here or operation.kind is not OperationKind.CLEAN
    ]
    lost = replace(as_read, to_state=state, error=why, guest={}, next_size=resize.unreported_sizes(instance, here))
    return Plan(
        charge=ReleaseCharges(uuid, {"lost": True}),
        changes=(rescues.marked_over(lost, instance), *_ended(pointless, why)),
        events=(Event("instance", uuid, "instance lost with its node", {"node": node.name}, "error", by),),
    )


def _end_move(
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
            clean_up = clean.keeping_disk(ctx.new_uuid(), reservation, reservation.source)
            return Plan(charge=SettleMove(instance.uuid), changes=(arrived, ending), operation=clean_up)
        on_destination = partial(
            NewOperation, instance_uuid=instance.uuid, namespace=instance.namespace, node_id=reservation.destination
        )
        power_change = None
        overtaken: tuple[Ending, ...] = ()
        if instance.state is InstanceState.STOPPED:  # it arrives paused
            # The stop joins the end of the queue, so it would undo a start that has reported success.
            queue = operations.unfinished(ctx.database, instance.uuid)
            overtaken = _ended([waiting for waiting in queue if waiting.kind in power.RESULTS], why)
            power_change = on_destination(uuid=ctx.new_uuid(), kind=OperationKind.STOP, step=FORCED)
        elif _may_stay_held(ctx, node, instance):
            power_change = on_destination(uuid=ctx.new_uuid(), kind=OperationKind.START, step=AFTER_RESTART)
        # A resize continues on its new node.
        rest = Handover.of(move, reservation.destination) if move.resizes else ending
        return Plan(charge=SettleMove(instance.uuid), changes=(arrived, rest, *overtaken), operation=power_change)

    if not lost_source:
        if move.node_id == reservation.source and not reservation.shares_all:
            why = f"{why}; {OLDER_DISK}"  # the reason of the instance's warning
        return abort_move(reservation, why, Leftovers.UNTOUCHED, *fencing.stale_memory(instance, move), ending)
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
    """A guest whose disks have no lock arrives paused. Without the step `settle`, only a change of power ends that."""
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
        lost_from=fencing.wanted_state(instance, queue),
        error=ending.reason,
    )
    behind = _ended([operation for operation in queue if operation.uuid != move.uuid], ending.reason)
    return Plan(
        charge=SettleMove(instance.uuid),
        changes=(lost, ending, *behind),
        operation=clean.in_doubt(ctx.new_uuid(), reservation, assumed=reservation.destination),
        events=(Event("instance", instance.uuid, "instance lost with its node", {"node": instance.node}, "error"),),
    )


def _back_to_source(here: list[OperationView]) -> tuple[InstanceChange, ...]:
    """Take back `_leave_to_destination` if that node is given up too: only the source certainly has a whole disk."""
    return tuple(
        InstanceChange(uuid=operation.instance_uuid, states={InstanceState.LOST}, node_id=operation.params[clean.OTHER])
        for operation in here
        if operation.params.get(clean.ASSUMED) == operation.node_id
    )


def _ended(unfinished: list[OperationView], why: str) -> tuple[Ending, ...]:
    return tuple(Ending(operation.uuid, why, overtakes=True, on_node=operation.node_id) for operation in unfinished)
