"""Leases, and the calls that all kinds of operations share.

A worker names its lease and reports what its hypervisor did. The plan comes from the stored operation, never from it.
"""

import inspect
import json
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Annotated, Any, Concatenate, Final, cast

from pydantic import AfterValidator, Field

from fleet.ledger.apply import apply
from fleet.ledger.plan import Outdated, Plan, ReleaseCharges
from fleet.ledger.records import events, instances, operations
from fleet.ledger.records.control_plane import pauses
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.ledger.records.operations import OperationChange
from fleet.ledger.records.queue import deadlines, forks, migration
from fleet.model.capacity.admission import Busy, Refused
from fleet.model.domains.guest_info import GuestInfo
from fleet.model.domains.newer_record import VOIDED_KINDS
from fleet.model.errors import DatabaseUnavailable, Forbidden, OperationLeaseLost
from fleet.model.image import without_queries
from fleet.model.lifecycle import InstanceState, OperationKind, OperationState
from fleet.model.operations.operation import (
    CREATING_STEP,
    SCHEDULED,
    Interruption,
    LeasedOperation,
    MigrationStep,
    OperationView,
    StoredOperation,
    WorkResult,
)
from fleet.model.operations.operation_params import ForkParams
from fleet.model.operations.progress import ProgressReport
from fleet.model.storage.disk_change import CHANGE_KINDS
from fleet.queue.jobs import WakeUp
from fleet.services.base.calls import CALLS, Id, NodeCall, NodeCallLane, NodeScope, P, R, node_call
from fleet.services.operations.engine.guest_facts import (
    FACT_LENGTH_MAX,
)
from fleet.services.operations.engine.submit import TRIES_MAX

LEASE_SECONDS_MIN: Final = 1.0
LEASE_SECONDS_MAX: Final = 3600.0
RETRY_SECONDS_FIRST: Final = 1.0
RETRY_SECONDS_MAX: Final = 60.0
DELETE_RETRY_SECONDS_MAX: Final = 300.0  # deletes keep trying, even if the hypervisor is down for days
DETAILS_CHARACTERS_MAX: Final = 16_384  # as JSON
BLOCKED: Final = "waits for another operation on it"
CANCELLED: Final = "cancelled by an operator"
SCHEDULED_CANCELLED: Final = "cancelled; its schedule takes another snapshot later"
OVERDUE: Final = "it was not done by its deadline"
BEING_DELETED: Final = "its instance is being deleted"
GONE: Final = frozenset({InstanceState.DELETING, InstanceState.DELETED})


def _cut_text(text: str) -> str:
    # An error may quote the URL of an image, whose query can be a secret, and tenants read what a node reports.
    return without_queries(text[: operations.ERROR_CHARACTERS_MAX])


def _cut_details(details: Mapping[str, Any]) -> Mapping[str, Any]:
    """Limit what a node adds to an event. It is cut and not refused, so that the operation can go on."""
    kept = {}
    room = DETAILS_CHARACTERS_MAX
    for name, value in details.items():
        entry = {name: _cut_text(value) if isinstance(value, str) else value}
        size = len(json.dumps(entry))
        if size <= room:
            kept.update(entry)
            room -= size
    return kept


Details = Annotated[Mapping[str, Any], AfterValidator(_cut_details)]
LeaseSeconds = Annotated[float, Field(ge=LEASE_SECONDS_MIN, le=LEASE_SECONDS_MAX)]
Text = Annotated[str, AfterValidator(_cut_text)]
Owner = Annotated[str, Field(pattern="^[ -~]{1,100}$")]


@dataclass(frozen=True, slots=True)
class Lease:
    """The only fields of a node's `LeasedOperation` that the API reads."""

    uuid: Id
    number: int


class HeldOperation:
    """A leased operation in the ledger: the writes under its lease, and the ways in which an attempt can end."""

    def __init__(self, scope: NodeScope, leased: LeasedOperation) -> None:
        self.scope = scope
        self.leased = leased
        self.ctx = scope.ctx
        self.db = scope.db
        self.instance_uuid = leased.instance_uuid
        self.by = leased.requested_by
        self.has_ended = False

    def require_charge(self) -> None:
        """An operation can stay behind on a node that its instance has left. It gives that node no rights."""
        if self.leased.charged_node_id is not None:
            self.scope.require(self.leased.charged_node_id)

    def event(self, message: str, level: str = "info", **payload: Any) -> Event:
        ids = {"node": self.leased.node, "operation": self.leased.uuid}
        return Event("instance", self.instance_uuid, message, ids | payload, level, by=self.by)

    def change(self, **fields: Any) -> InstanceChange:
        """Return a change that is skipped unless the instance is on the operation's node."""
        return InstanceChange(uuid=self.instance_uuid, on_node=self.leased.node_id, optional=True, **fields)

    def commit(self, plan: Plan, state: OperationState = OperationState.DONE, **change: Any) -> None:
        """Write the plan and the operation's new state in one transaction, or raise OperationLeaseLost."""
        ended = OperationChange(leased=self.leased, state=state, **change)
        try:
            (outcome,) = apply(self.db, [replace(plan, changes=(*plan.changes, ended))])
        except DatabaseUnavailable as error:
            if isinstance(plan.charge, ReleaseCharges):
                payload = {"node": self.leased.node, "error": error.public_message, "operation": self.leased.uuid}
                events.log_only("instance", self.instance_uuid, "instance placement release failed", payload, "error")
            raise
        if isinstance(outcome, Outdated | Refused | Busy):  # the last two: its charge is no longer as it was read
            raise OperationLeaseLost
        self.has_ended = state is not OperationState.PENDING

    def settle(self, plan: Plan, state: OperationState = OperationState.DONE, *, step: str | None = None) -> WorkResult:
        """Commit a successful result."""
        before, after = settle_points(self.leased)
        if self.leased.kind in CHANGE_KINDS:
            plan = replace(plan, changes=(*plan.changes, self.change(revises=True)))
        self.commit(replace(plan, fault=before), state, step=step)
        self.ctx.fault(after)
        if plan.operation is not None:
            self.ctx.wake(WakeUp(plan.operation.uuid, plan.operation.node_id))
        return WorkResult.DONE

    def wait(self, why: str = BLOCKED, seconds: float = 0) -> WorkResult:
        """Release the operation without counting the attempt. The sweeper wakes it."""
        self.commit(Plan(), OperationState.PENDING, error=why, retry_seconds=seconds, counted=False)
        return WorkResult.WAITS

    def wait_while(self, is_blocked: Callable[[], bool], why: str = BLOCKED) -> WorkResult:
        """Wait for another operation, whose end wakes this one."""
        result = self.wait(why)
        # If the other operation ended before this release, no worker could take the lease on its wake-up.
        if not is_blocked():
            self.ctx.wake(WakeUp(self.leased.uuid, self.leased.node_id, self.leased.number))
        return result

    def hand_over(self, node_id: int, plan: Plan | None = None, **change: Any) -> WorkResult:
        self.commit(plan or Plan(), OperationState.PENDING, node_id=node_id, **change)
        self.ctx.wake(WakeUp(self.leased.uuid, node_id, self.leased.number))
        return WorkResult.REDIRECTED

    def end(
        self,
        state: OperationState,
        why: str,
        plan: Plan | None = None,
        *,
        step: str | None = None,
        is_replay: bool = False,
    ) -> WorkResult:
        """End the operation as FAILED or CANCELLED. After a replay, the ledger stays behind the domain's record."""
        level = "error" if state is OperationState.FAILED else "info"
        event = self.event(f"operation {state}", level, kind=str(self.leased.kind), error=why)
        plan = plan or Plan()
        if not is_replay:
            plan = replace(plan, changes=(*plan.changes, *voiding(self.leased)))
        self.commit(replace(plan, events=(*plan.events, event)), state, error=why, step=step)
        return WorkResult(state)

    def interruption(self) -> Interruption | None:
        return self.scope.call(interruption, self.leased.uuid)

    def ending(self, error: str) -> Interruption:
        """Return how unfinished work ends. An interruption comes first, because it may have caused the error."""
        return self.interruption() or Interruption(OperationState.FAILED, error)

    def instance(self) -> InstanceView | None:
        return instances.get(self.db, self.instance_uuid)

    def charged_instance(self) -> InstanceView:
        self.require_charge()
        instance = self.instance()
        if instance is None:
            raise OperationLeaseLost
        return instance

    def unfinished(self) -> list[OperationView]:
        return operations.unfinished(self.db, self.instance_uuid)

    def is_blocked(self) -> bool:
        """Whether an earlier operation on the instance, or an earlier fork of it, is unfinished."""
        queue = self.unfinished()
        if queue and queue[0].uuid != self.leased.uuid:
            return True
        return self.awaits_fork()

    def awaits_fork(self) -> bool:
        """A forced stop never waits for a copy of the disk. The fork starts its copy again instead."""
        return not self.leased.forced and forks.is_being_forked(self.db, self.instance_uuid, before=self.leased.uuid)

    def machine_events(self, instance: InstanceView, arrived: GuestInfo | None) -> list[Event]:
        """Return the event of a move that has changed the guest's machine type."""
        old = instance.guest.get("machine")
        if not old or arrived is None or arrived.machine in {"", old}:
            return []
        return [self.event("machine type changed", "warning", old=old, new=arrived.machine[:FACT_LENGTH_MAX])]

    def wake_next(self) -> None:
        """Read the queue after the commit: an operation that was requested during this call may be waiting already."""
        if self.leased.kind is OperationKind.DELETE and not self.leased.is_delete_behind_copy:
            return  # it has ended the others first
        uuids = [self.instance_uuid]
        if self.leased.kind is OperationKind.FORK:
            uuids.append(ForkParams.of(self.leased.params).source)
        for uuid in uuids:
            for following in operations.next_of(self.db, uuid):
                self.ctx.wake(WakeUp(**following))


def end_as_read(operation: HeldOperation, end: Callable[[InstanceView], WorkResult]) -> WorkResult:
    """Repeat an ending whose plan is outdated by any change of the instance, such as a new address."""
    for _ in range(TRIES_MAX - 1):
        with suppress(OperationLeaseLost):
            return end(operation.charged_instance())
    return end(operation.charged_instance())


def voiding(*ended: StoredOperation) -> list[InstanceChange]:
    """Return the changes after which a domain refuses a replay of these unsuccessful operations."""
    voided = [operation for operation in ended if operation.kind in VOIDED_KINDS]
    return [InstanceChange(uuid=operation.instance_uuid, voids_work=True, optional=True) for operation in voided]


def operation_call(
    name: str, *kinds: OperationKind, lane: NodeCallLane = NodeCallLane.NORMAL
) -> Callable[[Callable[Concatenate[HeldOperation, P], R]], NodeCall[Concatenate[LeasedOperation, P], R]]:
    """Offer a function to the node that holds the lease of an operation of one of these kinds."""

    def register(function: Callable[Concatenate[HeldOperation, P], R]) -> NodeCall[Concatenate[LeasedOperation, P], R]:
        def run(scope: NodeScope, lease: Lease | LeasedOperation, *args: Any, **kwargs: Any) -> R:
            # Only a worker in this process can pass the whole operation.
            leased = operations.held(scope.db, lease.uuid, lease.number) if isinstance(lease, Lease) else lease
            if leased is None or not scope.allows(leased.node_id):
                raise OperationLeaseLost
            if leased.kind not in kinds:
                raise Forbidden(f"{name} does not apply to an operation of kind {leased.kind}")
            operation = HeldOperation(scope, leased)
            result = function(operation, *args, **kwargs)
            if operation.has_ended:
                operation.wake_next()
            return result

        assert name not in CALLS
        signature = inspect.signature(function)
        first, *others = signature.parameters.values()
        signature = signature.replace(parameters=[first.replace(name="lease", annotation=Lease), *others])
        call: NodeCall[Concatenate[LeasedOperation, P], R] = NodeCall(name, lane, cast("Any", run), signature)
        CALLS[name] = call
        return call

    return register


def settle_points(leased: LeasedOperation) -> tuple[str, str]:
    """Return the fault points before and after the commit of a successful result."""
    kind = current_kind(leased)
    suffix = "" if kind is OperationKind.CREATE else f"_{kind}"
    return f"worker_before_settle{suffix}_commit", f"worker_after_settle{suffix}"


def current_kind(leased: LeasedOperation) -> OperationKind:
    """A migration with a new size continues as a resize when the guest has arrived."""
    has_arrived = leased.step == MigrationStep.SETTLE and leased.charged_node_id == leased.node_id
    return OperationKind.RESIZE if leased.resizes and has_arrived else leased.kind


@operation_call("operation.renew", *OperationKind, lane=NodeCallLane.HEARTBEAT)
def renew(operation: HeldOperation, seconds: LeaseSeconds) -> None:
    if not operations.heartbeat(operation.db, operation.leased, seconds):
        raise OperationLeaseLost


@operation_call("operation.progress", *OperationKind, lane=NodeCallLane.POLL)
def progress(operation: HeldOperation, text: str, seconds: LeaseSeconds, *, has_advanced: bool = False) -> None:
    """`has_advanced`: the remainder of its copy has reached a new low."""
    text = text[: operations.PROGRESS_CHARACTERS_MAX]
    if not operations.heartbeat(operation.db, operation.leased, seconds, text=text):
        return
    migration.note_throttle(operation.db, operation.leased, ProgressReport.parse(text).throttle_percent)
    if has_advanced:
        deadlines.renew(operation.db, operation.leased)


@operation_call("operation.mark_creating", OperationKind.CREATE, OperationKind.EVACUATE, OperationKind.REVIVE)
def mark_creating(operation: HeldOperation, seconds: LeaseSeconds) -> None:
    """Record that the domain may exist from now on."""
    if not operations.heartbeat(operation.db, operation.leased, seconds, step=creating_step(operation.leased)):
        raise OperationLeaseLost


def creating_step(leased: LeasedOperation) -> str:
    return f"{CREATING_STEP}:{leased.number}" if leased.kind is OperationKind.CREATE else CREATING_STEP


@operation_call("operation.retry", *OperationKind)
def retry(operation: HeldOperation, error: Text) -> WorkResult:
    """Schedule the next attempt, with exponential backoff."""
    leased = operation.leased
    deletes = leased.kind in {OperationKind.DELETE, OperationKind.CLEAN}
    longest = DELETE_RETRY_SECONDS_MAX if deletes else RETRY_SECONDS_MAX
    seconds = min(longest, RETRY_SECONDS_FIRST * 2 ** min(leased.attempts - 1, 30))
    payload = {"kind": str(leased.kind), "attempt": leased.attempts, "error": error}
    event = operation.event("operation attempt failed", "warning", **payload, retry_in_seconds=seconds)
    operation.commit(Plan(events=(event,)), OperationState.PENDING, error=error, retry_seconds=seconds)
    return WorkResult.RETRY


def outlasts_delete(kind: OperationKind, step: str) -> bool:
    """A user who takes a snapshot and then deletes the instance relies on that snapshot, so the delete waits."""
    if kind is OperationKind.SNAPSHOT:
        return step != SCHEDULED
    return kind in {OperationKind.DELETE, OperationKind.CLEAN}


def cancel_reason(kind: OperationKind, step: str) -> str:
    """A drain or a restart cancels a scheduled snapshot too, and the operation does not record who asked."""
    is_scheduled = kind is OperationKind.SNAPSHOT and step == SCHEDULED
    return SCHEDULED_CANCELLED if is_scheduled else CANCELLED


@node_call("operation.interruption", NodeCallLane.POLL)
def interruption(scope: NodeScope, uuid: Id) -> Interruption | None:
    """Return why an operation must end early. This needs no lease: a driver asks in the middle of a copy."""
    operation = operations.circumstances(scope.db, uuid)
    if operation is None or not scope.allows(operation.node_id):
        return None
    if operation.state in {OperationState.CANCELLED, OperationState.FAILED}:  # overtaken, or its node was fenced
        return Interruption(operation.state, operation.error or CANCELLED)
    if operation.is_deleting and not outlasts_delete(operation.kind, operation.step):
        return Interruption(OperationState.CANCELLED, BEING_DELETED)
    if operation.kind is OperationKind.SLEEP and operation.others:
        return Interruption(OperationState.CANCELLED, "another operation was requested")
    if operation.cancel_requested_at is not None:
        return Interruption(OperationState.CANCELLED, cancel_reason(operation.kind, operation.step))
    if operation.is_overdue and not pauses.is_open(scope.db):
        return Interruption(OperationState.FAILED, OVERDUE)
    return None
