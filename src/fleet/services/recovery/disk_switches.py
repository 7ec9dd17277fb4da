"""Finding the current copy of a disk whose node has died during the switch (ADR 48). The first matching row counts.

| other nodes see                 | current | because                                                            |
|---------------------------------|---------|--------------------------------------------------------------------|
| the target, with its mark       | target  | the mark follows the pivot                                         |
| the source, in its place        | source  | the guest stays paused until a shared source is set aside          |
| the source, set aside           | target  | that follows the pivot                                             |
| no mark; none shares the source | source  | the target may be incomplete, so the disk has died with its node   |
| anything else, or no answer     | unknown | the evacuation asks again                                          |

This holds only while the move's own operation has kept all starts and further moves away, up to the fence.
"""

from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import asdict, replace
from typing import Final
from uuid import UUID, uuid5

from pydantic import BaseModel

from fleet.ledger.capacity import disk_moves
from fleet.ledger.checks import observed_domains
from fleet.ledger.db.database import Database
from fleet.ledger.nodes import abilities, node_figures
from fleet.ledger.nodes.node_registry import NodeView
from fleet.ledger.records import instances, operations
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.ledger.records.operations import NewOperation
from fleet.model.access.actor import RECOVERY
from fleet.model.data_disks import as_stored
from fleet.model.domains.domain import ComparedNode
from fleet.model.errors import Conflict, QueueUnavailable, WorkerUnavailable
from fleet.model.instances.stored_request import StoredRequest
from fleet.model.lifecycle import InstanceState, OperationKind
from fleet.model.nodes.node import NodeAbilities, NodeState
from fleet.model.operations.operation import STALE_MEMORY, OperationView
from fleet.model.operations.operation_params import PowerParams
from fleet.model.storage.disk_move import DiskMove, MovePhase, SwitchSigns
from fleet.placement.moves.receivers import reachable_pools
from fleet.services.base.context import Context
from fleet.services.operations.engine.submit import submit
from fleet.services.operations.node.node_queries import ask_node
from fleet.services.recovery import sole_writer

ASKED_NODES_MAX: Final = 3  # for one pool; each silent node delays all tasks


class _SignsAnswer(BaseModel, defer_build=True):
    signs: SwitchSigns


def at_fence(lost: InstanceChange, instance: InstanceView, queue: Sequence[OperationView]) -> InstanceChange:
    """Add to the change that makes an instance lost whether its pools will show the current copy."""
    move = instance.disk_move
    if move is None:
        return lost
    return replace(lost, disk_move=asdict(replace(move, fenced_in_switch=_is_switching(move, queue))))


def at_return(back: InstanceChange, instance: InstanceView) -> InstanceChange:
    """Renew the doubt: the node may have switched without a sign that other nodes could see."""
    move = instance.disk_move
    if move is None or not move.fenced_in_switch:
        return back
    phase = MovePhase.SWITCHING if move.phase is MovePhase.REVERTED else move.phase
    return replace(back, disk_move=asdict(replace(move, phase=phase, fenced_in_switch=False)))


def stop_at_return(instance: InstanceView, node_id: int) -> NewOperation | None:
    """A removed node does not start its guests when it returns, so a stop does the work of `stale_target.py`."""
    if instance.state is not InstanceState.LOST or instance.lost_from != STALE_MEMORY or instance.disk_move is None:
        return None
    return NewOperation(
        uuid=str(uuid5(UUID(instance.uuid), f"returned@{instance.updated_at_us}")),
        kind=OperationKind.STOP,
        instance_uuid=instance.uuid,
        namespace=instance.namespace,
        node_id=node_id,
        params=PowerParams(stale_memory=True).stored(),
        by=RECOVERY,
    )


def undecided_move(db: Database, instance: InstanceView) -> DiskMove | None:
    """Return its move if that is in doubt, and the pools can end the doubt."""
    move = instance.disk_move
    if move is None or not move.is_in_doubt:
        return None
    if instance.state is InstanceState.LOST:
        return move if move.fenced_in_switch else None
    return move if _is_switching(move, operations.unfinished(db, instance.uuid)) else None


def foreseen(ctx: Context, instance: InstanceView) -> InstanceView:
    """For a dry run: return the instance as `decide` would leave it now. Its node may still switch."""
    move = undecided_move(ctx.database, instance)
    pool = _current_pool(ctx, instance, move) if move else None
    if move is None or pool is None:
        return instance
    return with_move(instance, move.found_in(pool))


def with_move(instance: InstanceView, found: DiskMove) -> InstanceView:
    root, *data_disks = found.listed(instance.disks)
    request: StoredRequest = {**instance.request, "pool": root.pool, "data_disks": as_stored(data_disks)}
    return replace(instance, request=request, disk_move=found)


def decide(ctx: Context, node: str, uuids: Collection[str]) -> None:
    """Record the current copies for these instances of a fenced node, as far as the pools answer."""
    db = ctx.database
    for instance in instances.listing(db, None, len(uuids), uuids=list(uuids)):
        move = undecided_move(db, instance)
        if move is None or instance.state is not InstanceState.LOST or instance.node != node:
            continue
        if sole_writer.why_pending(db, node, move.pools):  # until its block, the node may be on, and switch
            continue
        pool = _current_pool(ctx, instance, move)
        if pool is not None:
            plan = disk_moves.recording(db, instance, move.found_in(pool), charges_spare=False)
            event = Event(
                "instance",
                instance.uuid,
                "current copy of a disk found",
                {"disk": move.disk, "pool": pool},
                by=RECOVERY,
            )
            submit(ctx, replace(plan, events=(event,)))


def ask_signs(ctx: Context, node: ComparedNode | NodeView, uuid: str, disk: str, pool: str) -> SwitchSigns:
    question = {"switch_signs": uuid, "node": node.name, "disk": disk, "pool": pool}
    return ask_node(ctx, node.node_id, question, _SignsAnswer).signs


def _is_switching(move: DiskMove, queue: Sequence[OperationView]) -> bool:
    moves = [operation for operation in queue if operation.kind is OperationKind.MOVE_DISK]
    return move.is_in_doubt and any(not operation.is_disk_recovery for operation in moves)


def _current_pool(ctx: Context, instance: InstanceView, move: DiskMove) -> str | None:
    peers = {peer.node_id: peer for peer in abilities.listing(ctx.database)}
    if instance.node_id not in peers:
        return None
    home = peers.pop(instance.node_id)
    readers = {pool: [peer for peer in peers.values() if pool in reachable_pools(home, peer)] for pool in move.pools}
    target = _read(ctx, readers[move.to_pool], instance.uuid, move.disk, move.to_pool)
    if target and target.has_disk and target.is_marked:
        return move.to_pool
    if not readers[move.from_pool]:
        return move.from_pool if target or not readers[move.to_pool] else None
    source = _read(ctx, readers[move.from_pool], instance.uuid, move.disk, move.from_pool)
    if source and source.has_disk:
        return move.from_pool
    return move.to_pool if source and source.has_stale_copy else None


def _read(ctx: Context, readers: Sequence[NodeAbilities], uuid: str, disk: str, pool: str) -> SwitchSigns | None:
    """None: no node has answered."""
    if not readers:
        return None
    db = ctx.database
    asked = 0
    for node in observed_domains.nodes(db, [reader.node_id for reader in readers]):
        if node.state == NodeState.MISSING:
            continue
        if pool in node_figures.offline_pools(db, [node.name])[node.name]:
            continue
        with suppress(WorkerUnavailable, QueueUnavailable, Conflict):
            return ask_signs(ctx, node, uuid, disk, pool)
        asked += 1
        if asked == ASKED_NODES_MAX:
            break
    return None
