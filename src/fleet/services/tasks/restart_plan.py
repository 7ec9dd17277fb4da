"""The restart planner's part in an evacuation. The task stores the plan, so that later steps keep to it."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from typing import Final

from fleet.ledger.db.database import Database
from fleet.ledger.nodes import neighbours, node_registry
from fleet.ledger.nodes.node_registry import NodeView
from fleet.ledger.records import instances
from fleet.ledger.records.snapshots import disk_snapshots
from fleet.ledger.records.task_state import tasks
from fleet.model.capacity.resources import noun_of
from fleet.model.config.cluster_config import ClusterConfig
from fleet.model.data_disks import as_requested
from fleet.model.disks import ROOT, Disk
from fleet.model.storage import disk_actions
from fleet.model.tasks.task import UNSTARTED, Move, Task, TaskKind
from fleet.model.tasks.task_params import EvacuationTaskParams, VerdictDetails
from fleet.placement.explain.explanation import not_enough
from fleet.placement.moves.destinations import Destinations
from fleet.placement.moves.guests_by_node import Guest, Needs, Place
from fleet.placement.moves.loss import Loss
from fleet.services.base.context import Context
from fleet.services.base.guest_cache import GuestReader
from fleet.services.operations.snapshots import restored_virtual_hardware
from fleet.services.tasks import steps
from fleet.services.tasks.evacuation_verdicts import LOST, NO_ACTION

EVACUATION_FIRST: Final = "an evacuation gets the room first"


def plan(
    ctx: Context,
    task: Task,
    node: NodeView,
    restarting: Collection[str],
    restored: Mapping[str, VerdictDetails] | None = None,
) -> Loss:
    """Plan the restarts of these uuids. Only the node's own guests are read, and the neighbours that they refer to.

    `restored` has, by uuid, the verdicts that restore a snapshot.
    """
    frame = ctx.views.peek().frame
    reader = GuestReader(ctx.database, frame)
    reader.read([node.node_id])
    guests_by_node = reader.guests_by_node
    guests = guests_by_node.guests.get(node.name, ())
    if restored and guests:
        config = guests_by_node.config
        guests = [
            _as_restored(ctx.database, guest, restored[guest.uuid], config) if guest.uuid in restored else guest
            for guest in guests
        ]
        guests_by_node.put(node.name, guests)
    for namespace in {guest.namespace for guest in guests if guest.needs.rules}:
        for neighbour in neighbours.everyone(ctx.database, namespace).found:
            # One that is on its way counts only where it arrives: the others can wait until it has.
            is_leaving = neighbour.node_id == node.node_id and neighbour.incoming_id is not None
            for node_id in (neighbour.incoming_id,) if is_leaving else (neighbour.node_id, neighbour.incoming_id):
                if name := frame.nodes.name_of(node_id):
                    guests_by_node.add_neighbour(namespace, Place(neighbour.uuid, name), neighbour.tags)
    without = {guest.uuid for guest in guests if guest.uuid not in restarting or guest.moving_to}
    lost = [node.name] if guests else []
    restarts = EvacuationTaskParams.of(task.params).restarts or ()
    return Loss(Destinations(frame, guests_by_node), lost, without, restarts)


def plan_verdicts(ctx: Context, task: Task, node: NodeView, verdicts: Mapping[str, VerdictDetails]) -> Loss:
    """Plan the moves that need a destination. `verdicts` are their details, by uuid."""
    restarting = {uuid for uuid, known in verdicts.items() if known.action not in {None, LOST, NO_ACTION}}
    restored = {uuid: known for uuid, known in verdicts.items() if known.snapshot}
    return plan(ctx, task, node, restarting, restored=restored)


def needed_nodes(ctx: Context) -> set[str]:
    """Return the nodes on which a running evacuation could restart a guest now. Other tasks send no guest there.

    A guest that fits nowhere needs no node, so an evacuation that only waits holds nothing up.
    """
    needed = set()
    for task in tasks.all_running(ctx.database, TaskKind.EVACUATE):
        moves = (*task.having(*UNSTARTED), *steps.retries(task))
        verdicts = {move.instance_uuid: VerdictDetails.of(move.details) for move in moves}
        node = node_registry.get(ctx.database, task.node)
        if node and verdicts:
            needed |= {destination for _, destination in plan_verdicts(ctx, task, node, verdicts).remaining}
    return needed


def _as_restored(db: Database, guest: Guest, verdict: VerdictDetails, config: ClusterConfig) -> Guest:
    """A snapshot brings its own data disks, and the virtual hardware of its root disk."""
    instance = instances.get(db, guest.uuid)
    snapshot = disk_snapshots.get(db, verdict.snapshot or "")
    restores_root = verdict.only_disks is None or ROOT in verdict.only_disks
    if instance is not None and snapshot is not None and restores_root:
        virtual_hardware = restored_virtual_hardware.after_restore(db, instance, snapshot).virtual_hardware
        if virtual_hardware != instance.virtual_hardware:
            request = guest.needs.request.model_copy(update={"virtual_hardware": virtual_hardware})
            guest = replace(guest, needs=Needs(request, config))
    return _with_disks(guest, disk_actions.data_disks_of(verdict.actions), config) if verdict.disks else guest


def _with_disks(guest: Guest, data_disks: Sequence[Disk], config: ClusterConfig) -> Guest:
    request = guest.needs.request.model_copy(update={"data_disks": as_requested(data_disks)})
    amounts = replace(guest.amounts, disk_gb=request.amounts().disk_gb)
    return replace(guest, amounts=amounts, needs=Needs(request, config, guest.needs.disks))


def room_is_needed(loss: Loss, uuid: str) -> str:
    """Say why an instance waits although a node has room for it."""
    why = "the nodes that have room for it need that room for other instances"
    short = [noun_of(resource) for resource in loss.short_for(uuid)]
    return f"{why} ({not_enough(short)})" if short else why


def in_order(moves: Sequence[Move], loss: Loss) -> list[Move]:
    """Sort moves as the plan starts them. The others come last."""
    if loss.is_roomy:
        return list(moves)
    positions = {uuid: position for position, (uuid, _) in enumerate(loss.remaining)}
    return sorted(moves, key=lambda move: positions.get(move.instance_uuid, len(positions)))
