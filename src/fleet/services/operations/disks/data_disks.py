"""Adding, growing and removing a data disk: the reports of the node. `disk_requests.py` has the requests.

The ledger lists and charges a disk for as long as its file may exist. While the file may be missing or smaller, the
disk is also *unconfirmed*.

| step            | add, resize                    | remove                          | after a cancel or the deadline |
|-----------------|--------------------------------|---------------------------------|--------------------------------|
| request         | listed, charged, unconfirmed   |                                 | undone                         |
| on the node     |                                | the guest releases the disk     | undone; attached again         |
| `disk.changing` |                                | unconfirmed, with a new id      | it goes on                     |
| on the node     | file, definition, guest        | definition, file                | it goes on                     |
| `disk.done`     | confirmed                      | no longer listed or charged     |                                |

- The worker dies: the next attempt repeats the node's steps. After the last one, the change fails.
- A step fails for good: the change is undone if the node shows the disk as it was. Otherwise it stays unconfirmed.
  A failed remove leaves that mark to the repair in any case, because the disk may have had it before.
- A forced stop or a hard reboot acts as a cancel. A delete ends the operation, and removes all listed disks.
- A fence ends the operation and leaves the list as it is. `repair_disks.py` follows when the node returns.
- No migration joins the queue behind a change, because the charge of a moving instance cannot change.
"""

from dataclasses import dataclass, replace
from typing import Final

from fleet.ledger.capacity import disk_charges
from fleet.ledger.plan import Plan
from fleet.ledger.records import operations
from fleet.ledger.records.instances import InstanceView
from fleet.model.domains.guest_info import GuestInfo
from fleet.model.errors import Forbidden, OperationLeaseLost
from fleet.model.lifecycle import POWERED, InstanceState, OperationKind, OperationState
from fleet.model.operations.operation import CHANGING_STEP, NEXT_START, Interruption, WorkResult
from fleet.model.storage.disk_change import CHANGE_KINDS, DiskChange
from fleet.services.disk_snapshots import catalogue
from fleet.services.operations.boot.hardware import BootSpec, boot_spec_of
from fleet.services.operations.engine import awaited_copies, disk_waits, stalls, undo
from fleet.services.operations.engine.guest_facts import facts_of
from fleet.services.operations.engine.held_operation import (
    BEING_DELETED,
    GONE,
    HeldOperation,
    LeaseSeconds,
    Text,
    end_as_read,
    operation_call,
)
from fleet.services.operations.engine.submit import TRIES_MAX, submit

DEADLINE_SECONDS: Final = 600
PROTECTED: Final = "its instance was protected meanwhile, so the disk stays"
MOUNT_AGAIN: Final = "if the guest releases the disk, it gets it back as a new device and must mount it again"
_DONE: Final = {
    OperationKind.ADD_DISK: "disk added",
    OperationKind.RESIZE_DISK: "disk resized",
    OperationKind.REMOVE_DISK: "disk removed",
}
_IN_DOUBT: Final = {
    OperationKind.ADD_DISK: "the disk may exist, so it stays charged, and its node completes it",
    OperationKind.RESIZE_DISK: "the disk may have grown, so the new size stays charged, and its node completes it",
    OperationKind.REMOVE_DISK: "the disk stays charged, but its data may be gone; remove it again",
}


@dataclass(frozen=True, slots=True)
class DiskJob:
    running: bool
    sleeping: bool
    boot_spec: BootSpec | None


def job_for(operation: HeldOperation, instance: InstanceView) -> DiskJob:
    return DiskJob(instance.state is InstanceState.RUNNING, instance.sleeping, boot_spec_of(operation, instance))


@operation_call("disk.begin", *CHANGE_KINDS)
def begin(operation: HeldOperation) -> DiskJob | WorkResult:
    is_blocked = operation.is_blocked()
    instance = operation.instance()  # read second, to see the result of an operation that has just ended
    if instance is None or instance.state in GONE:
        return operation.end(OperationState.CANCELLED, BEING_DELETED)
    # A storage can stay offline for days, and a forced stop must not wait behind that.
    may_end = operation.leased.step != CHANGING_STEP or bool(disk_waits.current_wait(operation))
    if may_end and (obstacle := _obstacle(operation, instance)):
        return _give_up(operation, obstacle)
    leased = operation.leased
    if leased.attempts > leased.attempts_max:
        why = f"{leased.attempts_max} attempts ended without an answer"
        return _give_up(operation, Interruption(OperationState.FAILED, why))
    if is_blocked:
        return operation.wait_while(operation.is_blocked)
    return job_for(operation, instance)


@operation_call("disk.changing", *CHANGE_KINDS)
def changing(operation: HeldOperation, seconds: LeaseSeconds) -> WorkResult | None:
    """Record that the file may change from now on. None: the worker goes ahead."""
    leased = operation.leased
    name = DiskChange.of(leased.params).disk.name
    for _ in range(TRIES_MAX):
        instance = operation.charged_instance()
        is_recorded = leased.step == CHANGING_STEP and name in instance.unconfirmed_disks
        if not is_recorded and (obstacle := _obstacle(operation, instance)):
            return _give_up(operation, _after_release(operation, obstacle))
        if not operations.heartbeat(operation.db, leased, seconds, step=CHANGING_STEP):
            raise OperationLeaseLost
        # If a remove ends without a report, a repair or an evacuation may make the disk anew.
        ids = instance.ids_with_new([name]) if leased.kind is OperationKind.REMOVE_DISK else None
        unconfirmed = {*instance.unconfirmed_disks, name}
        # A protection or a fence since the read makes this plan outdated. A later protection finds the step.
        plan = disk_charges.plan_for(operation.db, instance, instance.data_disks, unconfirmed, ids)
        if is_recorded or submit(operation.ctx, plan):
            return None
    return operation.wait("the instance keeps changing")


@operation_call("disk.done", *CHANGE_KINDS)
def done(operation: HeldOperation, guest: GuestInfo | None, *, needs_restart: bool = False) -> WorkResult:
    if not _has_begun(operation):
        raise Forbidden("the change of the disk has not begun")
    kind = operation.leased.kind
    change = DiskChange.of(operation.leased.params)
    event = operation.event("disk added for the next start" if needs_restart else _DONE[kind], **change.as_payload())
    if kind is OperationKind.REMOVE_DISK:
        catalogue.keep_last_copies(operation.db, operation.instance_uuid)

    def settle(instance: InstanceView) -> WorkResult:
        disks = change.removed_from(instance.data_disks) if kind is OperationKind.REMOVE_DISK else instance.data_disks
        plan = disk_charges.plan_for(operation.db, instance, disks, {*instance.unconfirmed_disks} - {change.disk.name})
        changes = (*plan.changes, operation.change(guest=facts_of(guest)))
        return operation.settle(
            replace(plan, changes=changes, events=(event,)), step=NEXT_START if needs_restart else ""
        )

    return end_as_read(operation, settle)


@operation_call("disk.failed", *CHANGE_KINDS)
def failed(operation: HeldOperation, error: Text, *, is_unchanged: bool = False) -> WorkResult:
    """`is_unchanged`: the node shows the disk as it was before the request."""
    ending = interruption_of(operation) or Interruption(OperationState.FAILED, error)
    return _give_up(operation, _after_release(operation, ending), is_unchanged=is_unchanged)


def _after_release(operation: HeldOperation, ending: Interruption) -> Interruption:
    """The request to release a disk cannot be taken back, and a guest obeys it even if the disk is mounted."""
    if operation.leased.kind is not OperationKind.REMOVE_DISK or _has_begun(operation):
        return ending
    keeps_running = operation.charged_instance().state is InstanceState.RUNNING and not stalls.precedes_forced_stop(
        operation
    )
    return ending._replace(reason=f"{ending.reason}; {MOUNT_AGAIN}") if keeps_running else ending


def _give_up(operation: HeldOperation, ending: Interruption, *, is_unchanged: bool = False) -> WorkResult:
    leased = operation.leased
    name = DiskChange.of(leased.params).disk.name
    has_begun = _has_begun(operation)

    def end(instance: InstanceView) -> WorkResult:
        if has_begun and not is_unchanged and name in instance.unconfirmed_disks:
            return operation.end(ending.state, f"{ending.reason}; {_IN_DOUBT[leased.kind]}")
        is_remove = leased.kind is OperationKind.REMOVE_DISK
        plan = Plan() if is_remove else undo.disk_as_before(operation.db, instance, leased)
        return operation.end(ending.state, ending.reason, plan, step="")

    return end_as_read(operation, end)


def _obstacle(operation: HeldOperation, instance: InstanceView) -> Interruption | None:
    if interruption := interruption_of(operation):
        return interruption
    if instance.state not in POWERED:
        return Interruption(OperationState.FAILED, f"its instance is in state {instance.state}")
    if instance.protected and operation.leased.kind is OperationKind.REMOVE_DISK:
        return Interruption(OperationState.FAILED, PROTECTED)
    if problem := awaited_copies.failure(operation.db, operation.leased):
        return Interruption(OperationState.FAILED, problem)
    return None


def interruption_of(operation: HeldOperation) -> Interruption | None:
    """The request for a cancel does not record its cause."""
    interruption = operation.interruption()
    if interruption is None or interruption.state is not OperationState.CANCELLED:
        return interruption
    if any(other.forced for other in operation.unfinished()):
        return interruption._replace(reason="a forced stop or a hard reboot was asked for")
    if any(other.is_after_failure for other in operation.unfinished()):
        return interruption._replace(reason="its guest has to be restarted")
    return interruption


def _has_begun(operation: HeldOperation) -> bool:
    """A worker in this process passes the step that it got with its lease, so read the stored one."""
    stored = operations.held(operation.db, operation.leased.uuid, operation.leased.number)
    if stored is None:
        raise OperationLeaseLost
    return stored.step == CHANGING_STEP
