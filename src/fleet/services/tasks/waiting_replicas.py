"""The replicas that wait in an evacuation. `placement/moves/replicas.py` says which guests these are.

| what happens first      | the replica                                                              |
|-------------------------|--------------------------------------------------------------------------|
| a destination appears   | restarts there, like any move that has waited                            |
| the default deadline    | waits on: the deadline is renewed, because nothing else would restart it |
| its node returns        | starts there (`returned_instances.resume_returned`), and the evacuation ends       |
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from fleet.ledger.nodes import neighbours, node_registry, recovery_obstacles
from fleet.ledger.nodes.node_registry import NodeView
from fleet.ledger.records.task_state import tasks
from fleet.model.tasks.task import UNSTARTED, Move, MoveState, Task
from fleet.model.tasks.task_params import EvacuationTaskParams
from fleet.placement.moves.destinations import Destinations
from fleet.placement.moves.replicas import would_wait
from fleet.services.base.context import Context
from fleet.services.base.guest_cache import GuestReader
from fleet.services.tasks import steps

STARTS_AT_HOME: Final = "its node has returned, and keeps it"


def among(ctx: Context, node: NodeView, moves: Sequence[Move]) -> list[str]:
    """Return the uuids of the moves that only running siblings keep from a destination."""
    waiting = {move.instance_uuid for move in moves if move.state is MoveState.WAITING}
    if not waiting:
        return []
    frame = ctx.views.peek().frame
    reader = GuestReader(ctx.database, frame)
    reader.read([node.node_id])
    guests = reader.guests_by_node.guests.get(node.name, ())
    candidates = [guest for guest in guests if guest.uuid in waiting and guest.needs.avoided]
    if not candidates:
        return []
    node_ids: set[int | None] = set()
    for namespace in {guest.namespace for guest in candidates}:
        for neighbour in neighbours.everyone(ctx.database, namespace).found:
            node_ids |= {neighbour.node_id, neighbour.incoming_id}
    reader.read([node_id for node_id in node_ids if node_id is not None])
    destinations = Destinations(frame, reader.guests_by_node)
    not_running = recovery_obstacles.not_running_instances(ctx.database)
    return [guest.uuid for guest in candidates if would_wait(destinations, guest, not_running)]


def includes(task: Task, move: Move) -> bool:
    return move.instance_uuid in EvacuationTaskParams.of(task.params).waiting_replicas


def renew_deadline(ctx: Context, task: Task) -> Task:
    """Return the overdue evacuation, with a new deadline if a replica has not restarted yet."""
    node = node_registry.get(ctx.database, task.node)
    params = EvacuationTaskParams.of(task.params)
    if node is None or params.binding_deadline:
        return task
    replicas = {*params.waiting_replicas, *among(ctx, node, task.moves)}
    unfinished = [*task.having(MoveState.MOVING, *UNSTARTED), *steps.retries(task)]
    if not any(move.instance_uuid in replicas for move in unfinished):
        return task
    with_replicas = replace(task, params=replace(params, waiting_replicas=sorted(replicas)).stored())
    return tasks.renew_deadline(ctx.database, with_replicas)


def left_at_home(task: Task) -> list[Move]:
    """Return their moves as ended. The node's return is what they have waited for, so it is no failure."""
    waiting = [move for move in task.having(*UNSTARTED) if includes(task, move)]
    return [replace(move, state=MoveState.DONE, destination=None, why=STARTS_AT_HOME) for move in waiting]
