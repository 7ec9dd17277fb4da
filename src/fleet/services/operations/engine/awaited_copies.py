"""A delete, a restore or the removal of a disk destroys what an earlier snapshot or fork is still to copy.

Its request records the open copies in the parameter `awaited_copies`, and its `begin` reads what became of them:

| the copy                                                  | the destructive operation    |
|-----------------------------------------------------------|------------------------------|
| is open                                                   | waits                        |
| is done                                                   | goes ahead                   |
| was cancelled by name, or is a fork that its user deleted | goes ahead                   |
| ended in any other way, or its record has expired         | fails, and changes nothing   |

No user waits for a scheduled snapshot, so it is never recorded.
"""

from collections.abc import Sequence

from fleet.ledger.db.database import Database
from fleet.ledger.records import instances, operations
from fleet.ledger.records.queue import copies
from fleet.model.lifecycle import OperationKind, OperationState
from fleet.model.operations.operation import OperationView, StoredOperation
from fleet.model.operations.operation_params import DestructiveParams
from fleet.services.operations.engine.held_operation import GONE


def to_await(db: Database, instance_uuid: str) -> list[str] | None:
    """Return the parameter for a new destructive operation. None: no copy is open."""
    return copies.requested_of(db, instance_uuid) or None


def still_open(db: Database, operation: StoredOperation) -> OperationView | None:
    """Call this before `failure`, or a copy that fails between the two reads would count as done."""
    awaited = operations.among(db, DestructiveParams.of(operation.params).awaited_copies or ())
    return next((copy for copy in awaited if copy.finished_at is None), None)


def failure(db: Database, operation: StoredOperation) -> str | None:
    """Return why the operation must leave the disks alone."""
    for uuid in DestructiveParams.of(operation.params).awaited_copies or ():
        copy = operations.get(db, uuid)
        if copy is None:
            return "the disks are untouched, because the record of the copy that it waited for has expired"
        if copy.state in {OperationState.FAILED, OperationState.CANCELLED} and not _was_given_up(db, copy):
            return f"the disks are untouched, because the {copy.kind} that it waited for did not succeed: {copy.error}"
    return None


def waiting_delete(queue: Sequence[OperationView]) -> OperationView | None:
    return next((operation for operation in queue if operation.is_delete_behind_copy), None)


def _was_given_up(db: Database, copy: OperationView) -> bool:
    if copy.cancel_requested_at is not None:
        return True
    if copy.kind is not OperationKind.FORK or copy.state is not OperationState.CANCELLED:
        return False
    fork = instances.get(db, copy.instance_uuid)
    return fork is not None and fork.state in GONE
