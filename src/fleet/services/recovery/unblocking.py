"""What allows the lift of a block: the proof of a returned node (`agent/fencing/unblocking.py`), or the
admin's word.
"""

from dataclasses import replace

from pydantic import BaseModel

from fleet.ledger.db.database import Database
from fleet.ledger.nodes import blocks
from fleet.ledger.plan import Plan
from fleet.ledger.records import instances, operations
from fleet.ledger.records.instances import InstanceChange
from fleet.model.access.actor import Actor
from fleet.model.errors import Conflict, NoSuch, QueueUnavailable, WorkerUnavailable
from fleet.model.fencing.blocks import Block, BlockState
from fleet.model.lifecycle import InstanceState, OperationKind
from fleet.services.base.calls import Id, NodeCallLane, NodeScope, node_call
from fleet.services.base.context import Context
from fleet.services.operations.engine.submit import submit
from fleet.services.operations.node.node_queries import ask_node
from fleet.services.operations.power import restart
from fleet.services.recovery import loss


class _Proof(BaseModel, defer_build=True):
    other_guests: list[Id]  # they run, and their definitions name none of the pools


def why_unproven(ctx: Context, block: Block) -> str | None:
    """Have the node end the QEMU processes from before its block. None: they are gone."""
    assert block.node_id is not None
    try:
        proof = ask_node(ctx, block.node_id, {"unblock": list(block.pools), "node": block.name}, _Proof)
    except (WorkerUnavailable, QueueUnavailable, Conflict) as error:
        return f"the node has not proven that its old QEMU processes are gone: {error.detail}"
    for uuid in proof.other_guests:  # no definition names the target of an unfinished disk move
        for operation in operations.all_open(ctx.database, uuid):
            is_clean_up = operation.kind is OperationKind.CLEAN and operation.node_id == block.node_id
            if is_clean_up and operations.charged_node(ctx.database, uuid) != block.node_id:
                return f"the node still runs instance {uuid}, which has left it"
    return None


@node_call("blocks.may_stop", NodeCallLane.SLOW)
def may_stop(scope: NodeScope, node: str, uuid: Id) -> bool:
    """Queue the start that follows the lift, before the node destroys a guest. A late question destroys none."""
    scope.require(node)
    block = blocks.get(scope.db, node)
    if block is None or block.node_id is None or not (block.is_wanted and block.entries):
        return False
    instance = instances.get(scope.db, uuid)
    if instance is None or instance.node_id != block.node_id or instance.state is not InstanceState.RUNNING:
        return True  # `returned_instances.resume_returned` starts a lost instance
    queue = operations.unfinished(scope.db, uuid)
    has_start = bool(queue) and queue[-1].kind is OperationKind.START
    if has_start or loss.wanted_state(instance, queue) != InstanceState.RUNNING:
        return True
    start = restart.start_after_failure(scope.ctx, instance)
    as_read = InstanceChange(uuid=uuid, states={instance.state}, as_of_us=instance.updated_at_us)
    return submit(scope.ctx, Plan(changes=(as_read,), operation=start))


def lift_removed(db: Database, name: str, by: Actor) -> Block:
    """The admin confirms that the host runs no QEMU from before its block."""
    block = blocks.get(db, name)
    if block is None or block.state is BlockState.NONE:
        raise NoSuch("block")
    if not block.is_removed:
        raise Conflict(f"node {name} is registered, so fleet lifts its block when it returns; else remove it first")
    if block.state is BlockState.LIFTING:
        return block
    lifting = replace(block, state=BlockState.LIFTING, reason="", lifts=block.lifts + 1)
    stored = db.unit(lambda conn: blocks.update(conn, block, lifting, by))
    if stored is None:
        raise Conflict("the block has changed in the meantime; look at it again")
    return stored
