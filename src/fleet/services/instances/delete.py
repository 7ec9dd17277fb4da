"""Deleting an instance: its state says so at once, an operation does the work, the charge goes back with the proof.

An external instance has nothing on its node that fleet made: its charge goes back at once.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from fleet.ledger.nodes import node_registry
from fleet.ledger.plan import Plan, ReleaseCharges
from fleet.ledger.records import instances, operations
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.ledger.records.operations import NewOperation, OperationView
from fleet.model.errors import Conflict, NotFound
from fleet.model.lifecycle import InstanceState, OperationKind, Origin
from fleet.services.context import Context
from fleet.services.instances.operation_requests import request_operation

DELETABLE = frozenset(
    {InstanceState.CREATING, InstanceState.RUNNING, InstanceState.STOPPED, InstanceState.ERROR, InstanceState.LOST}
)


@dataclass(frozen=True, slots=True)
class Deleting:
    """An accepted delete. A repeated one answers the operation that is under way.

    `operation_id` empty: the instance was external or its node is removed, and it is deleted.
    """

    uuid: str
    operation_id: str
    state: str = InstanceState.DELETING


def delete_instance(
    ctx: Context, uuid: str, namespace: str | None, *, delete_disks: bool = False, by: str = ""
) -> Deleting:
    """Start deleting an instance; `namespace` None is an operator, who may delete any.

    An adopted guest keeps its disks unless `delete_disks` is set.

    Raises:
        NotFound: no such instance, or another namespace's, or deleted already.
        Conflict: its state forbids it.
    """
    operation_id = ctx.new_uuid()

    def plan(found: InstanceView, _unfinished: Sequence[OperationView]) -> Plan | None:
        if found.external:
            return _released(found, {"external": True}, by)
        if found.state is InstanceState.LOST or (
            found.state is InstanceState.ERROR and node_registry.get(ctx.database, found.node or "") is None
        ):
            return _released(found, {"lost": True}, by)
        step = ""
        if found.origin is Origin.ADOPTED:
            step = operations.DELETE_DISKS if delete_disks else operations.KEEP_DISKS
        if found.state not in DELETABLE or found.node_id is None:
            return None
        # A redirect that commits first has moved the instance; none can follow.
        deleting = InstanceChange(uuid=uuid, states=DELETABLE, on_node=found.node_id, to_state=InstanceState.DELETING)
        return Plan(
            changes=(deleting,),
            operation=NewOperation(operation_id, OperationKind.DELETE, uuid, found.namespace, found.node_id, step),
            events=(Event("instance", uuid, "instance delete requested", {"operation": operation_id}, by=by),),
            fault="api_before_delete_commit",
        )

    found, found_id = request_operation(ctx, uuid, namespace, plan, fault="api_after_delete_commit_before_wake")
    if found_id is None and found.state in DELETABLE and found.node_id is not None:
        return Deleting(uuid, "", InstanceState.DELETED)
    return Deleting(uuid, operation_id) if found_id == operation_id else _under_way(ctx, uuid)


def _released(found: InstanceView, about: dict[str, bool], by: str) -> Plan:
    """Return the whole end of an instance that no worker has to delete."""
    uuid = found.uuid
    deleting = InstanceChange(uuid=uuid, states={found.state}, to_state=InstanceState.DELETING)
    deleted = InstanceChange(uuid=uuid, states={InstanceState.DELETING}, to_state=InstanceState.DELETED)
    requested = Event("instance", uuid, "instance delete requested", about, by=by)
    return Plan(charge=ReleaseCharges(uuid, about), changes=(deleting, deleted), events=(requested,))


def _under_way(ctx: Context, uuid: str) -> Deleting:
    """Answer a repeated delete with the operation that carries the first one."""
    for operation in operations.listing(ctx.database, 20, instance=uuid):
        if operation.kind is OperationKind.DELETE:
            return Deleting(uuid, operation.uuid)
    found = instances.get(ctx.database, uuid)
    state = "deleted" if found is None else str(found.state)
    if state == InstanceState.DELETED:
        raise NotFound("no such instance")
    msg = f"instance {uuid} is {state}; it cannot be deleted now"
    raise Conflict(msg, state=state)
