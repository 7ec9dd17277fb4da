"""Clean-ups: removing what a move or an abandoned create left on a node that does not have the instance."""

from dataclasses import dataclass, replace
from typing import Final

from fleet.ledger.capacity import charges
from fleet.ledger.plan import Plan
from fleet.ledger.records import migration, operations
from fleet.ledger.records.events import Event
from fleet.ledger.records.migration import Reservation
from fleet.ledger.records.operations import NewOperation
from fleet.model.lifecycle import InstanceState, OperationKind, OperationState
from fleet.model.operation import KEEP_DISKS, MigrationStep, WorkResult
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
    """Return the operation that removes a stale domain. It never deletes a disk, also on an older worker."""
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
    charged_node = operations.charged_node(operation.db, uuid)
    if charged_node is not None and charged_node == operation.leased.params.get(ASSUMED):
        if _is_still_in_doubt(operation):
            return operation.wait("waits until it is known which node has the guest", DOUBT_SECONDS)
        charged_node = operations.charged_node(operation.db, uuid)  # the doubt may have ended in favour of this node
    if charged_node == node_id:
        return operation.end(OperationState.CANCELLED, "the instance is on this node")
    return Leftover(migration.sees_disk(operation.db, uuid, node_id))


def _is_still_in_doubt(operation: HeldOperation) -> bool:
    """An evacuation that has begun replaces the guest, and may itself wait for this clean-up."""
    instance = operation.instance()
    is_lost = instance is not None and instance.state is InstanceState.LOST
    return is_lost and migration.reservation(operation.db, operation.instance_uuid) is None


@operation_call("clean.done", OperationKind.CLEAN)
def done(operation: HeldOperation, kept_path: Text | None) -> WorkResult:
    kept = kept_events(operation, "old disk kept after an evacuation", path=kept_path) if kept_path else ()
    operation.commit(Plan(events=kept))
    return WorkResult.DONE
