"""Replacing the disk of a stopped instance with a snapshot: the request, and the reports of its node.

Just before the node can swap the disks, it stores the step `replace`. An attempt that finds this step cannot tell which
disk the guest has. So it ignores a cancel and the deadline, and installs the snapshot again. If the operation
ends with this step and is not done, the descent of the disk is unknown (`ledger/records/descents.py`).
"""

from dataclasses import dataclass, replace

from fleet.hypervisor.contract import GuestInfo
from fleet.ledger.db.database import Database
from fleet.ledger.plan import Plan
from fleet.ledger.records import disk_snapshots, images, operations
from fleet.ledger.records.disk_snapshots import LeavingRotation, Reading
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.ledger.records.operations import NewOperation
from fleet.model.disk_snapshot import DiskSnapshot
from fleet.model.errors import Conflict, FencedOff, InstanceProtected
from fleet.model.image import Image, ImageFormat
from fleet.model.lifecycle import InstanceState, OperationKind, OperationState
from fleet.model.operation import REPLACING_STEP, RESTORE_IN_DOUBT, WorkResult
from fleet.services.base.context import Context
from fleet.services.disk_snapshots import catalogue, history
from fleet.services.operations.held_operation import (
    BEING_DELETED,
    GONE,
    Definition,
    HeldOperation,
    LeaseSeconds,
    Text,
    facts_of,
    facts_with_disk,
    firmware_of,
    operation_call,
)
from fleet.services.operations.kinds import require_place_in_queue
from fleet.services.operations.snapshot import deadline_seconds, require_own_disk
from fleet.services.operations.submit import CONTENDED, TRIES_MAX, AcceptedRequest, own_instance, submit

# The request


def restore_instance(
    ctx: Context, uuid: str, namespace: str | None, reference: str, *, by: str = ""
) -> AcceptedRequest:
    db = ctx.database
    for _ in range(TRIES_MAX):
        queue = operations.unfinished(db, uuid)
        instance = own_instance(db, uuid, namespace)
        require_own_disk(db, instance)
        snapshot = catalogue.source_for(db, reference, instance.namespace)
        _require_replaceable(instance)
        require_fit(db, snapshot, instance)
        warnings = _warnings(snapshot, instance)
        for earlier in queue:
            is_same = earlier.kind is OperationKind.RESTORE and earlier.params["snapshot"] == snapshot.uuid
            if is_same and earlier.cancel_requested_at is None:
                return AcceptedRequest(uuid, instance.shown_state, earlier.uuid, warnings)
        require_place_in_queue(OperationKind.RESTORE, queue)
        assert instance.node_id is not None
        operation = NewOperation(
            uuid=ctx.new_uuid(),
            kind=OperationKind.RESTORE,
            instance_uuid=uuid,
            namespace=instance.namespace,
            node_id=instance.node_id,
            known=[earlier.uuid for earlier in queue],
            params={"snapshot": snapshot.uuid},
            deadline_seconds=deadline_seconds(instance.disk_gb),
        )
        unchanged = InstanceChange(
            uuid=uuid, states={InstanceState.STOPPED}, on_node=instance.node_id, revision=instance.revision
        )
        payload = {"operation": operation.uuid, **_about(snapshot, instance)}
        event = Event("instance", uuid, "instance restore requested", payload, "warning" if warnings else "info", by)
        plan = Plan(changes=(unchanged,), operation=operation, disk_snapshot=Reading(snapshot.uuid), events=(event,))
        if submit(ctx, plan, "api_after_restore_commit_before_wake"):
            return AcceptedRequest(uuid, instance.shown_state, operation.uuid, warnings)
    raise Conflict(CONTENDED)


def _warnings(snapshot: DiskSnapshot, instance: InstanceView) -> tuple[str, ...]:
    """Names are unique in a namespace, not for an instance, so the snapshot of another one is easily mistaken."""
    if snapshot.instance_uuid == instance.uuid:
        return ()
    origin = f"snapshot {snapshot.name} was taken of another instance, {snapshot.instance_name}"
    return (f"{origin} ({snapshot.instance_uuid}); {instance.name} loses all its data and gets that one's",)


def _about(snapshot: DiskSnapshot, instance: InstanceView) -> dict[str, str]:
    """Return what the events of a restore say about its snapshot."""
    about = {"snapshot": snapshot.uuid, "name": snapshot.name}
    if snapshot.instance_uuid != instance.uuid:
        about |= {"taken_of": snapshot.instance_uuid, "taken_of_name": snapshot.instance_name}
    return about


def _require_replaceable(instance: InstanceView) -> None:
    if instance.protected:
        remedy = f"`fleet instance update {instance.name} --unprotect` allows the restore"
        raise InstanceProtected(f"instance {instance.name} is protected; {remedy}")
    if instance.state is not InstanceState.STOPPED:
        problem = f"the instance is in state {instance.shown_state}; only a stopped one can be restored"
        if instance.state is InstanceState.RUNNING:
            problem += f": `fleet instance stop {instance.name} --wait`"
        elif instance.state is InstanceState.LOST:
            problem += f"; the admin can give it a snapshot with `fleet node evacuate --snapshot {instance.name}=NAME`"
        raise Conflict(problem, state=str(instance.shown_state))


def require_fit(db: Database, snapshot: DiskSnapshot, instance: InstanceView) -> None:
    """The snapshot may come from another instance of the namespace, if that one boots in the same way."""
    remedy = f"create a new instance from it: `fleet instance create NAME --snapshot {snapshot.name}`"
    own = images.by_id(db, instance.image_id or "")
    other = catalogue.image_of(db, snapshot)
    is_other_arch = own is not None and other is not None and own.arch != other.arch
    if is_other_arch or _kernel(own) != _kernel(other) or snapshot.firmware is not firmware_of(instance, own):
        raise Conflict(f"snapshot {snapshot.name} needs another architecture, firmware or kernel; {remedy}")
    snapshot.merged_with(instance.data_disks)  # refuses too many
    # The size comes last: a disk never shrinks again, so a resize is advised only if it helps.
    disk_gb = instance.sizes.current.disk_gb
    if snapshot.disk_gb > disk_gb:
        problem = f"snapshot {snapshot.name} needs a disk of {snapshot.disk_gb} GiB, and the instance has {disk_gb}"
        raise Conflict(f"{problem}; resize the instance, or {remedy}")


def _kernel(image: Image | None) -> list[str]:
    return [file.sha256 for file in image.files] if image and image.format is ImageFormat.KERNEL else []


# The reports of the node


@dataclass(frozen=True, slots=True)
class RestoreJob:
    definition: Definition  # one with a problem makes the worker clean up and report it


@operation_call("restore.begin", OperationKind.RESTORE)
def begin(operation: HeldOperation) -> RestoreJob | WorkResult:
    operation.require_charge()
    leased = operation.leased
    is_blocked = operation.is_blocked()
    instance = operation.instance()
    if instance is None or instance.state in GONE:
        return operation.end(OperationState.CANCELLED, BEING_DELETED)
    if leased.step != REPLACING_STEP and (interruption := operation.interruption()):
        return RestoreJob(Definition(None, interruption.reason))
    if leased.attempts > leased.attempts_max:
        return RestoreJob(Definition(None, f"{leased.attempts_max} attempts ended without an answer"))
    if is_blocked:
        return operation.wait_while(operation.is_blocked)
    if instance.state is not InstanceState.STOPPED:
        return RestoreJob(Definition(None, f"its instance is in state {instance.state}"))
    size = instance.sizes.current._asdict()
    return RestoreJob(operation.definition_from(instance, leased.params["snapshot"], **size))


@operation_call("restore.replacing", OperationKind.RESTORE)
def replacing(operation: HeldOperation, seconds: LeaseSeconds) -> None:
    if not operations.heartbeat(operation.db, operation.leased, seconds, step=REPLACING_STEP):
        raise FencedOff


@operation_call("restore.done", OperationKind.RESTORE)
def done(operation: HeldOperation, guest: GuestInfo | None) -> WorkResult:
    operation.require_charge()
    instance = operation.instance()
    snapshot_uuid = operation.leased.params["snapshot"]
    snapshot = disk_snapshots.get(operation.db, snapshot_uuid)
    if instance is None:
        raise FencedOff
    facts = facts_with_disk(facts_of(guest) or instance.guest, own_disk=True)
    # The state is written again, because that ends its sleep.
    change = operation.change(states={InstanceState.STOPPED}, to_state=InstanceState.STOPPED, guest=facts)
    # The disk is replaced, whatever state the instance has by now.
    replaced = operation.change(descent=history.after_replacement(operation.db, instance.uuid, snapshot_uuid))
    about = _about(snapshot, instance) if snapshot else {"snapshot": snapshot_uuid, "name": None}
    event = operation.event("instance restored", "warning", **about)
    plan = Plan(changes=(change, replaced), disk_snapshot=LeavingRotation(instance.uuid), events=(event,))
    return operation.settle(plan)


@operation_call("restore.failed", OperationKind.RESTORE)
def failed(operation: HeldOperation, error: Text, guest: GuestInfo | None, *, is_in_doubt: bool) -> WorkResult:
    operation.require_charge()
    if not is_in_doubt:
        return operation.end(*operation.ending(error), step="")  # the disk is untouched, and so is its descent
    plan = Plan(disk_snapshot=LeavingRotation(operation.instance_uuid))
    if guest is not None:  # it says whether the disk has a base
        plan = replace(plan, changes=(operation.change(guest=facts_of(guest)),))
    return operation.end(OperationState.FAILED, f"{error}; {RESTORE_IN_DOUBT}", plan)
