"""Clean-ups: removing what a move or an abandoned create left on a node that does not have the instance."""

from dataclasses import dataclass, replace
from typing import Final

from fleet.ledger.capacity import charges
from fleet.ledger.db.database import Database
from fleet.ledger.plan import Plan
from fleet.ledger.records import instances, migration, operations
from fleet.ledger.records.events import Event
from fleet.ledger.records.migration import Reservation
from fleet.ledger.records.operations import NewOperation, NewParams
from fleet.model.lifecycle import InstanceState, OperationKind, OperationState
from fleet.model.operation import KEEP_DISKS, MigrationStep, StoredOperation, WorkResult
from fleet.services.base.calls import NodeScope, node_call
from fleet.services.operations.held_operation import HeldOperation, Id, Text, operation_call

# The parameters of a clean-up `in_doubt`: the ids of the two nodes that may have the guest.
ASSUMED: Final = "assumed_node_id"
OTHER: Final = "other_node_id"
DOUBT_SECONDS: Final = 15.0


def deleting_files(uuid: str, move: Reservation, node_id: int) -> NewOperation:
    """Return the operation that removes a migration's leftovers from the end that does not have the guest."""
    return NewOperation(
        uuid, OperationKind.CLEAN, move.instance_uuid, move.namespace, node_id, step=MigrationStep.LEFTOVER
    )


def keeping_disk(uuid: str, move: Reservation, node_id: int) -> NewOperation:
    """Return the operation that removes a stale domain. It never deletes a disk, also on a worker of 0.1.0."""
    params = {"set_aside": not move.shared}
    return NewOperation(
        uuid, OperationKind.CLEAN, move.instance_uuid, move.namespace, node_id, step=KEEP_DISKS, params=params
    )


def in_doubt(uuid: str, move: Reservation, *, assumed: int) -> NewOperation:
    """Return the clean-up of the destination for a move that ends although neither node can say where the guest is.

    The instance becomes lost on the `assumed` node. The clean-up waits for `recovery/moves_in_doubt.py`.
    """
    operation = keeping_disk(uuid, move, move.destination)
    other = move.destination if assumed == move.source else move.source
    return replace(operation, params={**(operation.params or {}), ASSUMED: assumed, OTHER: other})


def holds_doubt(db: Database, operation: StoredOperation) -> bool:
    """Whether this is a clean-up `in_doubt` whose instance is still lost on the assumed node."""
    if ASSUMED not in operation.params:
        return False
    instance = instances.get(db, operation.instance_uuid)
    if instance is None or instance.state is not InstanceState.LOST:
        return False
    return bool(operations.charged_node(db, instance.uuid) == operation.params[ASSUMED])


def end_doubts(db: Database, instance_uuid: str) -> list[NewParams]:
    """Return the changes that make an instance's clean-ups `in_doubt` ordinary ones.

    The clean-up of a dead node stays open. If the instance were lost again, its outdated copy would count as the newer.
    """
    changes = []
    for operation in operations.all_open(db, instance_uuid):
        if ASSUMED in operation.params:
            params = {name: value for name, value in operation.params.items() if name not in {ASSUMED, OTHER}}
            changes.append(NewParams(operation.uuid, params))
    return changes


def kept_events(operation: HeldOperation, message: str, **paths: object) -> tuple[Event, ...]:
    """Only the node's event has the paths, because tenants read that of the instance."""
    payload = {"instance": operation.instance_uuid, **paths}
    on_instance = operation.event(message, "warning")
    on_node = Event("node", operation.leased.node or "", message, payload, "warning")
    return on_instance, on_node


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
def begin(operation: HeldOperation) -> Leftover | WorkResult:
    uuid = operation.instance_uuid
    node_id = operation.leased.node_id
    # It also waits during an evacuation, because that may fail.
    if holds_doubt(operation.db, operation.leased):
        return operation.wait("waits until it is known which node has the guest", DOUBT_SECONDS)
    if operations.charged_node(operation.db, uuid) == node_id:
        return operation.end(OperationState.CANCELLED, "the instance is on this node")
    return Leftover(migration.sees_disk(operation.db, uuid, node_id))


@operation_call("clean.done", OperationKind.CLEAN)
def done(operation: HeldOperation, kept_path: Text | None) -> WorkResult:
    kept = kept_events(operation, "old disk kept after an evacuation", path=kept_path) if kept_path else ()
    operation.commit(Plan(events=kept))
    return WorkResult.DONE
