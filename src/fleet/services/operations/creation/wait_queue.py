"""The instances that wait for capacity. A refused create joins the queue, and the leading reconciler runs it.

A pass checks all pending instances against one view, oldest first, and skips those that do not fit. Capacity that
appears during a pass therefore goes to the oldest instance in the next one. A failed retry stores no decision.
"""

from collections import defaultdict, deque
from collections.abc import Callable, Collection, Mapping
from dataclasses import replace
from typing import Final, NamedTuple

from fleet.ledger.apply import apply
from fleet.ledger.capacity.cluster import now_us
from fleet.ledger.claims.claim_headroom import headroom_of
from fleet.ledger.db.row_by_row import chunks
from fleet.ledger.db.statements import Record
from fleet.ledger.plan import Plan
from fleet.ledger.quotas import quota_counters
from fleet.ledger.records import images, instances
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceChange, NewInstance
from fleet.ledger.records.requests import waiting
from fleet.ledger.records.snapshots import disk_snapshots
from fleet.ledger.records.task_state import tasks
from fleet.model.access.actor import FLEET
from fleet.model.capacity.admission import Stage
from fleet.model.capacity.ceilings import lowered_limits
from fleet.model.capacity.payer import Bill, Payer
from fleet.model.capacity.quota import use_of
from fleet.model.capacity.supply import totals_of
from fleet.model.errors import DatabaseUnavailable, FleetError
from fleet.model.lifecycle import InstanceState
from fleet.model.request import PlacementRequest, parse_stored_request
from fleet.model.storage import closed_pools
from fleet.model.tasks.task import Task, TaskKind
from fleet.placement.explain.rehearsal import Scenario
from fleet.placement.pipeline import decide_on
from fleet.queue.jobs import WakeUp
from fleet.services.base.context import Context
from fleet.services.operations.creation import joining
from fleet.services.operations.creation.new_instance import (
    Created,
    Creation,
    placement_request,
    record_refusal,
    snapshot_needs,
)
from fleet.services.scheduling import over_claim
from fleet.services.scheduling.auto_spawn import request_node
from fleet.services.scheduling.decided import Applicant, Candidate
from fleet.services.scheduling.place import Placed, Refusal, place
from fleet.services.scheduling.redaction import refusal_summary
from fleet.services.scheduling.walk_events import no_capacity
from fleet.telemetry import get_logger

POLL_SECONDS: Final = 0.5
RETRY_SECONDS: Final = 10.0  # covers what `last_changes` misses: settings, late commits and lock contention
SLICE_SECONDS: Final = 0.5  # a longer pass continues after the reconciler's other tasks
ROWS_MAX: Final = 100  # expired in one call, or updated in one transaction
EXPIRED: Final = "instance wait for capacity expired"

_log = get_logger(__name__)


def join(ctx: Context, new: Creation, refusal: Refusal, task: Task | None = None) -> Created | Refusal:
    """Store a refused instance as pending if it asks to wait, or if a task makes room for it."""
    can_help = refusal.transient and refusal.code in {"out_of_capacity", "placement_busy", "range_full"}
    if not (task or (can_help and new.instance.request.wait_for_capacity_seconds)):
        if new.may_wait:
            record_refusal(ctx, new, refusal)
        return refusal
    request = new.applicant.request
    amounts = request.amounts(ctx.configuration().instance_overhead_mb)
    bill = Bill(change=amounts, resources=totals_of(request.needs))
    over_quota = _refusal_by_quota(ctx, new.instance.namespace, bill)
    if over_quota is not None:
        record_refusal(ctx, new, over_quota)
        return over_quota
    response = Created(
        uuid=new.uuid,
        node="",
        decision_id=refusal.decision_id or "",
        operation_id="",
        state=InstanceState.PENDING,
        warnings=over_claim.foreseen_warnings(ctx, new.instance.namespace, bill),
    )
    waiting.enqueue(
        ctx.database,
        new.instance,
        reason=refusal_summary(refusal),
        decision_id=refusal.decision_id,
        limit=ctx.configuration().pending_instances_max,
        key=(new.keyed and replace(new.keyed, status=202), response.kept()),
        task=task,
    )
    ctx.fault("api_after_wait_commit")
    return response


def _refusal_by_quota(ctx: Context, namespace: str, bill: Bill) -> Refusal | None:
    """A full fleet refuses before the quota is asked. More capacity would not end such a wait."""
    quota = quota_counters.find(ctx.database, namespace)
    use = use_of(bill.change, bill.resources)
    if quota is None or quota.admits(use):
        return None
    denial = no_capacity(Stage.QUOTA, quota.figures(use))
    return Refusal(denial.code, denial.detail, extra=denial.extra)


class _Pending(NamedTuple):
    creation: Creation
    revision: int
    lowered_limits: Mapping[str, int]  # by ceilings that were set during its wait


def _read_pending(ctx: Context, uuid: str, *, holds_room: bool = False) -> _Pending | None:
    """None: its wait has ended."""
    instance = instances.get(ctx.database, uuid)
    if instance is None or instance.state is not InstanceState.PENDING:
        return None
    if (instance.wait_deadline_at_us or 0) <= now_us(ctx.database):
        return None
    # An external instance holds no image. Any other keeps the one that its name meant at the time of the request.
    if instance.external:
        image = images.get(ctx.database, instance.image)
    else:
        image = images.by_id(ctx.database, instance.image_id or "")
    request = parse_stored_request(instance.request)
    lowered = lowered_limits(request, ctx.namespace_limits.ceilings(instance.namespace))
    request = request.model_copy(update=lowered)
    # A bridge may have joined the fleet during its wait. stored(0.5.0): its requests have no basic filters.
    request = joining.with_basic_filters(ctx, instance.namespace, request)
    operation_id = "" if request.external else ctx.new_uuid()
    needs = snapshot_needs(ctx, request)
    in_drives = images.in_drives(ctx.database, uuid) if request.cdroms else ()
    placement = placement_request(
        instance.namespace, request, image, in_drives, instance=uuid if holds_room else None, **needs
    )
    creation = Creation(
        instance=NewInstance(uuid=uuid, namespace=instance.namespace, request=request, by=instance.created_by),
        applicant=Applicant(request=placement, instance_uuid=uuid, decision_id=ctx.new_uuid(), keeps_refusal=False),
        operation_id=operation_id,
        snapshot=disk_snapshots.get(ctx.database, request.snapshot) if request.snapshot else None,
    )
    return _Pending(creation, instance.revision, lowered)


def _place_pending(ctx: Context, pending: _Pending, excluded: Collection[int]) -> Refusal | None:
    """None: it no longer waits, or was updated meanwhile."""
    new = pending.creation

    def make_plan(on: Candidate) -> Plan:
        placed = InstanceChange(
            uuid=new.uuid,
            states={InstanceState.PENDING},
            revision=pending.revision,
            to_state=new.placed_state,
            node_id=on.node_id,
            decision_id=on.decision.id,
        )
        changes = [placed]
        if pending.lowered_limits:
            changes.append(InstanceChange(uuid=new.uuid, rate_limits=pending.lowered_limits))
        # Its snapshot is not required here. If that is gone, the worker fails the create and says so.
        return Plan(
            charge=new.charge(on),
            guards=on.guards,
            changes=tuple(changes),
            joins=joining.joins_on(on, new.instance.request),
            operation=new.operation(on),
            decision=on.decision,
            events=new.events(on, waited=True),
            fault="reconciler_before_pending_commit",
        )

    result = place(ctx, replace(new.applicant, excluded=excluded), make_plan)
    if excluded and isinstance(result, Refusal) and not result.stage:  # the counts lack the excluded nodes
        return replace(result, counts={})
    if isinstance(result, Placed) and new.operation_id:
        ctx.fault("reconciler_after_pending_commit_before_wake")
        ctx.wake(WakeUp(new.operation_id, result.node_id))
    return result if isinstance(result, Refusal) else None


class WaitQueue:
    def __init__(self, ctx: Context, needed_nodes: Callable[[Context], Collection[str]] = lambda _ctx: ()) -> None:
        """`needed_nodes` returns the nodes whose room an evacuation gets first."""
        self._needed_nodes = needed_nodes
        self._ctx = ctx
        self._changes: Record | None = None
        self._began = float("-inf")
        self._remaining: deque[waiting.Waiting] = deque()
        # By uuid and revision. Equal requests have the same text.
        self._requests: dict[tuple[str, int], tuple[str, PlacementRequest]] = {}
        self._refused: dict[str, str] = {}  # the reasons of this pass, by the request's text

    def advance(self) -> None:
        ctx = self._ctx
        if (changes := waiting.last_changes(ctx.database)) is None:
            self._remaining.clear()
            return
        self._expire()
        if not self._remaining and (changes != self._changes or ctx.elapsed() - self._began >= RETRY_SECONDS):
            self._begin_pass()
            self._changes = changes
        end = ctx.elapsed() + SLICE_SECONDS
        changed: dict[str, list[str]] = defaultdict(list)  # by reason; one new node changes it for the whole queue
        while self._remaining:
            entry = self._remaining[0]
            try:
                reason = self._retry(entry.uuid, entry.revision)
            except DatabaseUnavailable:
                raise
            except FleetError as error:  # for example, its strategy is not installed here
                reason = error.public_message
            except Exception:  # noqa: BLE001 - one request must not stop the reconciler
                _log.exception("wait.retry_failed", instance=entry.uuid)
                reason = "internal error; see the reconciler's log"
            if reason and reason != entry.reason:
                changed[reason].append(entry.uuid)
            self._remaining.popleft()
            if ctx.elapsed() >= end:
                break
        for reason, uuids in changed.items():
            for part in chunks(uuids, ROWS_MAX):
                waiting.set_reason(ctx.database, part, reason)

    def _expire(self) -> None:
        for entry in waiting.overdue(self._ctx.database, ROWS_MAX):
            failed = InstanceChange(
                uuid=entry.uuid,
                states={InstanceState.PENDING},
                to_state=InstanceState.ERROR,
                error=f"the wait for capacity expired: {entry.reason}",
            )
            event = Event("instance", entry.uuid, EXPIRED, {"reason": entry.reason}, "warning", by=FLEET)
            apply(self._ctx.database, [Plan(changes=(failed,), events=(event,))])

    def _begin_pass(self) -> None:
        ctx = self._ctx
        ctx.views.refresh()
        self._began = ctx.elapsed()
        self._frames = [ctx.views.peek().frame]
        # By namespace, once a guard has refused one of its requests.
        self._payers: dict[str | None, Payer] = {}
        self._asked: set[tuple[str | None, bool]] = set()  # the kinds of request whose pool awaits a node
        self._remaining = deque(waiting.queue(ctx.database))
        self._refused = {}
        still_waiting = {(entry.uuid, entry.revision) for entry in self._remaining}
        self._requests = {key: known for key, known in self._requests.items() if key in still_waiting}
        task = tasks.running(ctx.database, TaskKind.MAKE_ROOM)
        self._making_room = task.id if task else None

    def _retry(self, uuid: str, revision: int) -> str | None:
        """Place the instance, or return why it still waits."""
        key = (uuid, revision)
        if key not in self._requests:
            if (pending := _read_pending(self._ctx, uuid, holds_room=uuid == self._making_room)) is None:
                return None
            request = pending.creation.applicant.request
            request = request.model_copy(update={"metadata": None, "affinity": request.affinity_spec})
            self._requests[key] = request.model_dump_json(exclude={"name", "wait_for_capacity_seconds"}), request
        text, request = self._requests[key]
        if text not in self._refused:
            refusal = self._place(uuid, request)
            if refusal:
                self._refused[text] = refusal_summary(refusal)
        return self._refused.get(text)

    def _place(self, uuid: str, request: PlacementRequest) -> Refusal | None:
        ctx = self._ctx
        closed_pools.require_open_for(ctx.configuration(), request.namespace, request)
        joining.checked(ctx, request.namespace or "", request)
        refusal = self._check(uuid, request)
        if refusal:
            return refusal
        pending = _read_pending(ctx, uuid, holds_room=uuid == self._making_room)
        if pending is None:
            return None
        needed = self._needed_nodes(ctx)
        nodes = ctx.views.peek().frame.nodes
        excluded = [nodes.node_ids[nodes.index[name]] for name in needed if name in nodes.index]
        refusal = _place_pending(ctx, pending, excluded)
        if refusal:
            # The room is gone. With current figures, the rest of the queue learns that without the database.
            self._frames[1:] = [ctx.views.peek().frame]
            if refusal.stage == "capacity_guard":
                self._payers[request.namespace] = headroom_of(
                    ctx.database, request.namespace or "", ctx.configuration()
                )
        return refusal

    def _check(self, uuid: str, request: PlacementRequest) -> Refusal | None:
        """Refuse a request that does not fit now, or did not fit when the pass began."""
        ctx = self._ctx
        kind = (request.needed_arch, request.is_sleepy)
        for nodes in reversed(self._frames):
            neighbours = ctx.neighbours.seen(nodes, request, fresh_since=self._began)
            frame = nodes if neighbours is None else nodes.with_instances(neighbours)
            decision = decide_on(request, frame, ctx.seed())
            if decision.refused:
                # An instance needs no node while moves make room for it, or if it waited only for them.
                waits = request.wait_for_capacity_seconds and uuid != self._making_room
                wants_node = decision.code == "out_of_capacity" and waits
                if wants_node and kind not in self._asked and request_node(ctx, request, frame):
                    self._asked.add(kind)
                return Refusal.of(decision)
        if payer := self._payers.get(request.namespace):
            denials = Scenario(request=request, frame=self._frames[-1], seed=0, payer=payer).denials(None)
            if denials:
                denial = no_capacity(denials[0].stage, denials[0].figures)
                return Refusal(denial.code, denial.detail, extra=denial.extra)
        return None
