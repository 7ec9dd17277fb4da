"""Replacing the disks of a stopped instance with a snapshot: the request, and the reports of its node.

Just before the node can swap the disks, it stores the step `replace`. An attempt that finds this step cannot tell which
disk the guest has. So it ignores a cancel and the deadline, and installs the snapshot again. If the operation
ends with this step and is not done, the descent of the disk is unknown (`ledger/records/snapshots/descents.py`).

The request charges the data disks that come back or grow, and marks them as unconfirmed. `done` confirms them, and a
failure that has changed nothing takes them back. After any other end they stay marked, until the worker repairs them.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from typing import Final

from fleet.ledger.plan import Outdated, Plan
from fleet.ledger.records import images, operations
from fleet.ledger.records.events import Event
from fleet.ledger.records.instances import InstanceChange, InstanceView
from fleet.ledger.records.operations import NewOperation
from fleet.ledger.records.snapshots import disk_snapshots
from fleet.ledger.records.snapshots.disk_snapshots import LeavingRotation, Reading
from fleet.model.access.actor import Actor
from fleet.model.capacity.resources import Amounts
from fleet.model.disks import ROOT
from fleet.model.domains.guest_info import GuestInfo
from fleet.model.errors import Conflict, OperationLeaseLost
from fleet.model.image import Image, ImageFormat
from fleet.model.lifecycle import InstanceState, OperationKind, OperationState
from fleet.model.nodes.features import Feature
from fleet.model.operations.operation import (
    REPLACING_STEP,
    RESTORE_IN_DOUBT,
    OperationView,
    WorkResult,
    deadline_behind,
)
from fleet.model.operations.operation_params import DisksBefore, RestoreParams
from fleet.model.request import InstanceRequest
from fleet.model.snapshots.disk_snapshot import DiskSnapshot
from fleet.model.storage import closed_pools, disk_identity
from fleet.names import qualified
from fleet.placement.explain.rehearsal import rehearse
from fleet.queue.jobs import WakeUp
from fleet.services.base.context import Context
from fleet.services.base.features import require_feature
from fleet.services.disk_snapshots import audit_entries, catalogue, history, reading
from fleet.services.operations.acceptance import read_situation, require_accepted
from fleet.services.operations.creation.new_instance import placement_request, with_image
from fleet.services.operations.engine import awaited_copies, undo
from fleet.services.operations.engine.definition import Definition, definition_from
from fleet.services.operations.engine.guest_facts import facts_of, facts_with_disk, firmware_of
from fleet.services.operations.engine.held_operation import (
    BEING_DELETED,
    GONE,
    HeldOperation,
    LeaseSeconds,
    Text,
    end_as_read,
    operation_call,
)
from fleet.services.operations.engine.submit import CONTENDED, TRIES_MAX, AcceptedRequest, submit
from fleet.services.operations.obstacles import Situation, When
from fleet.services.operations.snapshots import restored_virtual_hardware
from fleet.services.operations.snapshots.restore_choice import RestoreChoice, in_words
from fleet.services.operations.snapshots.snapshot import deadline_seconds
from fleet.services.scheduling.advice import scenario_now
from fleet.services.scheduling.disk_admission import admit_disks
from fleet.services.scheduling.place import Refusal
from fleet.services.scheduling.reschedule import resize_request

_AFTER_COMMIT: Final = "api_after_restore_commit_before_wake"

# The request


def restore_instance(
    ctx: Context,
    uuid: str,
    namespace: str | None,
    reference: str,
    *,
    disks: Collection[str] | None = None,
    names_nodes: bool = False,
    by: Actor,
) -> AcceptedRequest | Refusal:
    """`disks` None restores all that the snapshot holds. `names_nodes`: a refusal may name the nodes that have room."""
    db = ctx.database
    for _ in range(TRIES_MAX):
        situation = read_situation(db, uuid, namespace)
        instance = situation.instance
        queue = situation.queue
        require_accepted(OperationKind.RESTORE, situation, When.EVER)
        snapshot = catalogue.source_for(db, reference, instance.namespace)
        if instance.state is InstanceState.LOST and instance.node and not instance.protected:
            raise _lost(situation)
        require_accepted(OperationKind.RESTORE, situation, When.SOON)
        choice = RestoreChoice.of(db, snapshot, instance, disks)
        choice.require_allowed()
        catalogue.require_good_disks(db, snapshot, choice.restored)
        restored = instance
        if ROOT in choice.restored:
            require_fit(ctx, snapshot, instance, disks, with_any_firmware=choice.is_own)
            restored = restored_virtual_hardware.after_restore(db, instance, snapshot)
            restored_virtual_hardware.require_features(db, instance, restored)
        if reading.restores_tpm(db, snapshot.uuid, disks):
            require_feature(db, instance.node, Feature.TPM)
        warnings = (*choice.warnings(), *restored_virtual_hardware.warnings(instance, restored))
        for earlier in queue:
            is_same = (
                earlier.kind is OperationKind.RESTORE and RestoreParams.of(earlier.params).snapshot == snapshot.uuid
            )
            if is_same and earlier.only_disks == choice.subset and earlier.cancel_requested_at is None:
                return AcceptedRequest(uuid, instance.shown_state, earlier.uuid, warnings)
        require_accepted(OperationKind.RESTORE, situation)
        plan = _plan(ctx, choice, queue, by)
        assert plan.operation is not None
        accepted = AcceptedRequest(uuid, instance.shown_state, plan.operation.uuid, warnings)
        if not choice.needs_room:
            if submit(ctx, plan, _AFTER_COMMIT):
                return accepted
            continue
        _require_growth_possible(queue)
        merged = snapshot.merged_with(instance.data_disks, disks)
        changed = [disk.name for disk in merged if disk not in instance.data_disks]
        unconfirmed = {*instance.unconfirmed_disks, *changed}
        ids = disk_identity.copied(instance.disk_ids, choice.added, snapshot.disk_ids)
        # The admission raises the revision, after its own check that the instance is as it was read.
        chosen = admit_disks(
            ctx, instance, merged, unconfirmed, replace(plan, changes=()), ids=ids, names_nodes=names_nodes
        )
        if isinstance(chosen, Refusal):
            need = f"snapshot {snapshot.name} needs room for {in_words(changed)}"
            return replace(chosen, detail=f"{need}: {chosen.detail}", afterword=f"the {need}")
        if not isinstance(chosen, Outdated):
            ctx.fault(_AFTER_COMMIT)
            ctx.wake(WakeUp(plan.operation.uuid, plan.operation.node_id))
            return replace(accepted, warnings=(*warnings, *chosen.warnings))
    raise Conflict(CONTENDED)


def _plan(ctx: Context, choice: RestoreChoice, queue: Sequence[OperationView], by: Actor) -> Plan:
    snapshot = choice.snapshot
    instance = choice.instance
    assert instance.node_id is not None
    disks_before = None
    if instance.unconfirmed_disks or choice.needs_room:
        sizes_gb = {disk.name: disk.size_gb for disk in instance.data_disks}
        disks_before = DisksBefore(sizes_gb=sizes_gb, unconfirmed=instance.unconfirmed_disks)
    params = RestoreParams(
        snapshot=snapshot.uuid,
        only_disks=choice.subset or None,
        disks_before=disks_before,
        awaited_copies=awaited_copies.to_await(ctx.database, instance.uuid),
    )
    copied_gb = sum(disk.size_gb for disk in snapshot.chosen(choice.named))
    operation = NewOperation(
        uuid=ctx.new_uuid(),
        kind=OperationKind.RESTORE,
        instance_uuid=instance.uuid,
        namespace=instance.namespace,
        node_id=instance.node_id,
        known=[earlier.uuid for earlier in queue],
        params=params.stored(),
        deadline_seconds=deadline_behind(queue, deadline_seconds(copied_gb)),
        by=by,
    )
    unchanged = InstanceChange(
        uuid=instance.uuid, states={InstanceState.STOPPED}, on_node=instance.node_id, revision=instance.revision
    )
    payload = {"operation": operation.uuid, **choice.as_payload()}
    level = "warning" if choice.warnings() else "info"
    event = Event("instance", instance.uuid, "instance restore requested", payload, level, by=by)
    events = (event, *audit_entries.copy_events(snapshot, instance.uuid, by))
    return Plan(changes=(unchanged,), operation=operation, disk_snapshot=Reading(snapshot.uuid), events=events)


def _require_growth_possible(queue: Sequence[OperationView]) -> None:
    for earlier in queue:
        if earlier.kind is OperationKind.SNAPSHOT:  # it would find disks in the list that do not exist yet
            problem = "this restore adds or grows a disk, and the instance has an unfinished snapshot"
            raise Conflict(f"{problem}; wait for it", operation=earlier.uuid)


def _lost(situation: Situation) -> Conflict:
    """The table refuses it too, but lacks this way out."""
    command = f"fleet node evacuate {situation.instance.node} --fenced --snapshot {situation.instance.uuid}=NAME"
    problem = "the instance is in state lost; only a stopped one can be restored"
    return Conflict(f"{problem}; the admin can give it a snapshot with `{command}`", state=str(InstanceState.LOST))


def require_fit(
    ctx: Context,
    snapshot: DiskSnapshot,
    instance: InstanceView,
    disks: Collection[str] | None = None,
    *,
    with_any_firmware: bool = False,
) -> None:
    """The snapshot may come from another instance of the namespace, if that one boots in the same way."""
    db = ctx.database
    own = images.by_id(db, instance.image_id or "")
    other = catalogue.image_of(db, snapshot)
    is_other_arch = own is not None and other is not None and own.arch != other.arch
    has_other_firmware = not with_any_firmware and snapshot.firmware is not firmware_of(instance, own)
    if is_other_arch or _kernel(own) != _kernel(other) or has_other_firmware:
        remedy = _new_instance_hint(ctx, snapshot)
        raise Conflict(f"snapshot {snapshot.name} needs another architecture, firmware or kernel; {remedy}")
    snapshot.merged_with(instance.data_disks, disks)  # refuses too many
    # The size comes last: a disk never shrinks again, so a resize is advised only if it helps.
    disk_gb = instance.sizes.current.disk_gb
    if snapshot.disk_gb > disk_gb:
        problem = f"snapshot {snapshot.name} needs a disk of {snapshot.disk_gb} GiB, and the instance has {disk_gb}"
        if _can_grow(ctx, instance, snapshot.disk_gb):
            raise Conflict(f"{problem}; resize the instance with --disk {snapshot.disk_gb}G")
        raise Conflict(f"{problem} and cannot grow on its node now; {_new_instance_hint(ctx, snapshot)}")


def _can_grow(ctx: Context, instance: InstanceView, disk_gb: int) -> bool:
    if instance.state is not InstanceState.STOPPED or instance.sleeping:
        return False
    size = instance.size._replace(disk_gb=disk_gb)
    current, _, request = resize_request(ctx, instance.uuid, Amounts(*size))
    in_place = request.model_copy(update={"destinations": [current.node]})
    return rehearse(scenario_now(ctx, in_place)).is_admitted


def _new_instance_hint(ctx: Context, snapshot: DiskSnapshot) -> str:
    namespace = snapshot.namespace
    command = f"fleet instance create {qualified(namespace, 'NAME')} --snapshot {snapshot.name}"
    wanted = InstanceRequest(cpus=snapshot.cpus, memory_mb=snapshot.memory_mb, snapshot=snapshot.uuid)
    request = placement_request(namespace, *with_image(ctx, namespace, wanted))
    closed = closed_pools.closed_to(ctx.configuration(), namespace)
    has_open_pools = all(disk.pool not in closed for disk in request.disks)
    if has_open_pools and rehearse(scenario_now(ctx, request)).is_admitted:
        return f"create a new instance from it: `{command}`"
    return f"a new instance from it would be refused too, and `{command} --dry-run` says what would help"


def _kernel(image: Image | None) -> list[str]:
    return [file.sha256 for file in image.files] if image and image.format is ImageFormat.KERNEL else []


# The reports of the node


@dataclass(frozen=True, slots=True)
class RestoreJob:
    definition: Definition  # one with a problem makes the worker clean up and report it
    changes_virtual_hardware: bool = False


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
    if problem := awaited_copies.failure(operation.db, leased):
        return operation.scope.call(failed, leased, problem, None, is_in_doubt=leased.step == REPLACING_STEP)
    if instance.state is not InstanceState.STOPPED:
        return RestoreJob(Definition(None, f"its instance is in state {instance.state}"))
    size = instance.sizes.current._asdict()
    restored = _as_restored(operation, instance)
    definition = definition_from(operation, restored, RestoreParams.of(leased.params).snapshot, **size)
    changes_virtual_hardware = bool(restored_virtual_hardware.changes(instance, restored))
    return RestoreJob(definition, changes_virtual_hardware=changes_virtual_hardware)


def _as_restored(operation: HeldOperation, instance: InstanceView) -> InstanceView:
    only_disks = operation.leased.only_disks
    snapshot = disk_snapshots.get(operation.db, RestoreParams.of(operation.leased.params).snapshot)
    if snapshot is None or (only_disks is not None and ROOT not in only_disks):
        return instance
    return restored_virtual_hardware.after_restore(operation.db, instance, snapshot)


@operation_call("restore.replacing", OperationKind.RESTORE)
def replacing(operation: HeldOperation, seconds: LeaseSeconds) -> None:
    if not operations.heartbeat(operation.db, operation.leased, seconds, step=REPLACING_STEP):
        raise OperationLeaseLost


@operation_call("restore.done", OperationKind.RESTORE)
def done(operation: HeldOperation, guest: GuestInfo | None) -> WorkResult:
    operation.require_charge()
    instance = operation.instance()
    snapshot_uuid = RestoreParams.of(operation.leased.params).snapshot
    snapshot = disk_snapshots.get(operation.db, snapshot_uuid)
    if instance is None:
        raise OperationLeaseLost
    only_disks = operation.leased.only_disks
    facts = facts_of(guest)
    if only_disks is None or ROOT in only_disks:
        facts = facts_with_disk(facts or instance.guest, own_disk=True)
    # The state is written again, because that ends its sleep.
    change = operation.change(states={InstanceState.STOPPED}, to_state=InstanceState.STOPPED, guest=facts)
    # The disk is replaced, whatever state the instance has by now.
    replaced = operation.change(
        descent=history.after_restore(operation.db, instance, operation.leased),
        request_patch=restored_virtual_hardware.request_patch(instance, _as_restored(operation, instance)),
    )
    about = {"snapshot": snapshot_uuid, "name": None}
    if snapshot is not None:
        choice = RestoreChoice.of(operation.db, snapshot, instance, only_disks)
        about = choice.as_payload()
        if instance.unconfirmed_disks:
            replaced = replace(replaced, unconfirmed_disks={*instance.unconfirmed_disks}.difference(choice.restored))
        ids = disk_identity.copied(instance.disk_ids, choice.restored, snapshot.disk_ids)
        if ids != instance.disk_ids:
            replaced = replace(replaced, disk_ids=ids)
    event = operation.event("instance restored", "warning", **about)
    plan = Plan(
        changes=(change, replace(replaced, revises=True)), disk_snapshot=LeavingRotation(instance.uuid), events=(event,)
    )
    return operation.settle(plan)


@operation_call("restore.failed", OperationKind.RESTORE)
def failed(operation: HeldOperation, error: Text, guest: GuestInfo | None, *, is_in_doubt: bool) -> WorkResult:
    operation.require_charge()

    def end_unchanged(instance: InstanceView) -> WorkResult:
        undone = undo.disks_before_restore(operation.db, instance, operation.leased)
        return operation.end(*operation.ending(error), undone, step="")  # without the step, the descent stays known

    if not is_in_doubt:
        return end_as_read(operation, end_unchanged)
    plan = Plan(disk_snapshot=LeavingRotation(operation.instance_uuid))
    if guest is not None:  # it says whether the disk has a base
        plan = replace(plan, changes=(operation.change(guest=facts_of(guest)),))
    return operation.end(OperationState.FAILED, f"{error}; {RESTORE_IN_DOUBT}", plan)
