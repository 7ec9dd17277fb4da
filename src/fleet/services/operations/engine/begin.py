"""The first call of an attempt: it takes the lease, and makes the calls that the worker would make next.

Each step has its own commit, so a crash leaves one of these states:

| step                      | stored afterwards     | if the worker hears no more                                      |
|---------------------------|-----------------------|------------------------------------------------------------------|
| taking the lease          | the lease             | It expires. The next attempt of a create checks its node.        |
| the `begin` of the kind   | an end or wait, maybe | likewise                                                         |
| a create's preflight      | nothing               | likewise                                                         |
| `operation.mark_creating` | the domain may exist  | The create stays on its node, and a fence keeps its charge.      |

A create is marked only if it passes the preflight or cannot move anyway. Any other is returned unmarked, so its worker
can still decline it. After an error the worker gets the lease alone, and makes the remaining calls itself.
"""

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from importlib import import_module
from typing import Any, Final

from fleet.ledger.records import operations
from fleet.model.errors import FleetError
from fleet.model.operations.operation import LeasedOperation
from fleet.services.base.calls import Id, NodeCall, NodeScope, node_call
from fleet.services.operations.creation.create import CreateJob
from fleet.services.operations.creation.preflight import Room, would_proceed
from fleet.services.operations.engine import held_operation
from fleet.services.operations.engine.held_operation import LeaseSeconds, Owner, current_kind
from fleet.services.operations.kinds import KINDS

# The import also registers all other calls of each kind.
_MODULES: Final = {kind: import_module(f"fleet.services.operations.{row.module}") for kind, row in KINDS.items()}


@dataclass(frozen=True, slots=True)
class Begun:
    leased: LeasedOperation
    results: Mapping[str, Any] = field(default_factory=dict)  # of the calls that the worker need not make, by name


@node_call("operation.begin")
def lease_and_begin(
    scope: NodeScope, uuid: Id, *, owner: Owner, seconds: LeaseSeconds, node: str, room: Room | None
) -> Begun | None:
    """None: the operation cannot be leased."""
    scope.require(node)
    leased = operations.lease(scope.db, uuid, owner, seconds, node=node)
    if leased is None:
        return None
    scope.ctx.fault("worker_after_lease")
    kind = current_kind(leased)
    if not KINDS[kind].begins_with_lease:
        return Begun(leased)
    begin: NodeCall[[LeasedOperation], Any] = _MODULES[kind].begin
    with suppress(FleetError):  # without the lease, the worker could not repeat what has failed
        job = scope.call(begin, leased)
        if isinstance(job, CreateJob) and would_proceed(leased, job, room):
            scope.ctx.fault("worker_after_preflight")
            scope.call(held_operation.mark_creating, leased, seconds)
            job = replace(job, is_marked=True)
        return Begun(leased, {begin.name: job})
    return Begun(leased)
