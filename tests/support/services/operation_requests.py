"""Cancels and retries operations by their uuid, as the routes do."""

from fleet.ledger.db.database import Database
from fleet.ledger.records import operations
from fleet.model.access.actor import FLEET, Actor
from fleet.model.operations.operation import OperationView
from fleet.services.base.context import Context
from fleet.services.operations.engine.cancel import cancel
from fleet.services.operations.engine.retry import retry
from tests.support.services.placement_setup import process


def cancel_operation(where: Context | Database, uuid: str, *, by: Actor = FLEET, **caller) -> OperationView:
    return cancel(*_found(where, uuid), by=by, **caller)


def retry_operation(where: Context | Database, uuid: str, *, by: Actor = FLEET, **caller) -> OperationView:
    return retry(*_found(where, uuid), by=by, **caller)


def _found(where: Context | Database, uuid: str) -> tuple[Context, OperationView]:
    ctx = process(where) if isinstance(where, Database) else where
    operation = operations.get(ctx.database, uuid)
    assert operation is not None
    return ctx, operation
