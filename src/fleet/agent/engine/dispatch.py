"""Running one operation: lease it, call the hypervisor, commit the result.

Every step is idempotent. If the worker dies, its lease expires and the sweeper wakes the operation for another attempt.
"""

from collections.abc import Callable, Mapping
from importlib import import_module
from typing import Final

from fleet.agent.changes import update
from fleet.agent.creation.preflight import measure_room
from fleet.agent.engine.attempt import OperationAttempt, WorkerContext
from fleet.agent.engine.safeguard import WorkStopped
from fleet.model.domains.driver_errors import StorageOffline
from fleet.model.errors import OperationLeaseLost
from fleet.model.lifecycle import OperationKind
from fleet.model.operations.operation import WorkResult
from fleet.services.operations.engine.begin import lease_and_begin
from fleet.services.operations.engine.held_operation import current_kind
from fleet.services.operations.engine.storage_waits import wait_for_storage
from fleet.services.operations.kinds import KINDS
from fleet.telemetry import get_logger

_HANDLERS: Final[Mapping[OperationKind, Callable[[OperationAttempt], WorkResult]]] = {
    kind: import_module(f"fleet.agent.{row.module}").run for kind, row in KINDS.items()
}

_log = get_logger(__name__)


def answer_wake_up(worker: WorkerContext, uuid: str) -> None:
    """A wake-up names an operation, or an instance that was updated. Both are only a uuid."""
    if carry_out(worker, uuid) is WorkResult.NOT_TAKEN:
        update.write_record(worker.control, worker.hypervisor_of, uuid)


def carry_out(worker: WorkerContext, operation_uuid: str) -> WorkResult:
    worker.fault("worker_after_take")
    worker.heartbeat.renew(operation_uuid)  # after an outage, an attempt may still run here with an expired lease
    room = measure_room(worker)
    leased_at = worker.monotonic()
    begun = worker.control.call(
        lease_and_begin,
        operation_uuid,
        owner=worker.owner,
        seconds=worker.heartbeat.seconds,
        node=worker.node,
        room=room,
    )
    if begun is None:
        return WorkResult.NOT_TAKEN
    leased = begun.leased
    worker.remote_fault("worker_after_lease")
    try:
        with worker.heartbeat.holding(leased):
            result = _run(OperationAttempt(worker, leased, begun.results, leased_at))
    except OperationLeaseLost:
        result = WorkResult.LEASE_LOST
    _log.info(
        "operation.attempted",
        operation_id=leased.uuid,
        instance_id=leased.instance_uuid,
        node=leased.node,
        kind=str(leased.kind),
        attempt=leased.attempts,
        outcome=str(result),
    )
    return result


def _run(attempt: OperationAttempt) -> WorkResult:
    try:
        return _HANDLERS[current_kind(attempt.leased)](attempt)
    except WorkStopped as stopped:
        return stopped.result
    except StorageOffline as offline:
        return attempt.call(wait_for_storage, str(offline))
