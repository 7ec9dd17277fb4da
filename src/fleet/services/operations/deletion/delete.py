"""Deleting an instance: the request, and the reports of its node.

`deleting` gives up the instance's constraints and its other operations, and a fence completes the delete. So behind a
snapshot or a fork, the instance keeps its state until that copy has succeeded (`awaited_copies.py`).
"""

from dataclasses import dataclass, replace
from typing import Final

from fleet.ledger.db.database import Database
from fleet.ledger.nodes import node_registry
from fleet.ledger.plan import Plan, ReleaseCharges
from fleet.ledger.records import operations
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.ledger.records.operations import CancelRequest, Ending, NewOperation
from fleet.ledger.records.queue import copies, migration, queue_order
from fleet.ledger.records.snapshots import required_snapshots
from fleet.model.access.actor import FLEET, Actor
from fleet.model.disks import DEFAULT_POOL, pools_with_files
from fleet.model.errors import Conflict, OperationLeaseLost
from fleet.model.lifecycle import HAS_GUEST, POWERED, InstanceState, OperationKind, OperationState, Origin
from fleet.model.operations.operation import (
    DELETE_DISKS,
    DELETED_WITHOUT_NODE,
    KEEP_DISKS,
    OperationView,
    WorkResult,
)
from fleet.model.operations.operation_params import DestructiveParams
from fleet.services.base.context import Context
from fleet.services.disk_snapshots import expiry
from fleet.services.operations.acceptance import require_accepted
from fleet.services.operations.deletion import orphaned_disks
from fleet.services.operations.deletion.clean import kept_events
from fleet.services.operations.engine import awaited_copies, stalls
from fleet.services.operations.engine.cancel import ending_plan
from fleet.services.operations.engine.held_operation import (
    BEING_DELETED,
    GONE,
    Details,
    HeldOperation,
    Text,
    operation_call,
    outlasts_delete,
)
from fleet.services.operations.engine.submit import CONTENDED, TRIES_MAX, AcceptedRequest, own_instance, submit
from fleet.services.operations.obstacles import Situation
from fleet.services.operations.snapshots import snapshot_schedule

EARLIER_LISTED_MAX: Final = 20
WAITS_FOR_COPY: Final = "the delete waits for a snapshot or fork of the instance, and fails if that copy fails"
DELETABLE: Final = HAS_GUEST | {InstanceState.ERROR, InstanceState.LOST}


# The request


def delete_instance(
    ctx: Context, uuid: str, namespace: str | None, *, delete_disks: bool = False, by: Actor
) -> AcceptedRequest:
    """Start a delete. An adopted guest keeps its disks unless `delete_disks` is set."""
    db = ctx.database
    instance = own_instance(db, uuid, namespace)
    require_deletable(db, instance)
    expiring = expiry.set_date(db, uuid) if instance.disk_gb else None
    accepted = _request(ctx, instance, delete_disks=delete_disks, by=by)
    if expiring is None:
        return accepted
    required_snapshots.record_expiry(db, uuid, expiring, by=by)
    return replace(accepted, warnings=(*accepted.warnings, expiry.announcement(expiring)))


def _request(ctx: Context, instance: InstanceView, *, delete_disks: bool, by: Actor) -> AcceptedRequest:
    db = ctx.database
    uuid = instance.uuid
    for attempt in range(TRIES_MAX):
        if attempt:
            instance = own_instance(db, uuid, None)
            require_deletable(db, instance)
        step = ""
        if instance.origin is Origin.ADOPTED:
            step = DELETE_DISKS if delete_disks else KEEP_DISKS
        if not _needs_worker(db, instance):
            plan = _delete_at_once(ctx, instance, step, by)
            if submit(ctx, plan):
                orphaned_disks.remove_after(ctx, plan)
                return AcceptedRequest(uuid, InstanceState.DELETED, None)
            continue
        if instance.state not in DELETABLE or instance.node_id is None:
            for earlier in operations.listing(db, EARLIER_LISTED_MAX, instance=uuid):
                if earlier.kind is OperationKind.DELETE:
                    return AcceptedRequest(uuid, InstanceState.DELETING, earlier.uuid)
            problem = f"instance {uuid} is {instance.state}; it cannot be deleted now"
            raise Conflict(problem, state=str(instance.state))
        operation = _new_delete(ctx, instance, instance.node_id, step, by)
        if queue_order.is_empty(db, uuid):
            operation = replace(operation, is_first=True)
        elif copies.hold_up_delete(db, uuid):
            accepted = _queue_behind_copies(ctx, instance, operation, by)
            if accepted is not None:
                return accepted
            continue
        # `as_of_us` detects a redirect or a request for a copy that commits first; the new state prevents a later one.
        deleting = InstanceChange(
            uuid=uuid,
            states=DELETABLE,
            on_node=instance.node_id,
            as_of_us=instance.updated_at_us,
            revision=instance.revision,
            to_state=InstanceState.DELETING,
        )
        event = Event("instance", uuid, "instance delete requested", {"operation": operation.uuid}, by=by)
        plan = Plan(changes=(deleting,), operation=operation, events=(event,), fault="api_before_delete_commit")
        if submit(ctx, plan, "api_after_delete_commit_before_wake"):
            return AcceptedRequest(uuid, InstanceState.DELETING, operation.uuid)
    raise Conflict(CONTENDED)


def _queue_behind_copies(
    ctx: Context, instance: InstanceView, delete: NewOperation, by: Actor
) -> AcceptedRequest | None:
    """None: the instance has changed since it was read."""
    uuid = instance.uuid
    queue = operations.unfinished(ctx.database, uuid)
    if earlier := awaited_copies.waiting_delete(queue):  # a repeated request must not get past a failed copy
        return AcceptedRequest(uuid, instance.shown_state, earlier.uuid, (WAITS_FOR_COPY,))
    params = DestructiveParams(awaited_copies=copies.requested_of(ctx.database, uuid))
    delete = replace(delete, params=params.stored())
    as_read = InstanceChange(uuid=uuid, as_of_us=instance.updated_at_us, revision=instance.revision)
    event = Event("instance", uuid, "instance delete requested", {"operation": delete.uuid}, by=by)
    plan = Plan(changes=(as_read,), operation=delete, events=(event,), fault="api_before_delete_commit")
    if not submit(ctx, plan, "api_after_delete_commit_before_wake"):
        return None
    snapshot_schedule.cancel_among(ctx, queue, by)
    return AcceptedRequest(uuid, instance.shown_state, delete.uuid, (WAITS_FOR_COPY,))


def require_deletable(db: Database, instance: InstanceView) -> None:
    """A delete may follow any operation, so its queue need not be read."""
    require_accepted(OperationKind.DELETE, Situation(db, instance))


def _needs_worker(db: Database, instance: InstanceView) -> bool:
    is_unplaced = instance.node_id is None and instance.wait_deadline_at_us is not None
    if is_unplaced or instance.external or instance.state is InstanceState.LOST:
        return False
    return instance.state is not InstanceState.ERROR or node_registry.get(db, instance.node or "") is not None


def _delete_at_once(ctx: Context, instance: InstanceView, step: str, by: Actor) -> Plan:
    uuid = instance.uuid
    if instance.node_id is None:
        why = {"unplaced": True}
    elif instance.external:
        why = {"external": True}
    else:
        why = {"lost": True}
    deleting = InstanceChange(
        uuid=uuid,
        states={instance.state},
        as_of_us=instance.updated_at_us,
        revision=instance.revision,
        to_state=InstanceState.DELETING,
    )
    deleted = InstanceChange(uuid=uuid, states={InstanceState.DELETING}, to_state=InstanceState.DELETED)
    event = Event("instance", uuid, "instance delete requested", why, by=by)
    on_return = None  # an evacuated node may return with the domain
    charged_node = operations.charged_node(ctx.database, uuid) if instance.state is InstanceState.LOST else None
    if charged_node is not None:
        if migration.reservation(ctx.database, uuid):
            raise Conflict("the instance is being evacuated; wait until that has ended", state=str(instance.state))
        on_return = _new_delete(ctx, instance, charged_node, step, by)
    elif instance.state is InstanceState.LOST or (instance.node_id is not None and not instance.external):
        deleted = replace(deleted, lost_from=DELETED_WITHOUT_NODE)
    release = None if instance.node_id is None else ReleaseCharges(uuid, why, by=FLEET)
    return Plan(charge=release, changes=(deleting, deleted), operation=on_return, events=(event,))


def _new_delete(ctx: Context, instance: InstanceView, node_id: int, step: str, by: Actor) -> NewOperation:
    return NewOperation(
        uuid=ctx.new_uuid(),
        kind=OperationKind.DELETE,
        instance_uuid=instance.uuid,
        namespace=instance.namespace,
        node_id=node_id,
        step=step,
        by=by,
    )


# The reports of the node


@dataclass(frozen=True, slots=True)
class DeleteJob:
    pools: list[str]  # a repeat finds no definition that names them
    data_disks: list[str]


@operation_call("delete.begin", OperationKind.DELETE)
def begin(operation: HeldOperation) -> DeleteJob | WorkResult:
    if operation.leased.is_delete_behind_copy and (held_up := _await_copies(operation)):
        return held_up
    charged_node = operation.leased.charged_node_id
    if operation.leased.others:
        # The other operations end first, because they could still create a domain.
        for other in _others(operation):
            if not outlasts_delete(other.kind, other.step):
                _end_for_delete(operation.ctx, other, operation.by)
        if _others(operation):
            return _wait_for_others(operation)
        charged_node = operations.charged_node(operation.db, operation.instance_uuid)
    if charged_node is not None and charged_node != operation.leased.node_id:
        return operation.hand_over(charged_node)
    if operation.awaits_fork():
        return operation.wait_while(operation.awaits_fork, "waits for a fork of it")
    instance = operation.instance()
    if instance is None or (instance.pool == DEFAULT_POOL and not instance.data_disks and not instance.disk_move):
        return DeleteJob([DEFAULT_POOL], data_disks=[])
    pools = dict.fromkeys([*pools_with_files(instance.disks), *operation.leased.pools])  # a moving disk is in two
    return DeleteJob(list(pools), [disk.name for disk in instance.data_disks])


def _await_copies(operation: HeldOperation) -> WorkResult | None:
    """None: the copies have succeeded, and the instance is `deleting`."""
    db = operation.db
    leased = operation.leased
    instance = operation.instance()
    if instance is None or instance.state in GONE:
        return None
    open_copy = awaited_copies.still_open(db, leased)
    problem = "its instance was protected meanwhile" if instance.protected else awaited_copies.failure(db, leased)
    if problem is not None:
        # Clients of `/sf` see no operations, only the instance's error, which the end of a stop would clear.
        if not instance.protected and stalls.precedes_forced_stop(operation):
            stalls.wake_forced_stops(operation.ctx, instance.uuid)
            return operation.wait_while(lambda: stalls.precedes_forced_stop(operation))
        noted = InstanceChange(uuid=instance.uuid, states=POWERED, error=f"its delete failed: {problem}", optional=True)
        return operation.end(OperationState.FAILED, problem, Plan(changes=(noted,)))
    if open_copy is not None:
        stalls.wake_forced_stops(operation.ctx, instance.uuid)
        why = f"waits for a {open_copy.kind} of it"
        return operation.wait_while(lambda: awaited_copies.still_open(db, leased) is not None, why)
    if operations.held(db, leased.uuid, leased.number) is None:  # a later fence makes the next plan outdated
        raise OperationLeaseLost
    deleting = InstanceChange(
        uuid=instance.uuid,
        states=DELETABLE,
        as_of_us=instance.updated_at_us,
        revision=instance.revision,
        to_state=InstanceState.DELETING,
    )
    return None if submit(operation.ctx, Plan(changes=(deleting,))) else operation.wait("the instance keeps changing")


def _others(operation: HeldOperation) -> list[OperationView]:
    return [other for other in operation.unfinished() if other.kind is not OperationKind.DELETE]


def _wait_for_others(operation: HeldOperation) -> WorkResult:
    return operation.wait_while(lambda: bool(_others(operation)))


def _end_for_delete(ctx: Context, other: OperationView, by: Actor) -> None:
    """End an operation unless a worker holds it. That worker learns of the delete from `interruption`."""
    if other.kind is not OperationKind.MIGRATE:
        # A running stop may wait long for its guest, and is harmless.
        ending = Ending(other.uuid, BEING_DELETED, overtakes=other.kind is OperationKind.STOP)
        submit(ctx, Plan(changes=(ending,)))
        return
    plan = ending_plan(ctx.database, other, OperationState.CANCELLED, BEING_DELETED, by=by)
    if plan is None or not submit(ctx, plan):  # only its workers know where the guest is
        submit(ctx, Plan(changes=(CancelRequest(other.uuid),)))


@operation_call("delete.done", OperationKind.DELETE)
def done(operation: HeldOperation, kept_disks: Details) -> WorkResult:
    operation.require_charge()
    if operation.leased.others and _others(operation):  # the guest may be on its way to another node
        return _wait_for_others(operation)
    uuid = operation.instance_uuid
    release = ReleaseCharges(uuid, {"operation": operation.leased.uuid}, by=operation.by)
    deleted = InstanceChange(uuid=uuid, states={InstanceState.DELETING}, to_state=InstanceState.DELETED, optional=True)
    kept = kept_events(operation, "disks were not deleted", disks=kept_disks) if kept_disks else ()
    return operation.settle(Plan(charge=release, changes=(deleted,), events=kept))


@operation_call("delete.failed", OperationKind.DELETE)
def failed(operation: HeldOperation, error: Text) -> WorkResult:
    operation.require_charge()
    return operation.end(OperationState.FAILED, error)
