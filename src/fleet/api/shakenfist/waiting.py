"""The client knows no operations, so it learns of a failure only from the answer to its request."""

from collections.abc import Sequence
from typing import Final

from anyio import move_on_after, sleep
from anyio.to_thread import run_sync

from fleet.backoff import Backoff
from fleet.ledger.db.database import Database
from fleet.ledger.records import operations
from fleet.model.errors import Conflict
from fleet.model.lifecycle import OperationState

WAIT_SECONDS_MAX: Final = 60


async def wait_for(db: Database, operation_uuids: Sequence[str]) -> bool:
    """False: the time has run out. Raises Conflict as soon as an operation ends without success."""
    pauses = Backoff(first_seconds=0.1, max_seconds=1.0)
    with move_on_after(WAIT_SECONDS_MAX):
        while operation_uuids:
            await sleep(pauses.failed())
            operation_uuids = await run_sync(_unfinished, db, operation_uuids)
    return not operation_uuids


def _unfinished(db: Database, uuids: Sequence[str]) -> list[str]:
    found = operations.among(db, uuids)
    if len(found) < len(uuids):
        raise Conflict("the operation has ended, and its result is not kept")
    for operation in found:
        if operation.state in {OperationState.FAILED, OperationState.CANCELLED}:
            problem = f"the {operation.kind} has ended as {operation.state}: {operation.error}"
            raise Conflict(f"instance {operation.instance_uuid}: {problem}")
    return [operation.uuid for operation in found if operation.state is not OperationState.DONE]
