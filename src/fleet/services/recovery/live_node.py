"""What lets a guest restart elsewhere while its node lives, and has only lost the guest's storage (docs/adr/0070).

The instance is `lost` first, so no worker starts it. After that, either proof will do:

| proof                                            | suffices for                    |
|--------------------------------------------------|---------------------------------|
| the node answers that the guest's QEMU has ended | every guest                     |
| the block that this task has requested           | a guest that is wholly in Ceph  |
"""

from collections.abc import Collection, Sequence
from typing import Final

from pydantic import BaseModel

from fleet.ledger.db.database import Database
from fleet.ledger.nodes import blocks, broken_hosts, drains
from fleet.ledger.nodes.node_registry import NodeView
from fleet.ledger.records import instances
from fleet.ledger.records.instances import InstanceView
from fleet.model.errors import Conflict, QueueUnavailable, WorkerUnavailable
from fleet.model.lifecycle import InstanceState
from fleet.model.operations.operation import OperationView
from fleet.model.tasks.broken_host import Lack
from fleet.model.tasks.task import Task
from fleet.model.tasks.task_params import EvacuationTaskParams
from fleet.services.base.calls import Id, NodeCallLane, NodeScope, node_call
from fleet.services.base.context import Context
from fleet.services.operations.moves.evacuate import is_started_again
from fleet.services.operations.node.node_queries import ask_node
from fleet.services.recovery import ceph_level, loss
from fleet.telemetry import get_logger

STORAGE_LOST: Final = "its node has lost its storage"
UNPROVEN: Final = "its node has not proven that its QEMU has ended"

_log = get_logger(__name__)


class _Proof(BaseModel, defer_build=True):
    ended: list[Id]


def should_run(instance: InstanceView, queue: Sequence[OperationView]) -> bool:
    """A stopped or sleeping guest loses nothing by staying, and leaves when a user starts it."""
    if instance.external or instance.state is InstanceState.DELETING:
        return False
    wanted = instance.lost_from if instance.state is InstanceState.LOST else loss.wanted_state(instance, queue)
    return is_started_again(instance, wanted)


def may_give_up(instance: InstanceView, node: NodeView, queue: Sequence[OperationView]) -> bool:
    """A live QEMU could still switch to the target of a disk's move, after which the ledger names the stale disk."""
    return instance.node_id == node.node_id and instance.disk_move is None and should_run(instance, queue)


def ask_to_end(ctx: Context, node: NodeView, uuids: Collection[str]) -> set[str]:
    """Return those of the lost instances whose QEMU is gone. The stops can outlast the question."""
    question = {"end_guests": sorted(uuids), "answer_seconds": ctx.configuration().pace.ping_seconds}
    try:
        proof = ask_node(ctx, node.node_id, question, _Proof)
    except (WorkerUnavailable, QueueUnavailable, Conflict) as error:
        _log.warning("guests.end_unproven", node=node.name, reason=error.detail)
        return set()
    return set(proof.ended).intersection(uuids)


@node_call("guests.may_end", NodeCallLane.SLOW)
def may_end(scope: NodeScope, node: str, uuid: Id) -> bool:
    """A question that arrives late must not end a guest that has resumed."""
    scope.require(node)
    instance = instances.get(scope.db, uuid)
    return instance is not None and instance.node == node and instance.state is InstanceState.LOST


def why_unproven(db: Database, task: Task, instance: InstanceView) -> str | None:
    """None: the guest's old QEMU can write no more."""
    if not task.is_of_broken_host or instance.uuid in EvacuationTaskParams.of(task.params).ended:
        return None
    block = blocks.get(db, task.node)
    if block is None or not ceph_level.is_covered(instance, block.pools):
        return UNPROVEN
    if block.request_id == task.id:
        return None if block.is_confirmed else f"{UNPROVEN}, and is not on Ceph's blocklist yet"
    names = bystanders(db, task.node)
    return f"{UNPROVEN}, and a block in Ceph would end guests whose pools work" if names else UNPROVEN


def bystanders(db: Database, node: str) -> list[str]:
    """Return the uuids of the running guests that only a block would cut off from their disks."""
    block = blocks.get(db, node)
    if block is None or block.node_id is None:
        return []
    lacks = broken_hosts.lacks(db, [node]).get(node, frozenset())
    uuids = []
    for resident in drains.residents(db, block.node_id):
        pools = {disk.pool for disk in resident.disks}
        is_served = all(Lack("pool", pool) not in lacks for pool in pools)
        may_run = resident.state in {InstanceState.RUNNING, InstanceState.CREATING}
        if may_run and is_served and not pools.isdisjoint(block.pools):
            uuids.append(resident.uuid)
    return uuids
