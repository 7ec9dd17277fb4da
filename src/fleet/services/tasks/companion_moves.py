"""Moving companions (instances that require each other), for a drain and for an evacuation.

One transaction reserves a destination for each member, queues the operations and updates the task. From then on, each
member is an ordinary move. Who belongs together is not stored: each step finds that among the task's moves, so
another reconciler can continue, and a member that is tried again follows those that have left.

| a member                       | in a drain, the others                 | in an evacuation, the others     |
|--------------------------------|----------------------------------------|----------------------------------|
| has no destination, or is busy | wait                                   | go if their own constraints hold |
| cannot move, or was cancelled  | go if no constraint breaks, or fail    | go if their own constraints hold |
| is deleted                     | go without it                          | go without it                    |
| has left, or is on its way     | go where its constraints hold, or wait | go there if they can             |

Members on a dead node and on a draining node would wait for each other, so the evacuation starts them together.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from decimal import Decimal

from fleet.ledger.apply import apply_companions
from fleet.ledger.nodes import drains
from fleet.ledger.plan import Plan
from fleet.ledger.records.task_state.tasks import TaskChange
from fleet.model.request import PlacementRequest, parse_placement_request
from fleet.model.tasks.task import UNSTARTED, Move, MoveState, Task
from fleet.placement.cluster_view import ClusterView
from fleet.placement.formats.record import neighbour_bytes
from fleet.placement.instances import InstanceIndex
from fleet.placement.moves.companion_plan import Places, Stuck
from fleet.placement.moves.companions import find_companions, requirements
from fleet.queue.jobs import WakeUp
from fleet.services.base.context import Context
from fleet.services.operations.moves.forecast import Forecast
from fleet.services.scheduling.decided import Applicant, Candidate, decide
from fleet.services.scheduling.place import Refusal
from fleet.services.scheduling.reschedule import ChargedInstance
from fleet.services.tasks import steps


@dataclass(frozen=True, slots=True)
class Companions:
    moves: Mapping[str, Move]  # by uuid, as are the requests
    requests: Mapping[str, PlacementRequest]  # only their tags, rules and affinity
    gone: frozenset[str]  # the members that are on another node, or on their way there

    @property
    def unstarted(self) -> list[Move]:
        return [move for move in self.moves.values() if move.state in UNSTARTED]


@dataclass(frozen=True, slots=True, kw_only=True)
class Leaver:
    """An instance that could begin its move now."""

    move: Move
    current: ChargedInstance
    requests: Sequence[PlacementRequest]  # to be tried in order; they differ in their destinations
    make_plan: Callable[[Candidate, str], Plan]  # gets the id of the operation


def units(ctx: Context, task: Task, moves: Sequence[Move], without: Collection[str] = ()) -> list[Move | Companions]:
    """Return the moves in their order, with each set of companions in place of its first member.

    The instances in `without` have no companions.
    """
    if not moves:
        return []
    among = [move for move in task.moves if move.instance_uuid not in without]
    companions_of = {uuid: companions for companions in find(ctx, task.node, among) for uuid in companions.moves}
    found: list[Move | Companions] = []
    seen: set[str] = set()
    for move in moves:
        companions = companions_of.get(move.instance_uuid)
        if companions is None:
            found.append(move)
        elif move.instance_uuid not in seen:
            found.append(companions)
            seen.update(companions.moves)
    return found


def find(ctx: Context, node: str, among: Sequence[Move]) -> list[Companions]:
    """Return the sets of companions that have several members."""
    rows = drains.linkable(ctx.database, node, [move.instance_uuid for move in among])
    moves = {move.instance_uuid: move for move in among if move.instance_uuid in rows}
    any_move = {"reason": "migrate", "cpus": 1, "memory_mb": 1}
    requests = {uuid: parse_placement_request({**rows[uuid].request, **any_move, "instance": uuid}) for uuid in moves}
    found = []
    for members in find_companions(requests, ctx.configuration()):
        if len(members) > 1:
            companions = Companions(
                moves={uuid: moves[uuid] for uuid in members},
                requests={uuid: requests[uuid] for uuid in members},
                gone=frozenset(uuid for uuid in members if rows[uuid].is_elsewhere),
            )
            found.append(companions)
    return found


def foresee_all(ctx: Context, forecast: Forecast, companions: Companions, leavers: Sequence[Leaver]) -> list[Move]:
    """Return the leavers' moves as planned, or none of them. Their other companions keep their constraints."""
    leaving = {leaver.move.instance_uuid for leaver in leavers}
    fixed = [request for uuid, request in companions.requests.items() if uuid not in leaving]
    result = _plan(forecast, leavers, fixed)
    if not isinstance(result, Stuck):
        return _planned(forecast, companions, leavers, result)
    staying = [uuid for uuid, move in companions.moves.items() if move.state in {MoveState.FAILED, MoveState.CANCELLED}]
    required = requirements(companions.requests, ctx.configuration())
    lacks_neighbour = result.refusal is not None and result.refusal.stage in {"affinity_constraints", "placement_rules"}
    blockers = [
        companions.moves[uuid].name
        for uuid in staying
        if uuid == result.broken_for or (lacks_neighbour and uuid in required[result.uuid])
    ]
    if blockers:
        why = f"it must stay together with {steps.listed(blockers)}, which cannot move"
        return [replace(leaver.move, state=MoveState.FAILED, why=why) for leaver in leavers]
    return [_waiting(companions, leaver, leavers, result) for leaver in leavers]


def foresee_most(forecast: Forecast, companions: Companions, leavers: Sequence[Leaver]) -> list[Move]:
    """Return the leavers' moves. Those without a destination wait, and the others go if their own constraints hold."""
    gone = [request for uuid, request in companions.requests.items() if uuid in companions.gone]
    remaining = list(leavers)
    waiting: list[Move] = []
    while remaining:
        result = _plan(forecast, remaining, gone)
        if not isinstance(result, Stuck):
            return [*_planned(forecast, companions, remaining, result), *waiting]
        if gone and result.broken_for not in {None, result.uuid}:
            gone = [request for request in gone if request.instance != result.broken_for]
            continue
        (stuck,) = (leaver for leaver in remaining if leaver.move.instance_uuid == result.uuid)
        waiting.append(_waiting(companions, stuck, remaining, result))
        remaining.remove(stuck)
    return waiting


def start(ctx: Context, task: Task, leavers: Sequence[Leaver], foreseen: Sequence[Move]) -> int:
    """Begin the foreseen moves that have a destination, and store the others. Return how many have begun."""
    by_uuid = {leaver.move.instance_uuid: leaver for leaver in leavers}
    ready = [move for move in foreseen if move.instance_uuid in by_uuid and move.state is MoveState.PLANNED]
    others = [move for move in foreseen if move not in ready]
    if ready and not _reserve(ctx, [task], by_uuid, ready):
        why = "the fleet changed while destinations were chosen for its group"
        others += [replace(by_uuid[move.instance_uuid].move, state=MoveState.WAITING, why=why) for move in ready]
        ready = []
    stored = [steps.waiting(task, move, move.why) if move.state is MoveState.WAITING else move for move in others]
    if stored:
        steps.save(ctx, task, *stored)
    return len(ready)


def start_together(
    ctx: Context, evacuation: Task, drain: Task, companions: Companions, leavers: Sequence[Leaver]
) -> bool:
    """Begin all moves of companions that are split between the nodes of two tasks, or none."""
    moves = foresee_all(ctx, Forecast(ctx), companions, leavers)
    if any(move.state is not MoveState.PLANNED for move in moves):
        return False
    return _reserve(ctx, [evacuation, drain], {leaver.move.instance_uuid: leaver for leaver in leavers}, moves)


def _plan(forecast: Forecast, leavers: Sequence[Leaver], fixed: Sequence[PlacementRequest]) -> Places | Stuck:
    """Try the first requests of all members together, then the second ones, and so on."""
    for turn in range(max(len(leaver.requests) for leaver in leavers)):
        moving = [(leaver.current, leaver.requests[min(turn, len(leaver.requests) - 1)]) for leaver in leavers]
        result = forecast.move_companions(moving, fixed)
        if not isinstance(result, Stuck):
            break
    return result


def _planned(forecast: Forecast, companions: Companions, leavers: Sequence[Leaver], places: Places) -> list[Move]:
    moves = []
    for leaver in leavers:
        uuid = leaver.move.instance_uuid
        others = {*places, *companions.gone} - {uuid}
        mates = [move.name for other, move in companions.moves.items() if other in others]
        notes = [f"it moves with {steps.listed(mates)}"] if mates else []
        why = "; ".join([*notes, *forecast.warnings(uuid)])
        moves.append(replace(leaver.move, state=MoveState.PLANNED, destination=places[uuid], why=why))
    return moves


def _waiting(companions: Companions, leaver: Leaver, leavers: Sequence[Leaver], stuck: Stuck) -> Move:
    (cause,) = (other for other in leavers if other.move.instance_uuid == stuck.uuid)
    if stuck.refusal is not None:
        problem = steps.in_words(Refusal.of(stuck.refusal), cause.current.instance)
    elif stuck.broken_for is not None:
        problem = f"no destination with room keeps the constraints of {companions.moves[stuck.broken_for].name}"
    else:
        problem = "the instance changed while a node was chosen for it"
    mates = steps.listed([move.name for uuid, move in companions.moves.items() if uuid != leaver.move.instance_uuid])
    why = f"it moves with {mates}; {problem}" if cause is leaver else f"it waits for {cause.move.name}: {problem}"
    return replace(leaver.move, state=MoveState.WAITING, why=why)


def _reserve(ctx: Context, tasks: Sequence[Task], leavers: Mapping[str, Leaver], moves: Sequence[Move]) -> bool:
    """Each member gets a stored decision for its one destination, which sees the others on their way to theirs."""
    places = {move.instance_uuid: move.destination or "" for move in moves}
    view = ctx.views.view(needs=[need for leaver in leavers.values() for need in leaver.requests[0].needs])
    view = view.with_open(ctx.last_resorts)
    plans = []
    started = []
    wake_ups = []
    for move in sorted(moves, key=lambda move: move.instance_uuid):
        uuid = move.instance_uuid
        leaver = leavers[uuid]
        request = leaver.requests[0].model_copy(update={"destinations": [places[uuid]]})
        seen = ctx.neighbours.seen(view.cluster.frame, request) or InstanceIndex()
        neighbours = InstanceIndex(
            replace(other, incoming_node=places[other.uuid]) if other.uuid in places and other.uuid != uuid else other
            for other in seen.values()
        )
        frame = view.cluster.frame.with_instances(neighbours)
        own_view = replace(
            view, cluster=ClusterView(frame), neighbours=neighbour_bytes(frame.nodes, neighbours.values())
        )
        amounts = leaver.current.charge.amounts
        applicant = Applicant(request=request, instance_uuid=uuid, decision_id=ctx.new_uuid(), charged=amounts)
        decided = decide(ctx, applicant, own_view)
        if decided.refused:
            return False
        on = decided.first_candidate()
        operation_id = ctx.new_uuid()
        # The plan has weighed the load. Otherwise the first member's demand could shut out the others.
        on = replace(on, guards=replace(on.guards, target_load=Decimal(0)))
        plans.append(leaver.make_plan(on, operation_id))
        started.append(move.started(tasks[0], on.node, operation_id))
        wake_ups.append(WakeUp(operation_id, on.node_id))
    ctx.fault("place_after_decide")
    plans[-1] = replace(plans[-1], fault="reconciler_before_move_commit")
    changes = [TaskChange(task, [move for move in started if move.source == task.node]) for task in tasks]
    if not apply_companions(ctx.database, plans, changes):
        return False
    ctx.fault("reconciler_after_move_commit")
    for wake_up in wake_ups:
        ctx.wake(wake_up)
    return True
