"""Requests to delete, start, stop or reboot an instance, and to retry or cancel an operation.

A repeated request returns the operation that is already under way. `namespace` None is an admin, who may act on any
instance; `by` names the caller in events.
"""

from dataclasses import dataclass
from typing import Any, Final

from fleet.ledger.apply import apply
from fleet.ledger.db.database import Database
from fleet.ledger.nodes import node_registry
from fleet.ledger.plan import Outdated, Plan, ReleaseCharges
from fleet.ledger.records import instances, migration, operations
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.ledger.records.operations import CANCELLED, Ending, NewOperation, OperationView, Retrying
from fleet.model.errors import Conflict, NotFound
from fleet.model.lifecycle import InstanceState, OperationKind, OperationState, Origin
from fleet.queue.jobs import WakeUp
from fleet.services.context import Context, NodeAccess

TRIES_MAX: Final = 4  # a request starts over if the instance changes between the read and the write
CONTENDED: Final = "the instance is being changed by others; try again"
_POWER_KINDS: Final = frozenset(map(OperationKind, ("create", "fork", "start", "reboot", "stop", "sleep")))
_POWERED: Final = frozenset({InstanceState.CREATING, InstanceState.RUNNING, InstanceState.STOPPED})
DELETABLE: Final = _POWERED | {InstanceState.ERROR, InstanceState.LOST}


@dataclass(frozen=True, slots=True)
class AcceptedRequest:
    uuid: str
    state: str
    operation_id: str | None  # None: the wanted state is reached


def submit(ctx: NodeAccess, plan: Plan, fault: str = "") -> bool:
    """Apply a plan and wake its operation, if any; `fault` is the point in between. False: the plan is outdated."""
    if isinstance(apply(ctx.database, [plan])[0], Outdated):
        return False
    if plan.operation is not None:
        ctx.fault(fault)
        ctx.wake(WakeUp(plan.operation.uuid, plan.operation.node_id))
    return True


def require_machine(instance: InstanceView) -> None:
    if instance.external:
        problem = "the instance is external: fleet only reserves its capacity, so it can only be deleted"
        raise Conflict(problem, state=str(instance.state))


def _instance(db: Database, uuid: str, namespace: str | None) -> InstanceView:
    found = instances.get(db, uuid)
    if found is None or found.state is InstanceState.DELETED or namespace not in {None, found.namespace}:
        raise NotFound("no such instance")
    return found


def delete_instance(
    ctx: Context, uuid: str, namespace: str | None, *, delete_disks: bool = False, by: str = ""
) -> AcceptedRequest:
    """Start a delete. An adopted guest keeps its disks unless `delete_disks` is set."""
    db = ctx.database
    for _ in range(TRIES_MAX):
        found = _instance(db, uuid, namespace)
        step = ""
        if found.origin is Origin.ADOPTED:
            step = operations.DELETE_DISKS if delete_disks else operations.KEEP_DISKS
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


def change_power(
    ctx: Context, uuid: str, namespace: str | None, kind: OperationKind, *, force: bool = False, by: str = ""
) -> AcceptedRequest:
    """Queue a start, stop or reboot behind the instance's other operations. A forced stop overtakes a normal one."""
    for _ in range(TRIES_MAX):
        with ctx.database.read() as conn:
            planned = operations.unfinished(conn, uuid)
        found = _instance(ctx.database, uuid, namespace)  # read second, to see the result of a finished operation
        require_machine(found)
        if found.state not in _POWERED or found.node_id is None:
            raise Conflict(f"the instance is in state {found.state}; it cannot {kind} now", state=str(found.state))
        last = next((one for one in reversed(planned) if one.kind in _POWER_KINDS), None)
        ends_stopped = last.kind is OperationKind.STOP if last else found.shown_state == InstanceState.STOPPED
        ends_asleep = last.kind is OperationKind.SLEEP if last else found.sleeping
        if kind is OperationKind.REBOOT and ends_stopped:
            raise Conflict("the instance is stopped; start it instead", state=str(InstanceState.STOPPED))
        redundant_kind = OperationKind.STOP if ends_stopped else OperationKind.START
        overtaken = []
        if force and last and ends_stopped and not last.forced:
            overtaken = [Ending(last.uuid, "a forced stop was asked for", overtakes=True)]
        elif (kind is redundant_kind and not ends_asleep) or (last and last.kind is kind):
            return AcceptedRequest(uuid, found.shown_state, last.uuid if last else None)
        step, known = operations.FORCED if force else "", [one.uuid for one in planned]
        operation = NewOperation(ctx.new_uuid(), kind, uuid, found.namespace, found.node_id, step, known=known)
        payload = {"operation": operation.uuid, "force": force}
        event = Event("instance", uuid, f"instance {kind} requested", payload, by=by)
        unchanged = InstanceChange(uuid=uuid, states={found.state}, on_node=found.node_id)
        plan = Plan(changes=(unchanged, *overtaken), operation=operation, events=(event,))
        if submit(ctx, plan, "api_after_power_commit_before_wake"):
            return AcceptedRequest(uuid, found.shown_state, operation.uuid)
    raise Conflict(CONTENDED)


def retry(db: Database, uuid: str, *, node_id: int | None = None, by: str = "") -> OperationView:
    """Restart a failed operation at its first attempt. `node_id` restricts the caller to that node's operations."""
    found = _operation(db, uuid, node_id)
    if found.state is not OperationState.FAILED:
        raise Conflict(f"only a failed operation can be tried again; this one is {found.state}")
    if found.resizes:
        raise Conflict("a failed resize has released its reservation; resize the instance again")
    if found.kind in {OperationKind.MIGRATE, OperationKind.EVACUATE}:  # it would take over a later move's reservation
        raise Conflict(f"a failed move has released its destination; {found.kind} again instead")
    instance = instances.get(db, found.instance_uuid)
    if instance is not None and instance.state is InstanceState.LOST:
        raise Conflict("the operation's instance is lost with its node")
    if instance is not None and found.kind is OperationKind.CREATE and instance.node_id != found.node_id:
        raise Conflict(f"the instance's domain was found on node {instance.node}; it needs no create")
    if instance is not None and node_id not in {None, instance.node_id} and found.kind is not OperationKind.CLEAN:
        raise Conflict("the instance is on another node, so only the admin can retry this operation")
    old = {"state": str(found.state), "attempts": found.attempts, "error": found.error}
    event = _event(found, "operation retried", by, old=old, new={"state": "pending", "attempts": 0})
    # Touching the instance voids a correction that the domain comparison planned while no operation was open.
    touched = InstanceChange(uuid=found.instance_uuid, optional=True)
    # An outdated plan means that the retry is done: by another request, or by this one before its answer was lost.
    apply(db, [Plan(changes=(touched, Retrying(uuid, found.lease_number)), events=(event,))])
    return _operation(db, uuid)


def cancel(db: Database, uuid: str, *, node_id: int | None = None, by: str = "") -> OperationView:
    """Cancel an operation that no worker holds. The instance of a create ends in error and keeps its charge."""
    found = _operation(db, uuid, node_id)
    if found.kind is OperationKind.DELETE:
        raise Conflict("a delete cannot be cancelled: its instance would stay in state deleting for ever")
    failed = InstanceChange(
        uuid=found.instance_uuid,
        states={InstanceState.CREATING},
        to_state=InstanceState.ERROR,
        error=CANCELLED,
        optional=True,
    )
    ending = Ending(uuid, CANCELLED, on_node=node_id)
    old = {"state": str(found.state), "attempts": found.attempts}
    event = _event(found, "operation cancelled", by, old=old, new={"state": "cancelled"}, reason=CANCELLED)
    apply(db, [Plan(changes=(failed, ending) if found.kind is OperationKind.CREATE else (ending,), events=(event,))])
    # The row decides, because a plan is also outdated when it is repeated after a lost answer.
    now = _operation(db, uuid, node_id)
    if now.state is not OperationState.CANCELLED or found.state is OperationState.CANCELLED:
        needed = "that no worker holds" if now.finished_at is None else "that has not ended"
        raise Conflict(f"only an operation {needed} can be cancelled; this one is {now.state}")
    return now


def _operation(db: Database, uuid: str, node_id: int | None = None) -> OperationView:
    found = operations.get(db, uuid)
    if found is None or node_id not in {None, found.node_id}:
        raise NotFound(f"no operation {uuid}")
    return found


def _event(found: OperationView, message: str, by: str, **changed: Any) -> Event:
    payload = {"operation": found.uuid, "kind": str(found.kind), "node": found.node, **changed}
    return Event("instance", found.instance_uuid, message, payload, by=by)
