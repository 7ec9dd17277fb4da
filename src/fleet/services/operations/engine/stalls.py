"""An operation is *stalled* while it waits for an offline storage, or for another operation that does.

A forced stop never waits behind a stalled operation. `storage_waits.py` says how each kind gives way.
"""

from collections.abc import Iterable
from typing import Final

from fleet.ledger.db.database import Database
from fleet.ledger.records import operations
from fleet.ledger.records.queue import copies
from fleet.model.lifecycle import OperationKind, OperationState
from fleet.model.operations.operation import OperationView, StoredOperation
from fleet.model.operations.operation_params import ForkParams
from fleet.model.operations.waits import DiskWait
from fleet.queue.jobs import WakeUp
from fleet.services.base.context import NodeAccess
from fleet.services.operations.engine.held_operation import HeldOperation

FORCED_STOP: Final = "a forced stop was asked for"


def is_stalled(db: Database, first: OperationView) -> bool:
    """For the first operation of a queue. While a worker holds it, its storage may be back."""
    if first.state is not OperationState.PENDING:
        return False
    source = _owner_of_disks(first)
    return _any_waits(operations.unfinished(db, source)) or has_stalled_fork(db, source)


def has_stalled_fork(db: Database, source: str) -> bool:
    return _any_waits(operations.among(db, copies.forks_of(db, source)))


def has_stalled_clean_up(db: Database, instance_uuid: str) -> bool:
    return _any_waits(other for other in operations.all_open(db, instance_uuid) if other.kind is OperationKind.CLEAN)


def precedes_forced_stop(operation: HeldOperation) -> bool:
    if not operation.leased.others:
        return False
    for queued in reversed(operation.unfinished()):
        if queued.uuid == operation.leased.uuid:
            break
        if queued.is_forced_stop:
            return True
    return False


def wake_forced_stops(ctx: NodeAccess, instance_uuid: str) -> None:
    """The sweeper wakes a stop only when it is the first of its queue."""
    for queued in operations.unfinished(ctx.database, instance_uuid):
        if queued.is_forced_stop:
            ctx.wake(WakeUp(queued.uuid, queued.node_id, queued.lease_number))


def announce(ctx: NodeAccess, stalled: StoredOperation) -> None:
    """Wake each forced stop that may be waiting behind the operation: an instance and its forks take turns."""
    source = _owner_of_disks(stalled)
    wake_forced_stops(ctx, source)
    for fork in operations.among(ctx.database, copies.forks_of(ctx.database, source)):
        wake_forced_stops(ctx, fork.instance_uuid)


def _owner_of_disks(operation: StoredOperation) -> str:
    return ForkParams.of(operation.params).source if operation.kind is OperationKind.FORK else operation.instance_uuid


def _any_waits(unfinished: Iterable[OperationView]) -> bool:
    return any(operation.waits_for == DiskWait.STORAGE for operation in unfinished)
