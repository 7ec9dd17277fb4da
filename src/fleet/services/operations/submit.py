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
from fleet.model.disk_change import CHANGE_KINDS, DiskChange
from fleet.model.errors import Conflict, NoSuch
from fleet.model.lifecycle import InstanceState, OperationKind
from fleet.model.operation import OperationView
from fleet.model.sizes import GuestSizes
from fleet.names import qualified
from fleet.queue.jobs import WakeUp
from fleet.services.base.context import NodeAccess

TRIES_MAX: Final = 4  # a request starts over if the instance changes between the read and the write
CONTENDED: Final = "the instance is being changed by others; try again"
HAS_GUEST: Final = frozenset({InstanceState.CREATING, InstanceState.RUNNING, InstanceState.STOPPED})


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


def require_machine(instance: InstanceView) -> None:
    if instance.external:
        problem = "the instance is external: fleet only reserves its capacity, so it can only be deleted"
        raise Conflict(problem, state=str(instance.state))


def unconfirmed_problem(instance: InstanceView, queue: Sequence[OperationView]) -> str | None:
    """Return why the instance's disks cannot be copied. A disk that an open operation changes is no reason."""
    if any(operation.kind is OperationKind.RESTORE for operation in queue):
        return None
    changing = {DiskChange.of(operation.params).disk.name for operation in queue if operation.kind in CHANGE_KINDS}
    names = ", ".join(name for name in instance.unconfirmed_disks if name not in changing)
    if not names:
        return None
    return f"a change of disk {names} ended without a report; wait until the instance's node has repaired it"


def require_no_disk_move(instance: InstanceView) -> None:
    move = instance.disk_move
    if move is not None:
        raise Conflict(f"the move of disk {move.disk} to pool {move.to_pool} is unfinished; wait for it")


def require_no_rescue(instance: InstanceView) -> None:
    if instance.is_in_rescue:
        stop = f"fleet instance stop {qualified(instance.namespace, instance.name)}"
        raise Conflict(f"the instance is in a rescue; `{stop}` ends it")
    if instance.rescue is not None:
        raise Conflict("the instance's rescue is ending; wait until its node has removed the temporary disk")


def require_confirmed(instance: InstanceView, queue: Sequence[OperationView]) -> None:
    require_no_rescue(instance)
    require_no_disk_move(instance)
    if problem := unconfirmed_problem(instance, queue):
        raise Conflict(problem)


def settled_sizes(instance: InstanceView, queue: Sequence[OperationView]) -> GuestSizes:
    """Return an instance's sizes without what an open resize has asked for, and may never make true."""
    for operation in queue:
        if operation.resizes:
            return GuestSizes.from_json(operation.params["before"])
    return instance.sizes


def own_instance(db: Database, uuid: str, namespace: str | None) -> InstanceView:
    instance = instances.get(db, uuid)
    if instance is None or instance.state is InstanceState.DELETED or namespace not in {None, instance.namespace}:
        raise NoSuch("instance")
    return instance
