"""Ending a rescue. The operation `end_rescue` shuts a rescue system down, and removes its disk.

It never stops a guest that runs its own system, so it is also safe after a restore of the ledger.

| cause                                        | the disk is removed by                          | its charge goes     |
|----------------------------------------------|-------------------------------------------------|---------------------|
| a stop; a failed or cancelled rescue         | that operation, or else by an `end_rescue`      | with the removal    |
| a power-off, reboot or crash; a host's boot  | an `end_rescue` that the node's report causes   | likewise            |
| a drain or a maintenance                     | their `end_rescue`                              | likewise            |
| a delete                                     | the delete                                      | likewise            |
| a fence                                      | the node that returns, and the guest's new node | with the fence      |
| an `end_rescue` cannot remove the disk       | the guest's next start, rescue or delete        | with that failure   |
"""

from dataclasses import dataclass, replace
from typing import Final

from fleet.ledger.capacity import rescues
from fleet.ledger.capacity.cluster import now_us
from fleet.ledger.db.database import Database
from fleet.ledger.plan import Plan
from fleet.ledger.records import instances, operations
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.ledger.records.operations import CancelRequest, NewOperation
from fleet.model.access.actor import FLEET, Actor
from fleet.model.domains.guest_info import GuestInfo
from fleet.model.lifecycle import POWERED, InstanceState, OperationKind, OperationState
from fleet.model.operations.operation import WorkResult
from fleet.model.shutdown import SHUTDOWN_SECONDS_DEFAULT, timeout_error
from fleet.services.base.calls import Id, NodeScope, node_call
from fleet.services.base.context import Context
from fleet.services.operations.acceptance import refusal_of
from fleet.services.operations.engine.guest_facts import facts_of
from fleet.services.operations.engine.held_operation import HeldOperation, Text, end_as_read, operation_call
from fleet.services.operations.engine.submit import submit
from fleet.services.operations.obstacles import Situation, When

ATTEMPTS_MAX: Final = 9  # with backoff they take three minutes; Ceph counts a killed QEMU as a client for a while
REST_SECONDS: Final = 600  # after a failure
SYSTEM_ENDED: Final = "the rescue system no longer runs"


def request(ctx: Context, uuid: str, cause: str, *, as_of_us: int | None = None, by: Actor) -> None:
    """Take the next step towards the end of the instance's rescue, if any. The caller repeats this until then."""
    db = ctx.database
    queue = operations.unfinished(db, uuid)
    instance = instances.get(db, uuid)
    if instance is None or instance.rescue is None:
        return
    if refusal_of(OperationKind.END_RESCUE, Situation(db, instance, queue), When.SOON):
        return
    if as_of_us not in {None, instance.updated_at_us}:
        return
    requested = Plan(events=(Event("instance", uuid, "end of the rescue requested", {"cause": cause}, by=by),))
    for earlier in queue:
        if earlier.kind is OperationKind.RESCUE and earlier.cancel_requested_at is None:
            submit(ctx, replace(requested, changes=(CancelRequest(earlier.uuid),)))
    if queue or _has_just_failed(db, uuid):
        return
    # The rescue is not over yet: `running` would then mean the own system, which a fence or a crash starts again.
    submit(ctx, replace(requested, changes=(_as_read(instance),), operation=_removal(ctx, instance, by)))


def _has_just_failed(db: Database, uuid: str) -> bool:
    for latest in operations.listing(db, 1, instance=uuid):
        if latest.kind is OperationKind.END_RESCUE and latest.state is OperationState.FAILED:
            return now_us(db) - latest.updated_at < REST_SECONDS * 1_000_000
    return False


def with_end(ctx: Context, instance: InstanceView, plan: Plan, *, is_removed: bool, by: Actor) -> Plan:
    """Add the end of the rescue to a plan, or the operation that leads to it. The instance must be as it was read."""
    if instance.rescue is None or instance.state not in POWERED or instance.node_id is None:
        return plan
    if is_removed:
        ending = rescues.ending(ctx.database, instance)
        events = (*plan.events, Event("instance", instance.uuid, "rescue ended", {"node": instance.node}, by=by))
        return replace(plan, charge=ending.charge, changes=(*ending.changes, *plan.changes), events=events)
    over = rescues.marked_over(_as_read(instance), instance)
    return replace(plan, changes=(over, *plan.changes), operation=_removal(ctx, instance, by))


def _as_read(instance: InstanceView) -> InstanceChange:
    return InstanceChange(uuid=instance.uuid, as_of_us=instance.updated_at_us)


def _removal(ctx: Context, instance: InstanceView, by: Actor) -> NewOperation:
    assert instance.node_id is not None
    return NewOperation(
        uuid=ctx.new_uuid(),
        kind=OperationKind.END_RESCUE,
        instance_uuid=instance.uuid,
        namespace=instance.namespace,
        node_id=instance.node_id,
        attempts_max=ATTEMPTS_MAX,
        by=by,
    )


@node_call("end_rescue.request")
def report_ended(scope: NodeScope, node_id: int, uuid: Id, as_of_us: int) -> None:
    """The node runs no rescue system for the instance. That says nothing while an operation is open."""
    scope.require(node_id)
    instance = instances.get(scope.db, uuid)
    if instance is not None and instance.node_id == node_id and not operations.unfinished(scope.db, uuid):
        request(scope.ctx, uuid, SYSTEM_ENDED, as_of_us=as_of_us, by=FLEET)


@dataclass(frozen=True, slots=True)
class EndJob:
    pool: str  # of the root disk
    shutdown_seconds: int
    may_cut: bool  # after the timeout; False while a user may be repairing the disks


@operation_call("end_rescue.begin", OperationKind.END_RESCUE)
def begin(operation: HeldOperation) -> EndJob | WorkResult:
    interruption = operation.interruption()
    if interruption is not None:
        return operation.end(*interruption)
    if operation.is_blocked():
        return operation.wait_while(operation.is_blocked)
    instance = operation.instance()
    if instance is None or instance.rescue is None or instance.node_id != operation.leased.node_id:
        return operation.settle(Plan())  # a stop before it has done the work
    return EndJob(instance.pool, _shutdown_seconds(instance), may_cut=instance.panicked or not instance.is_in_rescue)


def _shutdown_seconds(instance: InstanceView) -> int:
    """A longer timeout is meant for the guest's own services, and would outlast the deadline of a drain."""
    return min(instance.shutdown_seconds, SHUTDOWN_SECONDS_DEFAULT)


@operation_call("end_rescue.timed_out", OperationKind.END_RESCUE)
def timed_out(operation: HeldOperation) -> WorkResult:
    instance = operation.charged_instance()
    error = timeout_error("stop", instance.uuid, _shutdown_seconds(instance))
    return operation.end(*operation.ending(error))


@operation_call("end_rescue.done", OperationKind.END_RESCUE)
def done(operation: HeldOperation, guest: GuestInfo | None, *, is_off: bool) -> WorkResult:
    def settle(instance: InstanceView) -> WorkResult:
        change = operation.change(states=POWERED, guest=facts_of(guest))
        if is_off and instance.state is InstanceState.RUNNING:
            change = replace(change, to_state=InstanceState.STOPPED)
        return operation.settle(
            with_end(operation.ctx, instance, Plan(changes=(change,)), is_removed=True, by=operation.by)
        )

    return end_as_read(operation, settle)


@operation_call("end_rescue.failed", OperationKind.END_RESCUE)
def failed(operation: HeldOperation, error: Text, *, is_off: bool) -> WorkResult:
    """A disk that cannot be removed is given up, or it would hold up the guest's moves and snapshots for ever."""
    ending = operation.ending(error)

    def end(instance: InstanceView) -> WorkResult:
        if instance.rescue is None or instance.state not in POWERED or (instance.is_in_rescue and not is_off):
            return operation.end(*ending)
        change = operation.change(states=POWERED)
        if instance.is_in_rescue:
            change = replace(change, to_state=InstanceState.STOPPED)
        if ending.state is OperationState.FAILED:
            return operation.end(
                *ending, with_end(operation.ctx, instance, Plan(changes=(change,)), is_removed=True, by=operation.by)
            )
        over = rescues.marked_over(replace(change, as_of_us=instance.updated_at_us), instance)
        return operation.end(*ending, Plan(changes=(over,)))

    return end_as_read(operation, end)
