"""Making a guest's data disks match the ledger again. Its worker asks for this, and it never deletes anything.

| the worker finds                         | because                                       | the repair              |
|------------------------------------------|-----------------------------------------------|-------------------------|
| a disk that the running guest lacks      | it was released after a remove had given up   | attaches it again       |
| an unconfirmed disk without an operation | a change or a restore ended without a report  | makes or grows its file |

It is an operation, so that it takes its turn with removes, forks, snapshots and migrations.
"""

from dataclasses import dataclass, replace
from typing import Final

from fleet.ledger.capacity import disk_charges
from fleet.ledger.capacity.cluster import now_us
from fleet.ledger.db.database import Database
from fleet.ledger.plan import Plan
from fleet.ledger.records import operations
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.ledger.records.operations import NewOperation
from fleet.model.access.actor import FLEET
from fleet.model.disks import Disk
from fleet.model.lifecycle import POWERED, OperationKind, OperationState
from fleet.model.operations.operation import WorkResult
from fleet.model.operations.operation_params import RepairParams
from fleet.services.base.calls import Id, NodeScope, node_call
from fleet.services.operations.acceptance import refusal_of
from fleet.services.operations.disks.data_disks import DEADLINE_SECONDS, DiskJob, job_for
from fleet.services.operations.engine.held_operation import HeldOperation, Text, end_as_read, operation_call
from fleet.services.operations.engine.submit import submit
from fleet.services.operations.node import guests
from fleet.services.operations.obstacles import Situation

# A guest can eject its disk again and again, and a repair can keep failing.
REPAIRS_MAX: Final = 3
WINDOW_SECONDS: Final = 600
ATTACHED_AGAIN: Final = "disk attached as a new device, mount it again"


@node_call("disks.request_repair")
def request(scope: NodeScope, node_id: int, uuid: Id, as_of_us: int) -> None:
    """Do nothing if the instance has changed or has an open operation. The worker then asks again."""
    instance = guests.on_node(scope, node_id, uuid)
    if instance is None or instance.updated_at_us != as_of_us or not instance.data_disks:
        return
    situation = Situation(scope.db, instance, operations.unfinished(scope.db, uuid))
    if refusal_of(OperationKind.REPAIR_DISKS, situation) or is_repaired_too_often(scope.db, uuid):
        return
    operation = NewOperation(
        uuid=scope.ctx.new_uuid(),
        kind=OperationKind.REPAIR_DISKS,
        instance_uuid=uuid,
        namespace=instance.namespace,
        node_id=node_id,
        known=(),
        params=RepairParams(unconfirmed=instance.unconfirmed_disks).stored(),
        deadline_seconds=DEADLINE_SECONDS,
        by=FLEET,
    )
    payload = {"operation": operation.uuid, "cause": "the guest has released a disk that it keeps"}
    if instance.unconfirmed_disks:
        payload["cause"] = f"a change of {', '.join(instance.unconfirmed_disks)} ended without a report"
    as_read = InstanceChange(uuid=uuid, states=POWERED, as_of_us=as_of_us)
    event = Event("instance", uuid, "disk repair requested", payload, "warning", by=FLEET)
    submit(scope.ctx, Plan(changes=(as_read,), operation=operation, events=(event,)))


def is_repaired_too_often(db: Database, uuid: str) -> bool:
    since_us = now_us(db) - WINDOW_SECONDS * 1_000_000
    latest = operations.listing(db, REPAIRS_MAX, instance=uuid)
    recent = [earlier for earlier in latest if earlier.created_at > since_us]
    repairs = [earlier for earlier in recent if earlier.kind is OperationKind.REPAIR_DISKS or earlier.is_disk_recovery]
    return len(repairs) == REPAIRS_MAX


@dataclass(frozen=True, slots=True)
class RepairJob:
    guest: DiskJob
    unconfirmed: list[Disk]


@operation_call("disk_repair.begin", OperationKind.REPAIR_DISKS)
def begin(operation: HeldOperation) -> RepairJob | WorkResult:
    if interruption := operation.interruption():
        return operation.end(interruption.state, interruption.reason)
    if operation.is_blocked():
        return operation.wait_while(operation.is_blocked)
    instance = operation.instance()
    if instance is None or instance.state not in POWERED or instance.node_id != operation.leased.node_id:
        return operation.end(OperationState.CANCELLED, "its instance no longer has a guest on this node")
    names = RepairParams.of(operation.leased.params).unconfirmed
    unconfirmed = [disk for disk in instance.data_disks if disk.name in names]
    return RepairJob(job_for(operation, instance), unconfirmed)


@operation_call("disk_repair.done", OperationKind.REPAIR_DISKS)
def done(operation: HeldOperation, made_anew: list[str], attached: list[str] | None = None) -> WorkResult:
    """`made_anew` names the disks that the domain lacked, and `attached` the disks that the guest has got back."""
    repaired = RepairParams.of(operation.leased.params).unconfirmed
    events = [operation.event("disks repaired", disks=repaired)]
    events += [operation.event("missing disk added", "warning", disk=name) for name in repaired if name in made_anew]

    def settle(instance: InstanceView) -> WorkResult:
        unconfirmed = {*instance.unconfirmed_disks}.difference(repaired)
        plan = disk_charges.plan_for(operation.db, instance, instance.data_disks, unconfirmed)
        returned = [disk.name for disk in instance.data_disks if disk.name in (attached or ())]
        warnings = [operation.event(ATTACHED_AGAIN, "warning", disk=name) for name in returned]
        return operation.settle(replace(plan, events=(*events, *warnings)))

    return end_as_read(operation, settle)


@operation_call("disk_repair.failed", OperationKind.REPAIR_DISKS)
def failed(operation: HeldOperation, error: Text) -> WorkResult:
    state, why = operation.ending(error)
    return operation.end(state, why)
