"""What rebalancing and making room share: reading the planners' input, and carrying out their moves in order."""

import json
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from typing import Any, Final

from fleet.ledger.capacity import charges
from fleet.ledger.db.row_by_row import chunks
from fleet.ledger.nodes import abilities, loads
from fleet.ledger.records import instances
from fleet.ledger.records.instances import InstanceView
from fleet.ledger.records.task_state import rebalancing
from fleet.model.base.arch import effective_arch
from fleet.model.capacity.admission import Charge
from fleet.model.domains import cpu_features
from fleet.model.errors import Conflict, InvalidRequest, NodeNotFound, NotFound
from fleet.model.lifecycle import POWERED, InstanceState
from fleet.model.nodes.load import GuestLoad
from fleet.model.request import PlacementRequest, Reason, parse_placement_request
from fleet.model.tasks.task import UNSTARTED, Move, MoveState, Task, TaskState
from fleet.model.tasks.task_params import PlannedMoveDetails
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.instances import InstanceRecord
from fleet.placement.moves.cpu_demand import Reading
from fleet.placement.moves.layout import Layout, PlannedMove, Resident
from fleet.placement.moves.receivers import migration_group
from fleet.placement.moves.relief import SETTLE_SECONDS
from fleet.services.base.context import Context
from fleet.services.operations.moves.migration_destinations import require_movable
from fleet.services.operations.moves.migration_requests import Migrating
from fleet.services.scheduling.place import Refusal
from fleet.services.scheduling.reschedule import ChargedInstance, original_request, request_body
from fleet.services.tasks import restart_plan, steps

PARALLEL: Final = 8  # and one for each node
RETRY_SECONDS: Final = 5
AFTER_A_CHANGE: Final = "finished moves remain, and a new run continues from there"


class PlacedInstances:
    """All placed instances, or `only` those with the given uuids, as a `layout`."""

    def __init__(
        self, ctx: Context, frame: FleetColumns, resting: Collection[str] = (), *, only: Collection[str] | None = None
    ) -> None:
        self._ctx = ctx
        self._frame = frame
        self._resting = resting
        self._busy = rebalancing.busy(ctx.database)
        self._abilities = {node.name: node for node in abilities.listing(ctx.database)}
        groups = {name: migration_group(node) for name, node in self._abilities.items()}
        self.groups = {name: group for name, group in groups.items() if group is not None}
        self._image_needs: dict[tuple[str | None, bool], Any] = {}
        self._requests: dict[str, PlacementRequest] = {}
        self.names: dict[str, dict[str, Any]] = {}
        self.staying: dict[str, str] = {}  # by uuid: why the instance must not migrate
        self.off: set[str] = set()
        held = defaultdict(list)
        for charge in charges.everything(ctx.database, only):
            held[charge.instance_uuid].append(charge)
        residents = [
            self._resident(instance, held[instance.uuid])
            for uuids in chunks(sorted(held), steps.INSTANCES_PER_READ)
            for instance in instances.listing(ctx.database, None, len(uuids), uuids=uuids)
            if instance.state is not InstanceState.DELETING and instance.node in frame.nodes.index
        ]
        frame = ctx.views.with_mix(frame, {resident.request.strategy for resident in residents})
        self.layout = Layout(frame, residents, self.groups)

    @property
    def left_out(self) -> Counter[str]:
        return Counter(self.staying.values())

    def moves(self, planned: Sequence[PlannedMove]) -> tuple[Move, ...]:
        return tuple(
            Move(
                position=at,
                source=move.source,
                destination=move.destination,
                state=MoveState.WAITING if at and move.waits else MoveState.PLANNED,
                why=move.why,
                details=PlannedMoveDetails(repairs=move.repairs or None).stored(),
                **self.names[move.instance],
            )
            for at, move in enumerate(planned)
        )

    def expected_seconds(self, moves: Sequence[Move]) -> int:
        if not moves:
            return 0
        waves = 1
        nodes: set[str | None] = set()
        for move in moves:
            if not can_join(move, nodes):
                waves += 1
                nodes = set()
            nodes |= {move.source, move.destination}
        sizes = {resident.record.uuid: resident.request.memory_mb for resident in self.layout.residents}
        mean_mb = sum(sizes[move.instance_uuid] for move in moves) // len(moves)
        planned = {move.instance_uuid: move.destination for move in moves}
        return steps.expected_seconds(self._ctx, waves, destinations=planned, memory_mb=mean_mb, source=moves[0].source)

    def _resident(self, instance: InstanceView, held: Sequence[Charge]) -> Resident:
        frame = self._frame
        uuid = instance.uuid
        self.names[uuid] = {"instance_uuid": uuid, "name": instance.name, "namespace": instance.namespace}
        record = InstanceRecord.of_charges(
            held, tags=instance.tags, terminating=False, name_of=frame.nodes.name_of, now_us=frame.now_us
        )
        try:
            request = self._request(instance, held[0])
            reason = self._reason_to_stay(instance, request)
        except InvalidRequest:  # stored(0.5.0): it, or an earlier release, accepted what today's checks refuse
            request = PlacementRequest(cpus=1, memory_mb=1)
            reason = "unable to migrate"
        if reason:
            self.staying[uuid] = reason
        if instance.after_rescue().is_off:
            self.off.add(uuid)
        return Resident(
            record=record,
            request=request,
            movable=reason is None,
            running=instance.state is InstanceState.RUNNING,
            broken_pin=instance.broken_pin,
        )

    def _request(self, instance: InstanceView, charge: Charge) -> PlacementRequest:
        """Return the request of a migration. Each image is read once, and each distinct request is parsed once."""
        node_index = self._frame.nodes
        node = instance.node or ""
        home = self._abilities.get(node)
        has_network_root = home is not None and home.is_network_pool(instance.pool)
        image_key = (instance.image_id, has_network_root)
        if image_key not in self._image_needs:
            original = original_request(self._ctx, instance, has_network_root=has_network_root)
            self._image_needs[image_key] = original.get("image_needs")
        current = ChargedInstance(instance=replace(instance, image_id=None), charge=charge, node=node)
        body = request_body(self._ctx, current, Reason.MIGRATE, charge.size)
        body = {name: value for name, value in body.items() if name not in {"name", "tags", "instance"}}
        body["arch"] = body.get("arch") or effective_arch(node_index.attributes[node_index.index[node]].arch)
        body["image_needs"] = self._image_needs[image_key]
        body["cpu_features"] = cpu_features.of_guest(instance.guest)
        if pin := instance.broken_pin:
            body["destinations"] = [pin] if pin in node_index.index else []
        text = json.dumps(body)
        if text not in self._requests:
            self._requests[text] = parse_placement_request(body)
        return self._requests[text]

    def _reason_to_stay(self, instance: InstanceView, request: PlacementRequest) -> str | None:
        if instance.request.get("gpus"):
            return "with GPUs"
        if request.device_names:
            return "with devices"
        nodes = self._frame.nodes
        source = nodes.attributes[nodes.index[instance.node or ""]]
        offline = dict(source.offline_pools)
        if source.storage_problem or any(disk.pool in offline for disk in request.disks):
            return "with an offline pool"
        try:
            require_movable(self._ctx.database, instance)
        except Conflict:
            return "pinned" if instance.is_on_pin else "unable to migrate"
        if instance.uuid in self._busy:
            return "busy"
        if instance.node not in self.groups or instance.state not in POWERED:
            return "unable to migrate"
        return "resting" if instance.uuid in self._resting else None


def readings(ctx: Context, frame: FleetColumns, only: Collection[str] | None = None) -> dict[str, Reading]:
    """Return the fresh figures of all nodes, or `only` of some, by name."""
    max_age_seconds = frame.config.node_metrics_max_age_seconds
    nodes = loads.of_nodes(ctx.database, max_age_seconds, only)
    guests: dict[str, dict[str, GuestLoad]] = defaultdict(dict)
    for wanted in [None] if only is None else only:
        for guest in loads.of_guests(ctx.database, max_age_seconds, node=wanted):
            guests[guest.node][guest.uuid] = guest.load
    departures = rebalancing.departures(ctx.database, max_age_seconds + SETTLE_SECONDS)
    settled_at = {frame.nodes.name_of(node_id): at + SETTLE_SECONDS * 10**6 for node_id, at in departures.items()}
    return {
        name: Reading(
            load=node.load,
            guests=guests[name],
            pressure=node.causes,
            is_settling=node.sample_at_us < settled_at.get(name, 0),
        )
        for name, node in nodes.items()
    }


def advance(ctx: Context, task: Task, change: Callable[[], str]) -> bool:
    """Start the next moves, and return whether all are done. `change` says how the fleet differs from the plan.

    Later moves rely on earlier ones, so a failure ends the task, as soon as the moves under way have ended.
    """
    moving = task.having(MoveState.MOVING)
    unstarted = task.having(*UNSTARTED)
    nodes = {node for move in moving for node in (move.source, move.destination)}
    failed = task.having(MoveState.FAILED, MoveState.CANCELLED)
    problem: str | None
    if failed:
        problem = f"instance {failed[0].name} did not move: {failed[0].why}"
    elif not unstarted or not can_join(unstarted[0], nodes):
        return not moving
    else:
        difference = change()
        problem = f"stopped because the fleet changed: {difference}; {AFTER_A_CHANGE}" if difference else None
    if problem:
        if not moving:
            steps.finish(ctx, task, TaskState.FAILED, problem)
        return False
    ctx.views.refresh()
    for move in unstarted:
        if move.retry_at > task.read_at or not can_join(move, nodes):
            break
        started = start(ctx, task, move, given_up=MoveState.FAILED)
        if not started:
            break
        nodes |= {move.source, move.destination}
    return False


def can_join(move: Move, busy_nodes: set[str | None]) -> bool:
    if move.state is MoveState.WAITING:
        return not busy_nodes
    return len(busy_nodes) < 2 * PARALLEL and busy_nodes.isdisjoint((move.source, move.destination))


def unrefused(move: Move) -> Move:
    return replace(move, details=replace(PlannedMoveDetails.of(move.details), refusal=None).stored())


def start(ctx: Context, task: Task, move: Move, *, given_up: MoveState) -> bool:
    """Return whether the move has started. If not, it is stored as waiting, or in the state `given_up`."""
    move = unrefused(move)
    tried = replace(move, attempts=move.attempts + 1)
    result: Migrating | Refusal
    try:
        if move.destination in restart_plan.needed_nodes(ctx):
            result = Refusal("out_of_capacity", restart_plan.EVACUATION_FIRST, transient=True)
        else:
            result = steps.migrate(ctx, task, move, [move.destination or ""])
    except (Conflict, NotFound, NodeNotFound, InvalidRequest) as error:
        steps.save(ctx, task, replace(tried, state=given_up, why=error.public_message))
        return False
    if not isinstance(result, Refusal):
        return True
    # An earlier move counts on both nodes until it ends, and in its source's measurements until the next sample.
    may_clear = move.attempts == 0 or result.transient
    if may_clear and move.attempts * RETRY_SECONDS < ctx.configuration().node_metrics_max_age_seconds:
        details = replace(PlannedMoveDetails.of(move.details), refusal=result.detail)
        waiting = replace(tried, state=MoveState.WAITING, details=details.stored())
        steps.save(ctx, task, replace(waiting, retry_at=task.read_at + RETRY_SECONDS * 10**6))
    else:
        steps.save(ctx, task, replace(tried, state=given_up, why=result.detail))
    return False
