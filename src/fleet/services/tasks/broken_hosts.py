"""`AUTO_LEAVE_BROKEN_HOST`: starts the tasks that take guests off a live node without their storage or network.

`model/tasks/broken_host.py` says when the time counts. It is counted in the leader's memory, so a new leader waits
anew.
A task gets only the guests that have a destination now. The reasons of the others are stored for their condition.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

from fleet.ledger.nodes import broken_hosts, drains, node_registry
from fleet.ledger.nodes.node_registry import NodeView
from fleet.ledger.records import instances, operations
from fleet.ledger.records.control_plane import leases, summaries
from fleet.ledger.records.control_plane.leases import LeaderLease
from fleet.ledger.records.control_plane.summaries import Subject
from fleet.ledger.records.instances import InstanceView
from fleet.ledger.records.task_state import tasks
from fleet.model.lifecycle import InstanceState
from fleet.model.tasks import broken_host
from fleet.model.tasks.broken_host import Lack, ReportingNode, Tally
from fleet.model.tasks.task import DEADLINE_SECONDS, Move, MoveState, Task, TaskKind
from fleet.names import qualified
from fleet.services.base.context import Context
from fleet.services.inventory.guest_lacks import lacks_among
from fleet.services.recovery import live_node
from fleet.services.tasks import leave_network, leave_storage, steps
from fleet.telemetry import get_logger, logged_errors

CHECK_SECONDS: Final = 5.0
GAP_SECONDS_MAX: Final = 30.0  # of a longer gap between two looks, as in an outage of the ledger, only this counts
PLANNING_SHARE_MAX: Final = 0.05  # of the time, while guests cannot leave
WAITING_SECONDS: Final = 60  # until then, a move that waits in its task needs no person
CLOSED: Final = "an operator has cordoned the node, or drains it, or it is in a maintenance"

_log = get_logger(__name__)


class _Way(NamedTuple):
    kind: TaskKind
    preview: Callable[[Context, NodeView, Sequence[InstanceView]], Task]


_RESTART: Final = _Way(TaskKind.EVACUATE, leave_storage.preview)
_MIGRATE: Final = _Way(TaskKind.REBALANCE, leave_network.preview)


class _Clock(NamedTuple):
    """For how long a node has lacked something."""

    tally: Tally
    seconds: float = 0.0  # while any other node had it working
    counted_seconds: float = 0.0  # while most nodes had


@dataclass
class Watch:
    ctx: Context
    _clocks: dict[str, dict[Lack, _Clock]] = field(default_factory=dict, init=False)  # by node
    _lease_number: int | None = field(default=None, init=False)
    _looked_at: float = field(default=0.0, init=False)
    _due_at: float = field(default=float("-inf"), init=False)
    _stored: Mapping[str, object] | None = field(default=None, init=False)  # None: not read in this term

    def run_if_due(self, lease: LeaderLease) -> None:
        began = self.ctx.elapsed()
        if began < self._due_at:
            return
        self._due_at = began + CHECK_SECONDS
        self.advance(lease)
        pause_seconds = min((self.ctx.elapsed() - began) / PLANNING_SHARE_MAX, GAP_SECONDS_MAX)
        self._due_at = max(self._due_at, began + pause_seconds)

    def advance(self, lease: LeaderLease) -> None:
        """Look at the nodes once, and start what is due. Raises LeaseLost."""
        db = self.ctx.database
        config = self.ctx.configuration()
        if lease.number != self._lease_number:
            self._lease_number = lease.number
            self._clocks = {}
            self._stored = None
        is_needed = config.auto_leave_broken_host and broken_hosts.lacks(db)
        nodes = broken_hosts.reporting(db, config.node_metrics_max_age_seconds) if is_needed else []
        self._count(nodes)
        staying = {}
        for node in nodes:
            due = {lack: clock for lack, clock in self._clocks[node.name].items() if clock.seconds >= lack.wait_seconds}
            if due:
                with logged_errors(_log, "broken_host.postponed", "broken_host.broke", node=node.name):
                    reasons = self._leave(lease, node, due)
                    if reasons:
                        staying[node.name] = {"lacks": sorted(map(str, due)), "reasons": reasons}
        self._store(lease, staying)

    def _count(self, nodes: Sequence[ReportingNode]) -> None:
        now = self.ctx.elapsed()
        passed = min(now - self._looked_at, GAP_SECONDS_MAX)
        self._looked_at = now
        clocks: dict[str, dict[Lack, _Clock]] = {node.name: {} for node in nodes}
        for node in nodes:
            for lack in node.lacks:
                tally = broken_host.tally(node, lack, nodes)
                if not tally.working:
                    continue
                earlier = self._clocks.get(node.name, {}).get(lack)
                clock = _Clock(tally)
                if earlier is not None:
                    counts = tally.is_majority and earlier.tally.is_majority
                    clock = _Clock(tally, earlier.seconds + passed, earlier.counted_seconds + passed if counts else 0.0)
                clocks[node.name][lack] = clock
        self._clocks = clocks

    def _leave(self, lease: LeaderLease, reporting: ReportingNode, due: Mapping[Lack, _Clock]) -> dict[str, str]:
        """Return why guests stay, by their qualified names."""
        db = self.ctx.database
        node = node_registry.get(db, reporting.name)
        if node is None:
            return {}
        uuids = [resident.uuid for resident in drains.residents(db, node.node_id)]
        residents = instances.listing(db, None, len(uuids), uuids=uuids) if uuids else []
        departures = broken_hosts.departures(db)
        awaited = {way: broken_hosts.awaited(db, way.kind) for way in (_RESTART, _MIGRATE)}
        reasons: dict[str, str] = {}
        leaving: dict[_Way, list[InstanceView]] = {_RESTART: [], _MIGRATE: []}
        for guest in residents:
            lacks = lacks_among(guest, node, reporting.lacks)
            pools = [lack for lack in lacks if lack.kind == "pool"]
            way = _RESTART if pools else _MIGRATE  # no guest migrates without its storage
            clocks = {lack: due[lack] for lack in pools or lacks if lack in due}
            if not clocks or guest.node_id != node.node_id or not _needs_to_leave(self.ctx, guest, way):
                continue
            lack, clock = max(clocks.items(), key=lambda entry: entry[1].counted_seconds)
            why = None
            if guest.uuid in awaited[way]:
                leaving[way].append(guest)
            elif reporting.is_closed:
                why = CLOSED
            elif not clock.tally.is_majority:
                why = f"only {clock.tally.working} of {clock.tally.nodes} nodes have {lack} working"
            elif clock.counted_seconds >= lack.wait_seconds:
                why = broken_host.why_resting(departures.get(guest.uuid), clock.counted_seconds)
                if why is None:
                    leaving[way].append(guest)
            if why:
                reasons[qualified(guest.namespace, guest.name)] = why
        for guest in leaving[_RESTART]:
            leave_storage.cancel_moves(self.ctx, guest)
        for way, guests in leaving.items():
            if guests:
                reasons |= self._begin(lease, node, way, guests)
        return reasons

    def _begin(self, lease: LeaderLease, node: NodeView, way: _Way, guests: Sequence[InstanceView]) -> dict[str, str]:
        """Give the guests a move in the node's task, and return why the others stay."""
        ctx = self.ctx
        running = tasks.running(ctx.database, way.kind, node.name)
        if running and not running.is_of_broken_host:
            return {qualified(guest.namespace, guest.name): f"task {running.id} must end first" for guest in guests}
        earlier = running.moves if running else ()
        known = {move.instance_uuid: move for move in earlier if move.state not in {MoveState.DONE, MoveState.SKIPPED}}
        stuck = [known[guest.uuid] for guest in guests if running and _is_stuck(running, known.get(guest.uuid))]
        new = [guest for guest in guests if guest.uuid not in known]
        if new:
            ctx.views.refresh()
            preview = way.preview(ctx, node, new)
            foreseen = [move for move in preview.moves if move.instance_uuid not in known]
            stuck += [move for move in foreseen if move.state is not MoveState.PLANNED]
            planned = [move for move in foreseen if move.state is MoveState.PLANNED]
            moves = _with_positions(planned, earlier)
            if moves and running:
                steps.save(ctx, replace(running, lease_number=lease.number), *moves)
            elif moves:
                task = replace(preview, id=ctx.new_uuid(), moves=moves)
                leases.under_lease(ctx.database, lease, tasks.insert, task, DEADLINE_SECONDS)
        return {qualified(move.namespace, move.name): move.disk_wait or move.why for move in stuck}

    def _store(self, lease: LeaderLease, staying: Mapping[str, object]) -> None:
        db = self.ctx.database
        if self._stored is None:
            summary = summaries.get(db, Subject.STAYING_GUESTS)
            self._stored = summary.body if summary else {}
        if staying != self._stored:
            leases.under_lease(db, lease, summaries.store, Subject.STAYING_GUESTS, staying)
            self._stored = staying


def _needs_to_leave(ctx: Context, guest: InstanceView, way: _Way) -> bool:
    if way is _MIGRATE:
        return guest.state is InstanceState.RUNNING
    return live_node.should_run(guest, operations.unfinished(ctx.database, guest.uuid))


def _with_positions(moves: Sequence[Move], earlier: Sequence[Move]) -> tuple[Move, ...]:
    """A task has one move for each guest, so a guest that must leave again gets its earlier position."""
    positions = {move.instance_uuid: move.position for move in earlier}
    for move in moves:
        positions.setdefault(move.instance_uuid, len(positions))
    return tuple(replace(move, position=positions[move.instance_uuid]) for move in moves)


def _is_stuck(task: Task, move: Move | None) -> bool:
    if move is None or move.state is MoveState.PLANNED:
        return False
    if move.state is MoveState.MOVING and not move.disk_wait:
        return False
    return task.read_at - (task.created_at or 0) >= WAITING_SECONDS * 1_000_000
