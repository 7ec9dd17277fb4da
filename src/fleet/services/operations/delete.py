"""Deleting an instance: the request, and the reports of its node."""

from collections.abc import Mapping
from typing import Final

from fleet.ledger.apply import apply
from fleet.ledger.nodes import node_registry
from fleet.ledger.plan import Plan, ReleaseCharges
from fleet.ledger.records import migration, operations
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.ledger.records.operations import Cancelling, Ending, NewOperation
from fleet.model.errors import Conflict
from fleet.model.lifecycle import InstanceState, OperationKind, OperationState, Origin
from fleet.model.operation import DELETE_DISKS, KEEP_DISKS, WorkResult
from fleet.services.base.context import Context
from fleet.services.operations.clean import kept_events
from fleet.services.operations.held_operation import BEING_DELETED, HeldOperation, Text, operation_call
from fleet.services.operations.submit import CONTENDED, HAS_GUEST, TRIES_MAX, AcceptedRequest, own_instance, submit

DELETABLE: Final = HAS_GUEST | {InstanceState.ERROR, InstanceState.LOST}


@operation_call("delete.begin", OperationKind.DELETE)
def begin(operation: HeldOperation) -> WorkResult | None:
    """None: the worker deletes the domain now."""
    charged = operation.leased.charged_node_id
    if operation.leased.others:
        # End the other operations first, because they could still create a domain.
        endings: list[Ending | Cancelling] = []
        for other in operation.unfinished():
            if other.kind is OperationKind.MIGRATE:
                endings.append(Cancelling(other.uuid))  # only its workers know where the guest is
            elif other.kind is not OperationKind.DELETE:
                # A running stop may wait a minute for its guest, and is harmless.
                endings.append(Ending(other.uuid, BEING_DELETED, overtakes=other.kind is OperationKind.STOP))
        apply(operation.db, [Plan(changes=(ending,)) for ending in endings])
        if endings and _has_others(operation):
            return operation.wait()
        charged = operations.charged_node(operation.db, operation.instance_uuid)
    if charged not in {None, operation.leased.node_id}:
        return operation.hand_over(charged)
    return operation.wait("waits for a fork of it") if operation.awaits_fork() else None


def _has_others(operation: HeldOperation) -> bool:
    return any(other.kind is not OperationKind.DELETE for other in operation.unfinished())


@operation_call("delete.done", OperationKind.DELETE)
def done(operation: HeldOperation, kept_disks: Mapping[str, str]) -> WorkResult:
    operation.require_charge()
    if operation.leased.others and _has_others(operation):  # the guest may be on its way to another node
        return operation.wait()
    uuid = operation.instance_uuid
    release = ReleaseCharges(uuid, {"operation": operation.leased.uuid})
    deleted = InstanceChange(uuid=uuid, states={InstanceState.DELETING}, to_state=InstanceState.DELETED, optional=True)
    kept = kept_events(operation, "disks were not deleted", disks=kept_disks) if kept_disks else ()
    return operation.settle(Plan(charge=release, changes=(deleted,), events=kept))


@operation_call("delete.failed", OperationKind.DELETE)
def failed(operation: HeldOperation, error: Text) -> WorkResult:
    operation.require_charge()
    return operation.end(OperationState.FAILED, error)


def delete_instance(
    ctx: Context, uuid: str, namespace: str | None, *, delete_disks: bool = False, by: str = ""
) -> AcceptedRequest:
    """Start a delete. An adopted guest keeps its disks unless `delete_disks` is set."""
    db = ctx.database
    for _ in range(TRIES_MAX):
        found = own_instance(db, uuid, namespace)
        step = ""
        if found.origin is Origin.ADOPTED:
            step = DELETE_DISKS if delete_disks else KEEP_DISKS
        node_removed = found.state is InstanceState.ERROR and node_registry.get(db, found.node or "") is None
        unplaced = found.node_id is None and found.wait_deadline_at_us is not None
        if unplaced or found.external or node_removed or found.state is InstanceState.LOST:  # no worker is needed
            if submit(ctx, _delete_at_once(ctx, found, step, by)):
                return AcceptedRequest(uuid, InstanceState.DELETED, None)
            continue
        if found.state not in DELETABLE or found.node_id is None:
            for earlier in operations.listing(db, 20, instance=uuid):
                if earlier.kind is OperationKind.DELETE:
                    return AcceptedRequest(uuid, InstanceState.DELETING, earlier.uuid)
            raise Conflict(f"instance {uuid} is {found.state}; it cannot be deleted now", state=str(found.state))
        operation = NewOperation(ctx.new_uuid(), OperationKind.DELETE, uuid, found.namespace, found.node_id, step)
        # `on_node` detects a redirect that commits first; the new state prevents a later one.
        deleting = InstanceChange(uuid=uuid, states=DELETABLE, on_node=found.node_id, to_state=InstanceState.DELETING)
        event = Event("instance", uuid, "instance delete requested", {"operation": operation.uuid}, by=by)
        plan = Plan(changes=(deleting,), operation=operation, events=(event,), fault="api_before_delete_commit")
        if submit(ctx, plan, "api_after_delete_commit_before_wake"):
            return AcceptedRequest(uuid, InstanceState.DELETING, operation.uuid)
    raise Conflict(CONTENDED)


def _delete_at_once(ctx: Context, found: InstanceView, step: str, by: str) -> Plan:
    uuid, why = found.uuid, {"unplaced" if found.node_id is None else "external" if found.external else "lost": True}
    deleting = InstanceChange(
        uuid=uuid, states={found.state}, as_of_us=found.updated_at_us, to_state=InstanceState.DELETING
    )
    deleted = InstanceChange(uuid=uuid, states={InstanceState.DELETING}, to_state=InstanceState.DELETED)
    event = Event("instance", uuid, "instance delete requested", why, by=by)
    on_return = None  # an evacuated node may return with the domain
    if found.state is InstanceState.LOST and (node_id := operations.charged_node(ctx.database, uuid)):
        if migration.ends(ctx.database, uuid):
            raise Conflict("the instance is being evacuated; wait until that has ended", state=str(found.state))
        on_return = NewOperation(ctx.new_uuid(), OperationKind.DELETE, uuid, found.namespace, node_id, step)
    release = None if found.node_id is None else ReleaseCharges(uuid, why)
    return Plan(charge=release, changes=(deleting, deleted), operation=on_return, events=(event,))
