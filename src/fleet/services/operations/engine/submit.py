"""What the requests for all operations share.

A repeated request returns the operation that is already under way. `namespace` None is an admin, who may act on any
instance; `by` names the caller in events.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from fleet.ledger.apply import apply
from fleet.ledger.db.database import Database
from fleet.ledger.plan import Outdated, Plan
from fleet.ledger.records import instances
from fleet.ledger.records.instances import InstanceView
from fleet.ledger.records.operations import Handover
from fleet.model.errors import NoSuch
from fleet.model.instances.sizes import GuestSizes
from fleet.model.lifecycle import InstanceState
from fleet.model.operations.operation import OperationView
from fleet.model.operations.operation_params import ResizeParams
from fleet.queue.jobs import WakeUp
from fleet.services.base.context import NodeAccess

TRIES_MAX: Final = 4  # a request starts over if the instance changes between the read and the write
CONTENDED: Final = "the instance is being changed by others; try again"


@dataclass(frozen=True, slots=True)
class AcceptedRequest:
    uuid: str
    state: str
    operation_id: str | None  # None: the wanted state is reached
    warnings: tuple[str, ...] = ()


def submit(ctx: NodeAccess, plan: Plan, fault: str = "") -> bool:
    """Apply a plan and wake its operations; `fault` is the point in between. False: the plan is outdated."""
    if isinstance(apply(ctx.database, [plan])[0], Outdated):
        return False
    if plan.operation is not None:
        ctx.fault(fault)
        ctx.wake(WakeUp(plan.operation.uuid, plan.operation.node_id))
    for change in plan.changes:
        if isinstance(change, Handover):
            ctx.wake(WakeUp(change.uuid, change.node_id, change.lease_number + 1))
    return True


def settled_sizes(instance: InstanceView, queue: Sequence[OperationView]) -> GuestSizes:
    """Return an instance's sizes without what an open resize has asked for, and may never make true."""
    for operation in queue:
        if operation.resizes:
            return ResizeParams.of(operation.params).before
    return instance.sizes


def own_instance(db: Database, uuid: str, namespace: str | None) -> InstanceView:
    instance = instances.get(db, uuid)
    if instance is None or instance.state is InstanceState.DELETED or namespace not in {None, instance.namespace}:
        raise NoSuch("instance")
    return instance
