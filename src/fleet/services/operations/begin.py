"""The first call of an attempt: it takes the lease, and makes the calls that the worker would make next.

Each step is the call that an older worker makes on its own, with its own commit. So a crash leaves the same states:

| step                      | stored afterwards     | if the worker hears no more                                      |
|---------------------------|-----------------------|------------------------------------------------------------------|
| `operation.lease`         | the lease             | It expires. The next attempt of a create checks its node.        |
| the `begin` of the kind   | an end or wait, maybe | likewise                                                         |
| a create's preflight      | nothing               | likewise                                                         |
| `operation.mark_creating` | the domain may exist  | The create stays on its node, and a fence keeps its charge.      |

A create is marked only if it passes the preflight or cannot move anyway. Any other is returned unmarked, so its worker
can still decline it. After an error the worker gets the lease alone, and makes the remaining calls itself.
"""

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any, Final

from fleet.model.errors import FleetError
from fleet.model.lifecycle import OperationKind
from fleet.model.operation import LeasedOperation
from fleet.services.base.calls import NodeCall, NodeScope, node_call
from fleet.services.operations import (
    clean,
    create,
    delete,
    evacuate,
    fork,
    held_operation,
    migrate,
    power,
    resize,
    restore,
    sleep,
)
from fleet.services.operations.create import CreateJob
from fleet.services.operations.held_operation import Id, LeaseSeconds, Owner, current_kind
from fleet.services.operations.preflight import Room, would_proceed

# A snapshot is missing: its worker must clean up first, and its `begin` waits for the store.
BEGINS: Final[Mapping[OperationKind, NodeCall[[LeasedOperation], Any]]] = {
    OperationKind.CREATE: create.begin,
    OperationKind.FORK: fork.begin,
    OperationKind.SLEEP: sleep.begin,
    OperationKind.DELETE: delete.begin,
    OperationKind.START: power.begin,
    OperationKind.STOP: power.begin,
    OperationKind.REBOOT: power.begin,
    OperationKind.RESIZE: resize.begin,
    OperationKind.EVACUATE: evacuate.begin,
    OperationKind.MIGRATE: migrate.begin,
    OperationKind.RESTORE: restore.begin,
    OperationKind.CLEAN: clean.begin,
}


@dataclass(frozen=True, slots=True)
class Begun:
    leased: LeasedOperation
    results: Mapping[str, Any] = field(default_factory=dict)  # of the calls that the worker need not make, by name


@node_call("operation.begin")
def lease_and_begin(
    scope: NodeScope, uuid: Id, *, owner: Owner, seconds: LeaseSeconds, node: str, kinds: list[str], room: Room | None
) -> Begun | None:
    """None: the operation cannot be leased."""
    leased = scope.call(held_operation.take, uuid, owner, seconds, node, kinds)
    if leased is None:
        return None
    scope.ctx.fault("worker_after_lease")
    begin = BEGINS.get(current_kind(leased))
    if begin is None:
        return Begun(leased)
    with suppress(FleetError):  # without the lease, the worker could not repeat what has failed
        job = scope.call(begin, leased)
        if isinstance(job, CreateJob) and would_proceed(leased, job, room):
            scope.ctx.fault("worker_after_preflight")
            scope.call(held_operation.mark_creating, leased, seconds)
            job = replace(job, is_marked=True)
        return Begun(leased, {begin.name: job})
    return Begun(leased)
