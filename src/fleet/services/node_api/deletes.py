"""The ledger's side of deletes, and of clean-ups after a move."""

from collections.abc import Mapping
from dataclasses import dataclass

from fleet.ledger.apply import apply
from fleet.ledger.capacity import charges
from fleet.ledger.plan import Plan, ReleaseCharges
from fleet.ledger.records import migration, operations
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceChange
from fleet.ledger.records.operations import Cancelling, Ending
from fleet.model.lifecycle import InstanceState, OperationKind, OperationState
from fleet.services.node_api.calls import NodeScope, node_call
from fleet.services.node_api.leases import BEING_DELETED, HeldOperation, Id, Text, WorkResult, operation_call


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
    kept = _kept(operation, "disks were not deleted", disks=kept_disks) if kept_disks else ()
    return operation.settle(Plan(charge=release, changes=(deleted,), events=kept))


def _kept(operation: HeldOperation, message: str, **paths: object) -> tuple[Event, ...]:
    """Only the node's event has the paths, because tenants read that of the instance."""
    payload = {"instance": operation.instance_uuid, **paths}
    return operation.event(message, "warning"), Event("node", operation.leased.node or "", message, payload, "warning")


@operation_call("delete.failed", OperationKind.DELETE)
def failed(operation: HeldOperation, error: Text) -> WorkResult:
    operation.require_charge()
    return operation.end(OperationState.FAILED, error)


@dataclass(frozen=True, slots=True)
class Leftover:
    disk_in_use: bool  # the guest runs on the node's shared storage


@node_call("create.leftover")
def leftover(scope: NodeScope, node_id: int, uuid: Id) -> Leftover | None:
    """Judge a domain that a worker created after it lost its lease. None: the node has its charge, so it stays."""
    scope.require(node_id)
    if any(charge.node_id == node_id for charge in charges.of_instance(scope.db, uuid)):
        return None
    return Leftover(migration.sees_disk(scope.db, uuid, node_id))


@operation_call("clean.begin", OperationKind.CLEAN)
def begin_clean(operation: HeldOperation) -> Leftover | WorkResult:
    uuid, node_id = operation.instance_uuid, operation.leased.node_id
    if operations.charged_node(operation.db, uuid) == node_id:
        return operation.end(OperationState.CANCELLED, "the instance is on this node")
    return Leftover(migration.sees_disk(operation.db, uuid, node_id))


@operation_call("clean.done", OperationKind.CLEAN)
def cleaned(operation: HeldOperation, kept_path: Text | None) -> WorkResult:
    kept = _kept(operation, "old disk kept after an evacuation", path=kept_path) if kept_path else ()
    operation.commit(Plan(events=kept))
    return WorkResult.DONE
