"""Migrating the running guests of a network that has no carrier on their node. `broken_hosts.py` decides when.

The task is stored as a rebalance of that node, and a drain's code plans and starts its moves. Unlike a drain, it
leaves the node open: placement avoids the network there, and only while it is offline.
"""

from collections.abc import Sequence
from dataclasses import replace

from fleet.ledger.nodes import drains, node_registry
from fleet.ledger.nodes.drains import NodeResident
from fleet.ledger.nodes.node_registry import NodeView
from fleet.ledger.records.instances import InstanceView
from fleet.model.access.actor import RECOVERY
from fleet.model.lifecycle import InstanceState
from fleet.model.nodes.node import NodeState
from fleet.model.nodes.sample import offline_networks
from fleet.model.tasks.task import PARALLEL, UNSTARTED, Move, MoveState, Task, TaskKind, TaskState
from fleet.model.tasks.task_params import DrainDetails, RebalanceDetails, RebalanceParams, WaveMoveDetails
from fleet.services.base.context import Context
from fleet.services.operations.moves.forecast import Forecast
from fleet.services.tasks import companion_moves, drain, steps


def preview(ctx: Context, node: NodeView, guests: Sequence[InstanceView]) -> Task:
    """Only the moves that are `planned` can start. A guest's companions go with it, whatever their networks."""
    task = Task(
        kind=TaskKind.REBALANCE,
        node=node.name,
        details=RebalanceDetails(broken_host=True).stored(),
        params=RebalanceParams(max_moves=0).stored(),
        by=RECOVERY,
    )
    residents = drains.residents(ctx.database, node.node_id)
    running = _running(residents)
    # No operator has seen a preview, so a move with a warning waits.
    unseen = WaveMoveDetails(planned=None).stored()
    possible = [replace(move, details=unseen) for move in steps.new_moves(task, running.values())]
    uuids = {guest.uuid for guest in guests}
    as_drain = _as_drain(replace(task, moves=tuple(possible)))
    forecast = Forecast(ctx, {resident.uuid for resident in residents if resident.is_at_rest})
    moves: list[Move] = []
    for unit in companion_moves.units(ctx, as_drain, [move for move in possible if move.instance_uuid in uuids]):
        moves += drain.foresee(ctx, as_drain, forecast, node, running, unit)
    return replace(task, moves=tuple(moves))


def step(ctx: Context, task: Task) -> None:
    node = node_registry.get(ctx.database, task.node)
    if node is None or node.state is NodeState.MISSING:
        steps.finish(ctx, task, TaskState.FAILED, "the node has stopped reporting")
        return
    running = _running(drains.residents(ctx.database, node.node_id))
    changed = steps.retries(task)
    for move in task.having(*UNSTARTED):
        if move.instance_uuid not in running:
            changed.append(_skipped(move, "it was stopped, deleted or moved meanwhile"))
        elif not offline_networks(node.metrics):
            changed.append(_skipped(move, "its node has its network again"))
    if changed:
        steps.save(ctx, task, *changed)
    elif task.having(MoveState.MOVING, *UNSTARTED):
        drain.start_moves(ctx, _as_drain(task), node, running)
    elif failed := task.having(MoveState.FAILED, MoveState.CANCELLED):
        names = steps.listed([move.name for move in failed])
        steps.finish(ctx, task, TaskState.FAILED, f"these instances could not move: {names}")
    else:
        steps.finish(ctx, task, TaskState.DONE)


def _running(residents: Sequence[NodeResident]) -> dict[str, NodeResident]:
    return {resident.uuid: resident for resident in residents if resident.state == InstanceState.RUNNING}


def _skipped(move: Move, why: str) -> Move:
    return replace(move, state=MoveState.SKIPPED, destination=None, why=why)


def _as_drain(task: Task) -> Task:
    """As in a maintenance's wave, no pin moves, and the rules of stopped guests hold no move back."""
    return replace(task, details=DrainDetails(parallel=PARALLEL, staying=()).stored())
