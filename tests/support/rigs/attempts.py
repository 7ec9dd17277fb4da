"""Parts of a worker for tests that run no daemon."""

from collections.abc import Callable
from dataclasses import dataclass
from unittest.mock import Mock

from pydantic_core import to_json

from fleet.agent.engine.attempt import Heartbeat, WorkerContext
from fleet.agent.engine.dispatch import carry_out
from fleet.agent.snapshots.snapshot_store import StoreOnThisHost
from fleet.hypervisor.contract import Hypervisor
from fleet.ledger.db.database import Database
from fleet.ledger.records import operations
from fleet.model.lifecycle import OperationKind
from fleet.model.operations.operation import LeasedOperation, WorkResult
from fleet.services.base.calls import NodeScope
from fleet.services.base.context import Context
from fleet.services.operations.creation import create
from fleet.services.operations.deletion import delete


@dataclass
class AsNode:
    """Runs calls as the API does, without HTTP: in a node's scope, with arguments and results as JSON."""

    scope: NodeScope

    def call(self, call, /, *args, **kwargs):
        arguments = call.arguments.model_validate_json(to_json(call.signature.bind(*args, **kwargs).arguments))
        return call.result.validate_json(to_json(call.run(self.scope, **dict(arguments))))


def worker_of(ctx: Context, drivers: Callable[[str], Hypervisor], owner: str = "worker") -> WorkerContext:
    control = NodeScope(ctx.database, ctx)
    return WorkerContext(
        settings=ctx.settings,
        control=control,
        store=StoreOnThisHost(control),
        hypervisor_of=drivers,
        heartbeat=Heartbeat(control),
        owner=owner,
    )


def finish_operations(db: Database, worker: WorkerContext, uuid: str) -> None:
    """Carry out the instance's queue, also a migration that goes from node to node."""
    while queue := operations.unfinished(db, uuid):
        assert carry_out(worker, queue[0].uuid) in {WorkResult.DONE, WorkResult.REDIRECTED}


def settle(db: Database, leased: LeasedOperation) -> bool:
    """Report a create or a delete as done."""
    control = NodeScope(db, Mock())
    if leased.kind is OperationKind.DELETE:
        job = control.call(delete.begin, leased)
        result = job if isinstance(job, WorkResult) else control.call(delete.done, leased, {})
        return result is WorkResult.DONE
    return control.call(create.done, leased, None) is WorkResult.DONE
